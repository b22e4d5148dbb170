//! Runs operations of the core. The calling thread waits for the result, but only briefly. If
//! the operation takes longer, it continues in the runtime. Its result is then queued for Java
//! under the call's id.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use fencelock::{Error, ErrorKind, Result};
use fencelock_shared::handles::{self, HandleTarget};
use fencelock_shared::model::ToModel;
use fencelock_shared::operation::{self, BoxedOperation};
use fencelock_shared::{CancelToken, Output, Runtime, panic};
use futures_util::future::{Either, select};
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JLongArray};
use jni::sys::jlong;
use jni::{Env, EnvUnowned};

use crate::completions;

/// The status of a call, which is the first of the two numbers of a reply.
const PENDING: jlong = -1;
const SUCCEEDED: jlong = 0;
const FAILED: jlong = 1;

/// Completes when Java does not want the result any more.
pub(crate) type Cancelled = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The result of an operation, in a form that Java can read.
pub(crate) struct Reply {
    pub(crate) status: jlong,
    pub(crate) number: jlong,
    pub(crate) details: Option<Vec<u8>>,
}

impl From<Result<Output>> for Reply {
    fn from(outcome: Result<Output>) -> Self {
        outcome.and_then(Reply::of).unwrap_or_else(Reply::failed)
    }
}

impl From<jlong> for Reply {
    fn from(number: jlong) -> Self {
        Reply { status: SUCCEEDED, number, details: None }
    }
}

impl From<String> for Reply {
    fn from(text: String) -> Self {
        Reply { status: SUCCEEDED, number: 0, details: Some(text.into_bytes()) }
    }
}

impl Reply {
    fn of(value: Output) -> Result<Reply> {
        Ok(match value {
            Output::Unit => 0.into(),
            Output::Bool(flag) => jlong::from(flag).into(),
            Output::Client(client) => handle(client)?.into(),
            Output::Lease(lease) => handle(Arc::new(lease))?.into(),
            Output::Json(json) => json.into(),
        })
    }

    fn failed(error: Error) -> Reply {
        Reply { status: FAILED, number: 0, details: Some(error.to_json().into_bytes()) }
    }
}

/// Returns the handle by which Java refers to a value.
pub(crate) fn handle<T: HandleTarget>(value: Arc<T>) -> Result<jlong> {
    Ok(handles::add(value)? as jlong)
}

/// Returns the value of a handle.
pub(crate) fn get<T: HandleTarget>(handle: jlong) -> Result<Arc<T>> {
    handles::get(handle as u64)
}

/// Frees a handle. Dropping the value may panic, and no caller waits for the error.
pub(crate) fn free<T: HandleTarget>(handle: jlong) {
    let _ = panic::catch(|| handles::take::<T>(handle as u64).map(drop));
}

static PENDING_CALLS: Mutex<BTreeMap<jlong, CancelToken>> = Mutex::new(BTreeMap::new());

/// Begins an operation. When the future that `work` gets completes, the operation must end soon by
/// itself. `out` has the nanoseconds for which the calling thread may block.
pub(crate) fn begin<'l, F, W, T>(
    env: &mut EnvUnowned<'l>,
    out: &JLongArray<'l>,
    call_id: jlong,
    work: F,
) -> JByteArray<'l>
where
    F: FnOnce(&mut Env<'l>, Cancelled) -> Result<W>,
    W: Future<Output = Result<T>> + Send + 'static,
    T: Into<Output>,
{
    env.with_env(|env| {
        let mut max_wait = [0];
        out.get_region(env, 0, &mut max_wait)?;
        let max_wait = Duration::from_nanos(max_wait[0].try_into().unwrap_or(0));
        let cancel = CancelToken::default();
        let cancelled = Box::pin(cancel.cancelled());
        let reply = match panic::catch(|| work(env, cancelled)) {
            Ok(work) => start(call_id, cancel, max_wait, operation::boxed(work)),
            Err(error) => Some(Reply::failed(error)),
        };
        write_reply(env, out, reply)
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

/// Runs a call that never waits, and returns a number or a text to Java.
pub(crate) fn run_sync<'l, T: Into<Reply>>(
    env: &mut EnvUnowned<'l>,
    out: &JLongArray<'l>,
    work: impl FnOnce(&mut Env<'l>) -> Result<T>,
) -> JByteArray<'l> {
    env.with_env(|env| {
        let reply = panic::catch(|| work(env)).map_or_else(Reply::failed, T::into);
        write_reply(env, out, Some(reply))
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

/// Returns a text to Java, or null for `None`.
pub(crate) fn return_text<'l>(
    env: &mut EnvUnowned<'l>,
    text: impl FnOnce() -> Option<String>,
) -> JByteArray<'l> {
    env.with_env(|env| to_array(env, text().map(String::into_bytes)))
        .resolve::<ThrowRuntimeExAndDefault>()
}

/// Runs an operation, and drops it when Java no longer wants its result.
pub(crate) async fn cancellable<T>(
    cancelled: Cancelled,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    match select(cancelled, Box::pin(work)).await {
        Either::Left(_) => Err(Error::new(ErrorKind::Cancelled, "the call was cancelled")),
        Either::Right((outcome, _)) => outcome,
    }
}

fn start(
    call_id: jlong,
    cancel: CancelToken,
    max_wait: Duration,
    mut work: BoxedOperation,
) -> Option<Reply> {
    let runtime = match Runtime::current() {
        Ok(runtime) => runtime,
        Err(closed) => return Some(Reply::failed(closed)),
    };
    // An uncontended acquire or release ends here. It then doesn't need the engine's thread or the
    // Java thread that fetches results.
    if let Some(outcome) = runtime.block_on_with_timeout(max_wait, work.as_mut()) {
        return Some(outcome.into());
    }
    with_pending_calls(|calls| calls.insert(call_id, cancel));
    let ended = move |outcome: Result<Output>| {
        with_pending_calls(|calls| calls.remove(&call_id));
        completions::push(call_id, outcome.into());
    };
    operation::start(work, ended).err().map(Reply::failed)
}

fn with_pending_calls<T>(change: impl FnOnce(&mut BTreeMap<jlong, CancelToken>) -> T) -> T {
    change(&mut PENDING_CALLS.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Writes the status and the number into `out`, and returns the details.
fn write_reply<'l>(
    env: &mut Env<'l>,
    out: &JLongArray<'l>,
    reply: Option<Reply>,
) -> jni::errors::Result<JByteArray<'l>> {
    let Some(reply) = reply else {
        out.set_region(env, 0, &[PENDING, 0])?;
        return Ok(JByteArray::default());
    };
    out.set_region(env, 0, &[reply.status, reply.number])?;
    to_array(env, reply.details)
}

pub(crate) fn to_array<'l>(
    env: &mut Env<'l>,
    bytes: Option<Vec<u8>>,
) -> jni::errors::Result<JByteArray<'l>> {
    bytes.map_or_else(|| Ok(JByteArray::default()), |bytes| env.byte_array_from_slice(&bytes))
}

// The result of a cancelled call is queued like any other.
plain!(cancel, |call_id: jlong| {
    if let Some(cancel) = with_pending_calls(|calls| calls.get(&call_id).cloned()) {
        cancel.cancel();
    }
});
