//! The native methods of `NamedLock`.

use fencelock::{Caller, Result};
use fencelock_shared::arguments;
use fencelock_shared::duration::TIMEOUT_RANGE;
use fencelock_shared::operation::Lock;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::{jint, jlong};
use jni::{Env, EnvUnowned};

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
    thread: jlong,
    trace: JByteArray<'l>,
    seconds: jlong,
    nanos: jint,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let caller = caller(env, thread, &trace)?;
        let lock = get::<Lock>(handle)?;
        let timeout = bytes::time(seconds, nanos, "timeout", TIMEOUT_RANGE)?;
        fencelock::check_timeout(timeout)?;
        Ok(lock.acquire(caller, timeout.into(), cancelled))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_tryAcquire<'l>(
    mut env: EnvUnowned<'l>,
    _: JClass<'l>,
    call_id: jlong,
    handle: jlong,
    thread: jlong,
    trace: JByteArray<'l>,
    out: JLongArray<'l>,
) -> JByteArray<'l> {
    begin(&mut env, &out, call_id, |env, cancelled| {
        let caller = caller(env, thread, &trace)?;
        Ok(cancellable(cancelled, get::<Lock>(handle)?.try_acquire(caller)))
    })
}

/// Returns the caller for a thread id of Java. Ids begin with 1, and -1 means no thread.
pub(crate) fn caller(env: &Env<'_>, thread: jlong, trace: &JByteArray<'_>) -> Result<Caller> {
    let trace = bytes::maybe_text(env, trace)?;
    Ok(arguments::caller(u64::try_from(thread).ok(), trace.as_deref()))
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
