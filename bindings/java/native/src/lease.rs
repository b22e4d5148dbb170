//! The native methods of `NativeLease`.

use fencelock::{Error, ErrorKind};
use fencelock_shared::arguments;
use fencelock_shared::operation::{Lease, wait_for_loss};
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::JLongArray;
use jni::sys::jlong;

use crate::bytes;
use crate::call::{cancellable, free, get};

export!(tokens, |mut env, lease: jlong, out: JLongArray<'l>| {
    let lease = get::<Lease>(lease);
    let tokens = lease.iter().flat_map(|lease| lease.tokens());
    let tokens: Vec<_> = tokens.map(|(_, token)| token.get() as jlong).collect();
    env.with_env(|env| out.set_region(env, 0, &tokens)).resolve::<ThrowRuntimeExAndDefault>()
});

immediate!(name, |_, lease: jlong| Ok(get::<Lease>(lease)?.name().to_owned()));

text!(owner, |lease: jlong| Some(get::<Lease>(lease).map(|it| it.owner()).unwrap_or_default()));

text!(waitedFor, |lease: jlong| get::<Lease>(lease).ok()?.waited_for().map(str::to_owned));

text!(forgottenWarning, |lease: jlong| {
    Some(get::<Lease>(lease).ok()?.forgotten_warning("try (RustLock held = lock.acquire())"))
});

plain!(isHeld, |lease: jlong| -> bool { get::<Lease>(lease).is_ok_and(|it| it.is_held()) });

plain!(reportHeld, |lease: jlong| -> bool { get::<Lease>(lease).is_ok_and(|it| it.report_held()) });

plain!(setInBlock, |lease: jlong, is_in_block: bool| {
    if let Ok(lease) = get::<Lease>(lease) {
        lease.set_in_block(is_in_block);
    }
});

plain!(isLost, |lease: jlong| -> bool { get::<Lease>(lease).is_ok_and(|it| it.is_lost()) });

plain!(remaining, |lease: jlong| -> jlong {
    get::<Lease>(lease).map_or(0, |it| it.remaining().as_nanos().try_into().unwrap_or(jlong::MAX))
});

immediate!(check, |_, lease: jlong| get::<Lease>(lease)?.check().map(|()| 0));

operation!(renew, |_, cancelled, lease: jlong, ttl: f64| {
    let ttl = arguments::ttl(bytes::time(ttl))?;
    Ok(cancellable(cancelled, get::<Lease>(lease)?.renew(ttl)))
});

plain!(expectLoss, |lease: jlong| {
    if let Ok(lease) = get::<Lease>(lease) {
        lease.expect_loss();
    }
});

operation!(detach, |_, cancelled, lease: jlong| {
    Ok(cancellable(cancelled, get::<Lease>(lease)?.detach()))
});

// Java can't cancel a release, because cleanup must continue without the caller. The result is
// false if the end of a block has only logged an error.
operation!(release, |_, _, lease: jlong, ends_block: bool| {
    let lease = Lease::clone(&*get(lease)?).delivered();
    Ok(async move {
        if ends_block { lease.end_block().await } else { lease.release(false).await.map(|()| true) }
    })
});

// Succeeds if the lease was lost, and is cancelled if it was released. The wait doesn't keep the
// lease alive.
operation!(watch, |_, cancelled, lease: jlong| {
    let watch = get::<Lease>(lease)?.watch();
    Ok(cancellable(cancelled, async move {
        if wait_for_loss(watch, None).await? {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Cancelled, "the lease was released, not lost"))
    }))
});

// Releases the lease in the background if it is still held. Java calls this after a release, and
// for a lease that never reached the program.
plain!(freeLease, |lease: jlong| { free::<Lease>(lease) });
