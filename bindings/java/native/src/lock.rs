//! The native methods of `NamedLock`.

use fencelock_shared::arguments;
use fencelock_shared::operation::Lock;
use jni::sys::jlong;

use crate::bytes::{self, Text};
use crate::call::{cancellable, free, get};

immediate!(checkTimeout, |_, timeout: f64| arguments::timeout(bytes::time(timeout)).map(|_| 0));

operation!(acquire, |env, cancelled, lock: jlong, trace: Text<'l>, timeout: f64| {
    let timeout = arguments::timeout(bytes::time(timeout))?;
    Ok(get::<Lock>(lock)?.acquire(bytes::maybe_text(env, &trace)?, timeout, cancelled))
});

operation!(tryAcquire, |env, cancelled, lock: jlong, trace: Text<'l>| {
    Ok(cancellable(cancelled, get::<Lock>(lock)?.try_acquire(bytes::maybe_text(env, &trace)?)))
});

plain!(freeLock, |lock: jlong| { free::<Lock>(lock) });
