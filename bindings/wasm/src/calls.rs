//! The calls of `lib/native.js`, and the objects that they create.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::error::Error as _;
use std::future::pending;
use std::rc::Rc;

use fencelock::fence::{self, DatabaseError};
use fencelock::{CallTimeout, Client, Error, Lease, Lock, Result};
use fencelock_shared::model::{ToModel, to_float_millis};
use fencelock_shared::{arguments, unless_taken};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::executor;

/// The number of an object. It is never used again.
type Handle = u64;
/// The number that JavaScript gave a call that waits.
type CallId = u64;
/// A time in milliseconds, as a text.
type Timeout = Option<String>;
/// The name of each option, followed by its value.
type Options = Vec<String>;
type Fence = RefCell<fence::Fence>;

/// A call and its arguments. JavaScript sends `{"name": [arguments]}`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Call {
    CheckTimeout((Timeout,)),
    OptionKinds(),
    /// Frees an object that JavaScript has collected.
    Free((Handle,)),

    Connect(CallId, String, Options),
    Lock(Handle, Vec<String>, Options),
    Inspect(CallId, Handle, String),
    List(CallId, Handle),
    Guarantees(CallId, Handle),
    Stats((Handle,)),
    ForceRelease(CallId, Handle, String),
    /// The last argument is the token.
    ForceReleaseLease(CallId, Handle, String, String),
    /// The flag is `force`.
    Close(CallId, Handle, bool),
    IsClosed((Handle,)),

    /// The last argument is the caller's trace.
    Acquire(CallId, Handle, Timeout, Option<String>),
    TryAcquire(CallId, Handle, Option<String>),
    Resume(CallId, Handle, String, Option<String>),
    Cancel((CallId,)),

    /// Reads a lease's state, without telling core that the program knows of a loss.
    State((Handle,)),
    ReportHeld((Handle,)),
    Remaining((Handle,)),
    EnterBlock((Handle,)),
    Check((Handle,)),
    Renew(CallId, Handle, Timeout),
    Detach(CallId, Handle),
    Release(CallId, Handle),
    EndBlock(CallId, Handle),
    SkipMinHold((Handle,)),
    Ended(CallId, Handle),

    /// Starts a transaction under a lock or a lease. The flag is `evictStale`.
    Fence(Handle, Timeout, bool),
    TimeLeft((Handle,)),
    PoolTimeout((Handle,)),
    ThrowError(Handle, String),
    CheckJoin(Handle, String),
    Write(Handle, Handle, String, String),
    Verify((Handle,)),
    Finish((Handle,)),
    Executed(Handle, Option<String>),
    Failed(Handle, Option<String>, Option<i64>, String),
}

thread_local! {
    static OBJECTS: RefCell<HashMap<Handle, Rc<dyn Any>>> = RefCell::default();
    static LAST_HANDLE: Cell<Handle> = Cell::default();
    static WAITS: RefCell<HashMap<CallId, CancellationToken>> = RefCell::default();
    static ENDED: RefCell<Vec<Value>> = RefCell::default();
}

/// Makes a call. A call with an id only begins, and [`take_ended`] has its result later.
pub(crate) fn make(call: Call) -> Result<Value> {
    let (client, lease, fence) = (get::<Client>, get::<Lease>, get::<Fence>);
    Ok(match call {
        Call::CheckTimeout((time,)) => timeout(time).map(|_| Value::Null)?,
        Call::OptionKinds() => arguments::option_kinds().into(),
        Call::Free((handle,)) => free(handle),

        Call::Connect(id, url, options) => {
            let options = arguments::client_options("wasm", &options)?;
            begin(id, async move { Ok(add(Client::connect_with(&url, options).await?)) })
        }
        Call::Lock(of, names, options) => {
            let lock = client(of).lock_all_with(names, arguments::lock_options(&options)?)?;
            json!({ "name": lock.name().to_owned(), "handle": add(lock) })
        }
        Call::Inspect(id, of, name) => {
            begin_on(id, of, async move |it: &Client| Ok(it.inspect(&name).await?.to_json()))
        }
        Call::List(id, of) => begin_on(id, of, async |it: &Client| Ok(it.list().await?.to_json())),
        Call::Guarantees(id, of) => {
            begin_on(id, of, async |it: &Client| Ok(it.guarantees().await?.to_json()))
        }
        Call::Stats((of,)) => client(of).stats().to_json().into(),
        Call::ForceRelease(id, of, name) => {
            begin_on(id, of, async move |it: &Client| it.force_release(&name).await)
        }
        Call::ForceReleaseLease(id, of, name, token) => {
            let token = arguments::token(&token)?;
            begin_on(id, of, async move |it: &Client| it.force_release_lease(&name, token).await)
        }
        Call::Close(id, of, force) => begin_on(id, of, async move |it: &Client| {
            if force {
                it.force_close().await
            } else {
                it.close().await
            }
            Ok(())
        }),
        Call::IsClosed((of,)) => client(of).is_closed().into(),

        Call::Acquire(id, of, time, trace) => {
            let lock = get::<Lock>(of).in_trace(&trace.unwrap_or_default());
            let (time, cancel) = (timeout(time)?, CancellationToken::new());
            WAITS.with_borrow_mut(|waits| waits.insert(id, cancel.clone()));
            begin(id, async move {
                let lease = lock.acquire_unless(time, cancel.cancelled()).await;
                WAITS.with_borrow_mut(|waits| waits.remove(&id));
                lease.map(add_lease)
            })
        }
        Call::TryAcquire(id, of, trace) => {
            let lock = get::<Lock>(of).in_trace(&trace.unwrap_or_default());
            begin(id, async move { unless_taken(lock.try_acquire().await.map(add_lease)) })
        }
        Call::Resume(id, of, detached, trace) => begin_on(id, of, async move |it: &Client| {
            it.resume_unless(&detached, trace.as_deref(), pending()).await.map(add_lease)
        }),
        Call::Cancel((id,)) => {
            WAITS.with_borrow(|waits| waits.get(&id).map(|it| it.cancel())).into()
        }

        Call::State((of,)) => {
            let lease = lease(of);
            json!({ "held": lease.is_held(), "lost": lease.is_lost() })
        }
        Call::ReportHeld((of,)) => lease(of).report_held().into(),
        Call::Remaining((of,)) => to_float_millis(lease(of).remaining()).into(),
        Call::EnterBlock((of,)) => {
            lease(of).set_in_block(true);
            Value::Null
        }
        Call::Check((of,)) => lease(of).check()?.into(),
        Call::Renew(id, of, ttl) => match arguments::ttl(number(ttl))? {
            Some(ttl) => begin_on(id, of, async move |it: &Lease| it.renew_for(ttl).await),
            None => begin_on(id, of, async |it: &Lease| it.renew().await),
        },
        Call::Detach(id, of) => begin_on(id, of, async |it: &Lease| it.detach().await),
        Call::Release(id, of) => begin_on(id, of, async |it: &Lease| it.release().await),
        Call::EndBlock(id, of) => begin_on(id, of, async |it: &Lease| it.end_block().await),
        Call::SkipMinHold((of,)) => {
            lease(of).skip_min_hold();
            Value::Null
        }
        Call::Ended(id, of) => begin(id, lease(of).watch().outcome()),

        Call::Fence(of, time, evict_stale) => {
            let made = match find::<Lock>(of) {
                Some(lock) => fence::Fence::for_lock(&lock, timeout(time)?, evict_stale),
                None => fence::Fence::for_lease(&lease(of), timeout(time)?, evict_stale),
            };
            add(Fence::new(made?)).into()
        }
        Call::TimeLeft((of,)) => fence(of).borrow().time_left().map(to_float_millis).into(),
        Call::PoolTimeout((of,)) => fence(of).borrow().pool_timeout().map(to_float_millis).into(),
        Call::ThrowError(of, failure) => return Err(fence(of).borrow().error(failure.parse()?)),
        Call::CheckJoin(of, dialect) => json(fence(of).borrow_mut().check_join(dialect.parse()?)?),
        Call::Write(of, held, dialect, start) => {
            json(fence(of).borrow_mut().write(&lease(held), dialect.parse()?, start.parse()?)?)
        }
        Call::Verify((of,)) => json(fence(of).borrow_mut().verify(false)?),
        Call::Finish((of,)) => {
            fence(of).borrow_mut().finish();
            Value::Null
        }
        Call::Executed(of, value) => json(fence(of).borrow_mut().executed(value.as_deref())?),
        Call::Failed(of, sqlstate, code, message) => {
            json(fence(of).borrow_mut().failed(&DatabaseError { sqlstate, code, message })?)
        }
    })
}

/// Returns the results of the calls that have ended since the last time.
pub(crate) fn take_ended() -> Vec<Value> {
    ENDED.take()
}

/// Returns `{value}` or `{error}`.
pub(crate) fn outcome(result: Result<Value>) -> Value {
    let failure = |error: Error| {
        json!({ "error": {
            "code": error.kind().code(),
            "message": error.to_string(),
            "cause": error.source().map(ToString::to_string),
            "holder": error.holder().map(ToModel::to_json),
            "ahead": error.ahead(),
        } })
    };
    result.map_or_else(failure, |value| json!({ "value": value }))
}

fn begin<T: Into<Value>>(id: CallId, work: impl Future<Output = Result<T>> + 'static) -> Value {
    executor::spawn(Box::pin(async move {
        let mut outcome = outcome(work.await.map(Into::into));
        outcome["id"] = id.into();
        ENDED.with_borrow_mut(|ended| ended.push(outcome));
    }));
    Value::Null
}

/// Begins a call of an object, and keeps that object until the call ends.
fn begin_on<O: Any, T: Into<Value>>(
    id: CallId,
    handle: Handle,
    work: impl AsyncFnOnce(&O) -> Result<T> + 'static,
) -> Value {
    let object = get::<O>(handle);
    begin(id, async move { work(&object).await })
}

fn add(object: impl Any) -> Handle {
    let handle = LAST_HANDLE.replace(LAST_HANDLE.get() + 1);
    OBJECTS.with_borrow_mut(|objects| objects.insert(handle, Rc::new(object)));
    handle
}

fn find<T: Any>(handle: Handle) -> Option<Rc<T>> {
    OBJECTS.with_borrow(|objects| objects.get(&handle)?.clone().downcast().ok())
}

fn get<T: Any>(handle: Handle) -> Rc<T> {
    find(handle).expect("JavaScript keeps an object while it uses its handle")
}

/// Frees an object. A held lease stays, because the work under the lock may still be running.
fn free(handle: Handle) -> Value {
    if let Some(lease) = find::<Lease>(handle).filter(|lease| lease.is_held()) {
        tracing::warn!("{}", lease.forgotten_warning("lock.using(…)"));
        executor::spawn(Box::pin(async move { lease.run_out().await }));
    }
    OBJECTS.with_borrow_mut(|objects| objects.remove(&handle)).is_some().into()
}

/// Returns the handle of a new lease, and its fields that never change.
fn add_lease(lease: Lease) -> Value {
    // Unlike Rust's guard, JavaScript's object is only sure to be released once a block has it.
    lease.set_in_block(false);
    let tokens: Vec<_> = lease.tokens().map(|(name, token)| (name, token.to_string())).collect();
    let mut fields = json!({
        "name": lease.name(),
        "owner": lease.owner(),
        "waitedFor": lease.waited_for(),
        "tokens": tokens,
    });
    fields["handle"] = add(lease).into();
    fields
}

fn timeout(time: Timeout) -> Result<CallTimeout> {
    arguments::timeout(number(time))
}

/// Reads a number that JavaScript's `String` has written.
fn number(time: Timeout) -> Option<f64> {
    time.map(|text| text.parse().unwrap_or(f64::NAN))
}

fn json(action: fence::Action) -> Value {
    action.to_json().into()
}
