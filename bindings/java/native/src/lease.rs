//! The native methods of `NativeLease`.

use fencelock::{Error, ErrorKind};
use fencelock_shared::duration::TTL_RANGE;
use fencelock_shared::handles::{self, HandleTarget};
use fencelock_shared::operation::{Lease, wait_for_loss};
use fencelock_shared::panic;
use jni::EnvUnowned;
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::{jboolean, jint, jlong};

use crate::bytes;
use crate::call::{begin, cancellable, get, run_sync, run_sync_text};

/// Writes the token of each name, in the order of the names.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_tokens<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    handle: jlong,
    out: JLongArray<'l>,
) {
    env.with_env(|env| {
        let lease = get::<Lease>(handle);
        let tokens = lease.iter().flat_map(|lease| lease.tokens());
        let tokens: Vec<_> = tokens.map(|(_, token)| token.get() as jlong).collect();
        out.set_region(env, 0, &tokens)
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_name<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    handle: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync_text(&mut env, &out, |_| Ok(get::<Lease>(handle)?.name().to_owned()))
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_owner<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    handle: jlong,
) -> JByteArray<'l> {
    env.with_env(|env| {
        let owner = get::<Lease>(handle).map(|lease| lease.owner());
        env.byte_array_from_slice(owner.unwrap_or_default().as_bytes())
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_waitedFor<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    handle: jlong,
) -> JByteArray<'l> {
    env.with_env(|env| {
        let lease = get::<Lease>(handle).ok();
        match lease.as_ref().and_then(|lease| lease.waited_for()) {
            Some(trace) => env.byte_array_from_slice(trace.as_bytes()),
            None => Ok(JByteArray::default()),
        }
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_isHeld(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) -> bool {
    get::<Lease>(handle).is_ok_and(|lease| lease.is_held())
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_isLost(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) -> bool {
    get::<Lease>(handle).is_ok_and(|lease| lease.is_lost())
}

/// Returns the nanoseconds for which the lock is guaranteed to stay held.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_remaining(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) -> jlong {
    get::<Lease>(handle)
        .map_or(0, |lease| lease.remaining().as_nanos().try_into().unwrap_or(jlong::MAX))
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_check<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    handle: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync(&mut env, &out, |_| {
        get::<Lease>(handle)?.check()?;
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_renew<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    seconds: jlong,
    nanos: jint,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, cancelled| {
        let ttl = bytes::time(seconds, nanos, "ttl", TTL_RANGE)?;
        Ok(cancellable(cancelled, get::<Lease>(handle)?.renew(ttl)))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_expectLoss(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) {
    if let Ok(lease) = get::<Lease>(handle) {
        lease.expect_loss();
    }
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_detach<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, cancelled| {
        Ok(cancellable(cancelled, get::<Lease>(handle)?.detach()))
    })
}

/// Releases the lease. Java can't cancel this, because cleanup must continue without the caller.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_release<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    ends_block: jboolean,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, _| Ok(get::<Lease>(handle)?.release(ends_block)))
}

/// Waits for the end of the lease. The call succeeds if the lease was lost, and is cancelled if it
/// was released. The wait doesn't keep the lease alive.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_watch<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, cancelled| {
        let watch = get::<Lease>(handle)?.watch();
        Ok(cancellable(cancelled, async move {
            if wait_for_loss(watch, None).await? {
                return Ok(());
            }
            Err(Error::new(ErrorKind::Cancelled, "the lease was released, not lost"))
        }))
    })
}

/// Frees the handle, and releases the lease in the background if it is still held. Java calls this
/// after a release, and for a lease that never reached the program.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_freeLease(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) {
    free::<Lease>(handle);
}

/// Frees a handle. Dropping the value may panic, and no caller waits for the error.
pub(crate) fn free<T: HandleTarget>(handle: jlong) {
    let _ = panic::catch(|| handles::take::<T>(handle as u64).map(drop));
}
