//! Runs operations of the core. The calling thread waits for the result, but only for a moment. If
//! the operation takes longer, it continues in the runtime. Its result is then queued for Java
//! under the call's ticket.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use fencelock::{Error, ErrorKind, Result};
use fencelock_shared::handles::{self, Handled};
use fencelock_shared::model::ToModel;
use fencelock_shared::operation::{self, Work};
use fencelock_shared::{Cancel, Runtime, Value, panic};
use futures_util::future::{Either, select};
use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass, JLongArray};
use jni::sys::jlong;
use jni::{Env, EnvUnowned};

use crate::completions;

/// The status of a call, which is the first of the two numbers of an answer.
const LATER: jlong = -1;
const DONE: jlong = 0;
const FAILED: jlong = 1;

/// Completes when Java does not want the result any more.
pub(crate) type Cancelled = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The result of an operation, in a form that Java can read.
pub(crate) struct Done {
    pub(crate) status: jlong,
    pub(crate) number: jlong,
    pub(crate) details: Option<Vec<u8>>,
}

impl From<Result<Value>> for Done {
    fn from(outcome: Result<Value>) -> Self {
        outcome.and_then(Done::of).unwrap_or_else(Done::failed)
    }
}

impl Done {
    fn of(value: Value) -> Result<Done> {
        let (number, details) = match value {
            Value::Nothing => (0, None),
            Value::Flag(flag) => (flag.into(), None),
            Value::Client(client) => (handle(client)?, None),
            Value::Lease(lease) => (handle(Arc::new(lease))?, None),
            Value::Json(json) => (0, Some(json.into_bytes())),
        };
        Ok(Done { status: DONE, number, details })
    }

    fn failed(error: Error) -> Done {
        Done { status: FAILED, number: 0, details: Some(error.to_json().into_bytes()) }
    }
}

/// Returns the handle by which Java refers to a value.
pub(crate) fn handle<T: Handled>(value: Arc<T>) -> Result<jlong> {
    Ok(handles::add(value)? as jlong)
}

/// Returns the value of a handle.
pub(crate) fn get<T: Handled>(handle: jlong) -> Result<Arc<T>> {
    handles::get(handle as u64)
}

static UNDER_WAY: Mutex<BTreeMap<jlong, Cancel>> = Mutex::new(BTreeMap::new());

/// Begins an operation. When the future that `work` gets completes, the operation must end soon by
/// itself. `out` has the nanoseconds for which the calling thread may block.
pub(crate) fn begin<'l, F, W, T>(
    env: &mut EnvUnowned<'l>,
    out: &JLongArray<'l>,
    ticket: jlong,
    work: F,
) -> JByteArray<'l>
where
    F: FnOnce(&mut Env<'l>, Cancelled) -> Result<W>,
    W: Future<Output = Result<T>> + Send + 'static,
    T: Into<Value>,
{
    env.with_env(|env| {
        let mut moment = [0];
        out.get_region(env, 0, &mut moment)?;
        let moment = Duration::from_nanos(moment[0].try_into().unwrap_or(0));
        let cancel = Cancel::default();
        let cancelled = Box::pin(cancel.cancelled());
        let done = match panic::catch(|| work(env, cancelled)) {
            Ok(work) => start(ticket, cancel, moment, operation::work(work)),
            Err(error) => Some(Done::failed(error)),
        };
        answer(env, out, done)
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

/// Answers a call with a number that needs no waiting.
pub(crate) fn at_once<'l>(
    env: &mut EnvUnowned<'l>,
    out: &JLongArray<'l>,
    work: impl FnOnce(&mut Env<'l>) -> Result<jlong>,
) -> JByteArray<'l> {
    known(env, out, |env| Ok(Done { status: DONE, number: work(env)?, details: None }))
}

/// Answers a call with a text that needs no waiting.
pub(crate) fn text_at_once<'l>(
    env: &mut EnvUnowned<'l>,
    out: &JLongArray<'l>,
    work: impl FnOnce(&mut Env<'l>) -> Result<String>,
) -> JByteArray<'l> {
    known(env, out, |env| {
        Ok(Done { status: DONE, number: 0, details: Some(work(env)?.into_bytes()) })
    })
}

fn known<'l>(
    env: &mut EnvUnowned<'l>,
    out: &JLongArray<'l>,
    work: impl FnOnce(&mut Env<'l>) -> Result<Done>,
) -> JByteArray<'l> {
    env.with_env(|env| {
        let done = panic::catch(|| work(env)).unwrap_or_else(Done::failed);
        answer(env, out, Some(done))
    })
    .resolve::<ThrowRuntimeExAndDefault>()
}

/// Runs an operation, and drops it when Java no longer wants its result.
pub(crate) async fn unless<T>(
    cancelled: Cancelled,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    match select(cancelled, Box::pin(work)).await {
        Either::Left(_) => Err(Error::new(ErrorKind::Cancelled, "the call was cancelled")),
        Either::Right((outcome, _)) => outcome,
    }
}

fn start(ticket: jlong, cancel: Cancel, moment: Duration, mut work: Work) -> Option<Done> {
    let runtime = match Runtime::current() {
        Ok(runtime) => runtime,
        Err(closed) => return Some(Done::failed(closed)),
    };
    // An uncontended acquire or release ends here. It then doesn't need the engine's thread or the
    // Java thread that fetches results.
    if let Some(outcome) = runtime.block_on_for(moment, work.as_mut()) {
        return Some(outcome.into());
    }
    under_way(|calls| calls.insert(ticket, cancel));
    let ended = move |outcome: Result<Value>| {
        under_way(|calls| calls.remove(&ticket));
        completions::push(ticket, outcome.into());
    };
    operation::start(work, ended).err().map(Done::failed)
}

fn under_way<T>(change: impl FnOnce(&mut BTreeMap<jlong, Cancel>) -> T) -> T {
    change(&mut UNDER_WAY.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Writes the status and the number into `out`, and returns the details.
fn answer<'l>(
    env: &mut Env<'l>,
    out: &JLongArray<'l>,
    done: Option<Done>,
) -> jni::errors::Result<JByteArray<'l>> {
    let Some(done) = done else {
        out.set_region(env, 0, &[LATER, 0])?;
        return Ok(JByteArray::default());
    };
    out.set_region(env, 0, &[done.status, done.number])?;
    match done.details {
        Some(details) => env.byte_array_from_slice(&details),
        None => Ok(JByteArray::default()),
    }
}

/// Cancels a call that has not ended. Its result is queued like any other.
#[unsafe(no_mangle)]
extern "system" fn Java_dev_fencelock_Native_cancel(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    ticket: jlong,
) {
    if let Some(cancel) = under_way(|calls| calls.get(&ticket).cloned()) {
        cancel.cancel();
    }
}
