//! The queue of results and log messages for the one Java thread that fetches them.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use fencelock_shared::log::Severity;
use fencelock_shared::runtime;
use jni::EnvUnowned;
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::jlong;

use crate::call::{Reply, to_array};

/// The call id that marks a log message. The status of such an entry is the severity.
const LOG_CALL_ID: jlong = 0;
/// The longest time for which a log message that Java hasn't written yet delays the next one.
const MAX_LOG_DELAY: Duration = Duration::from_secs(1);

static IS_LOGGING: Mutex<bool> = Mutex::new(false);
static LOGGED: Condvar = Condvar::new();
static QUEUE: Mutex<VecDeque<(jlong, Reply)>> = Mutex::new(VecDeque::new());
static NOT_EMPTY: Condvar = Condvar::new();

pub(crate) fn push(call_id: jlong, reply: Reply) {
    let mut queue = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
    queue.push_back((call_id, reply));
    drop(queue);
    NOT_EMPTY.notify_one();
}

/// Queues a log message after Java has written the previous one, because a slow logger would
/// otherwise get a thread for each message. This runs on the log's own thread.
pub(crate) fn log(severity: Severity, message: &str) {
    let status = match severity {
        Severity::Warning => 0,
        Severity::Error => 1,
    };
    let is_logging = IS_LOGGING.lock().unwrap_or_else(PoisonError::into_inner);
    // A JVM that has halted writes nothing, and must not wait for that.
    let must_wait = |is_logging: &mut bool| *is_logging && runtime::check_open().is_ok();
    let waited = LOGGED.wait_timeout_while(is_logging, MAX_LOG_DELAY, must_wait);
    *waited.unwrap_or_else(PoisonError::into_inner).0 = true;
    push(LOG_CALL_ID, Reply { status, number: 0, details: Some(message.as_bytes().to_vec()) });
}

/// Lets the next log message go.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Logging_written(_: EnvUnowned<'_>, _: JClass<'_>) {
    *IS_LOGGING.lock().unwrap_or_else(PoisonError::into_inner) = false;
    LOGGED.notify_one();
}

export!(logCount, |_| -> jlong { fencelock_shared::log::accepted() as jlong });

export!(take, |mut env, numbers: JLongArray<'l>, timeout_ms: jlong| -> JByteArray<'l> {
    env.with_env(|env| {
        let Some((call_id, reply)) = next(timeout_ms) else { return Ok(JByteArray::default()) };
        numbers.set_region(env, 0, &[call_id, reply.status, reply.number])?;
        to_array(env, reply.details)
    })
    .resolve::<ThrowRuntimeExAndDefault>()
});

/// Waits for the next entry. A `timeout_ms` of 0 means no limit.
fn next(timeout_ms: jlong) -> Option<(jlong, Reply)> {
    let queue = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
    let is_empty = |queue: &mut VecDeque<_>| queue.is_empty();
    let mut queue = if timeout_ms == 0 {
        NOT_EMPTY.wait_while(queue, is_empty).unwrap_or_else(PoisonError::into_inner)
    } else {
        let timeout = Duration::from_millis(timeout_ms.unsigned_abs());
        let waited = NOT_EMPTY.wait_timeout_while(queue, timeout, is_empty);
        waited.unwrap_or_else(PoisonError::into_inner).0
    };
    queue.pop_front()
}
