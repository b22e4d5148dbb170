//! The native methods of `Fencelock`.

use std::sync::Arc;

use fencelock::{ClientOptions, LockOptions};
use fencelock_shared::OpenClient;
use fencelock_shared::arguments;
use fencelock_shared::duration::{
    CLIENT_TIMEOUT_RANGE, MAX_HOLD_RANGE, MIN_HOLD_RANGE, TIMEOUT_RANGE, TTL_RANGE,
};
use fencelock_shared::model::ToModel;
use jni::EnvUnowned;
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray, JObjectArray};
use jni::sys::{jint, jlong};

use crate::bytes;
use crate::call::{begin, cancellable, get, handle, run_sync};

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_connect<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    url: JByteArray<'l>,
    times: JLongArray<'l>,
    texts: JObjectArray<'l, JByteArray<'l>>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let url = bytes::maybe_text(env, &url)?;
        let mut options = ClientOptions::new().language("java");
        let names =
            [("connect_timeout", CLIENT_TIMEOUT_RANGE), ("request_timeout", CLIENT_TIMEOUT_RANGE)];
        let [connect, request] = bytes::times(env, &times, names)?;
        if let Some(limit) = connect {
            options = options.connect_timeout(limit);
        }
        if let Some(limit) = request {
            options = options.request_timeout(limit);
        }
        for option in bytes::texts(env, &texts)?.chunks(2) {
            options = options.set(&option[0], &option[1])?;
        }
        Ok(cancellable(cancelled, OpenClient::connect(url, options)))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_lock<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    client: jlong,
    names: JObjectArray<'l, JByteArray<'l>>,
    times: JLongArray<'l>,
    renew: bool,
    limit: jint,
    shared: bool,
    fair: bool,
    metadata: JByteArray<'l>,
    group: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync(&mut env, &out, |env| {
        let names = bytes::texts(env, &names)?;
        let allowed = [
            ("timeout", TIMEOUT_RANGE),
            ("ttl", TTL_RANGE),
            ("max_hold", MAX_HOLD_RANGE),
            ("min_hold", MIN_HOLD_RANGE),
        ];
        let [timeout, ttl, max_hold, min_hold] = bytes::times(env, &times, allowed)?;
        let mut options = LockOptions::new()
            .timeout(timeout)
            .renew(renew)
            .fair(fair)
            .max_hold(max_hold)
            .min_hold(min_hold);
        // Java has no optional `int`, so this value stands for a missing limit.
        if limit != jint::MIN {
            options = options.limit(arguments::limit(limit.into())?);
        }
        if shared {
            options = options.shared();
        }
        if let Some(ttl) = ttl {
            options = options.ttl(ttl);
        }
        if let Some(text) = bytes::maybe_text(env, &metadata)? {
            options = options.metadata(text);
        }
        if let Some(group) = bytes::maybe_text(env, &group)? {
            options = options.group(group);
        }
        handle(Arc::new(get::<OpenClient>(client)?.lock(names, options)?))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_resume<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    trace: JByteArray<'l>,
    detached: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let detached = bytes::text(env, &detached, "detached")?;
        Ok(get::<OpenClient>(handle)?.resume(detached, bytes::maybe_text(env, &trace)?, cancelled))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_inspect<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    name: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let name = bytes::text(env, &name, "name")?;
        Ok(cancellable(cancelled, get::<OpenClient>(handle)?.inspect(name)))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_list<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, cancelled| {
        Ok(cancellable(cancelled, get::<OpenClient>(handle)?.list()))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_guarantees<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, cancelled| {
        Ok(cancellable(cancelled, get::<OpenClient>(handle)?.guarantees()))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_stats<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    handle: jlong,
) -> JByteArray<'l> {
    env.with_env(|env| {
        let stats = get::<OpenClient>(handle).map(|client| client.stats()).unwrap_or_default();
        env.byte_array_from_slice(stats.to_json().as_bytes())
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_forceRelease<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    name: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let name = bytes::text(env, &name, "name")?;
        Ok(cancellable(cancelled, get::<OpenClient>(handle)?.force_release(name)))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_forceReleaseLease<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    name: JByteArray<'l>,
    token: jlong,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let name = bytes::text(env, &name, "name")?;
        let token = fencelock_shared::arguments::token(&token.to_string())?;
        Ok(cancellable(cancelled, get::<OpenClient>(handle)?.force_release_lease(name, token)))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_close<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    force: bool,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |_, _| Ok(get::<OpenClient>(handle)?.close(force)))
}

/// Frees the handle when Java no longer refers to the client. The client's leases keep it alive.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_freeClient(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) {
    crate::lease::free::<OpenClient>(handle);
}
