//! The native methods of `Fencelock`.

use std::sync::Arc;

use fencelock_shared::OpenClient;
use fencelock_shared::arguments::{self, client_options, lock_options};
use fencelock_shared::model::ToModel;
use jni::sys::jlong;

use crate::bytes::{self, Text};
use crate::call::{cancellable, free, get, handle};

operation!(connect, |env, cancelled, url: Text<'l>, options: Text<'l>| {
    let options = bytes::with_texts(env, &options, |texts| client_options("java", texts))?;
    Ok(cancellable(cancelled, OpenClient::connect(bytes::maybe_text(env, &url)?, options)))
});

immediate!(lock, |env, client: jlong, names: Text<'l>, options: Text<'l>| {
    let options = bytes::with_texts(env, &options, |texts| lock_options(texts))?;
    let client = get::<OpenClient>(client)?;
    handle(Arc::new(bytes::with_texts(env, &names, |names| client.lock(names, options))?))
});

operation!(resume, |env, cancelled, client: jlong, trace: Text<'l>, detached: Text<'l>| {
    let detached = bytes::text(env, &detached, "detached")?;
    Ok(get::<OpenClient>(client)?.resume(detached, bytes::maybe_text(env, &trace)?, cancelled))
});

operation!(inspect, |env, cancelled, client: jlong, name: Text<'l>| {
    let name = bytes::text(env, &name, "name")?;
    Ok(cancellable(cancelled, get::<OpenClient>(client)?.inspect(name)))
});

operation!(list, |_, cancelled, client: jlong| {
    Ok(cancellable(cancelled, get::<OpenClient>(client)?.list()))
});

operation!(guarantees, |_, cancelled, client: jlong| {
    Ok(cancellable(cancelled, get::<OpenClient>(client)?.guarantees()))
});

text!(stats, |client: jlong| {
    Some(get::<OpenClient>(client).map(|client| client.stats()).unwrap_or_default().to_json())
});

text!(location, |client: jlong| Some(get::<OpenClient>(client).ok()?.location()));

operation!(forceRelease, |env, cancelled, client: jlong, name: Text<'l>| {
    let name = bytes::text(env, &name, "name")?;
    Ok(cancellable(cancelled, get::<OpenClient>(client)?.force_release(name)))
});

operation!(forceReleaseLease, |env, cancelled, client: jlong, name: Text<'l>, token: jlong| {
    let (name, token) = (bytes::text(env, &name, "name")?, arguments::token(&token.to_string())?);
    Ok(cancellable(cancelled, get::<OpenClient>(client)?.force_release_lease(name, token)))
});

operation!(close, |_, _, client: jlong, force: bool| Ok(get::<OpenClient>(client)?.close(force)));

// Java no longer refers to the client, but the client's leases keep it alive.
plain!(freeClient, |client: jlong| { free::<OpenClient>(client) });
