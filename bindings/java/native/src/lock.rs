//! The native methods of `NamedLock`.

use fencelock_shared::duration::TIMEOUT_RANGE;
use fencelock_shared::operation::Lock;
use jni::EnvUnowned;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::{jint, jlong};

use crate::bytes;
use crate::call::{begin, cancellable, get, run_sync};

/// Fails if the time is not allowed as a timeout.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_checkTimeout<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    seconds: jlong,
    nanos: jint,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    run_sync(&mut env, &out, |_| {
        fencelock::check_timeout(bytes::time(seconds, nanos, "timeout", TIMEOUT_RANGE)?)?;
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_acquire<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    trace: JByteArray<'l>,
    seconds: jlong,
    nanos: jint,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let trace = bytes::maybe_text(env, &trace)?;
        let lock = get::<Lock>(handle)?;
        let timeout = bytes::time(seconds, nanos, "timeout", TIMEOUT_RANGE)?;
        fencelock::check_timeout(timeout)?;
        Ok(lock.acquire(trace, timeout.into(), cancelled))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_tryAcquire<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    trace: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let trace = bytes::maybe_text(env, &trace)?;
        Ok(cancellable(cancelled, get::<Lock>(handle)?.try_acquire(trace)))
    })
}

/// Frees the handle when Java no longer refers to the lock.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_freeLock(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
) {
    crate::lease::free::<Lock>(handle);
}
