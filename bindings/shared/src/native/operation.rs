//! The operations that all bindings offer, and the ways to wait for an operation, start it and
//! cancel it.
//!
//! An operation never refers to an object of the host, because the host may free its objects
//! meanwhile. Locks and leases keep their client alive. So the exit of the process finds a held
//! lease even after the host has dropped the client.

use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fencelock::engine::{EventLoop, process_id};
use fencelock::{
    CallTimeout, Error, Guarantee, LeaseEnd, LeaseWatcher, LockInfo, LockOptions, Result, Stats,
};
use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::handles::HandleTarget;
use crate::model::ToModel;
use crate::runtime::{is_exiting, with_thread_locals};
use crate::{OpenClient, Runtime, panic, unless_taken};

/// The result of an operation. The binding turns it into an object of the host, on a thread where
/// the host allows that.
#[allow(missing_docs)]
pub enum Output {
    Unit,
    Bool(bool),
    Client(Arc<OpenClient>),
    Lease(Lease),
    /// A value of the [`model`](crate::model), or the string of a detached lease.
    Json(String),
}

/// An operation that has not started.
pub type BoxedOperation = Pin<Box<dyn Future<Output = Result<Output>> + Send>>;

/// Turns any operation into a [`BoxedOperation`]. A panic in the operation becomes an error.
pub fn boxed<T: Into<Output>>(
    operation: impl Future<Output = Result<T>> + Send + 'static,
) -> BoxedOperation {
    Box::pin(panic::catch_async(async move { Ok(operation.await?.into()) }))
}

impl OpenClient {
    /// Creates a lock of this client, over one name or several. No I/O.
    ///
    /// # Errors
    ///
    /// `InvalidArgument`, `Unsupported`, `Closed`.
    pub fn lock(
        self: &Arc<Self>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
        options: LockOptions,
    ) -> Result<Lock> {
        Ok(Lock { lock: self.core().lock_all_with(names, options)?, client: self.clone() })
    }

    /// Takes over a detached lease in `trace`, unless `cancelled` completes first.
    pub fn resume<C: Future<Output = ()> + Send>(
        self: &Arc<Self>,
        detached: String,
        trace: Option<String>,
        cancelled: C,
    ) -> impl Future<Output = Result<Lease>> + Send + use<C> {
        let client = self.clone();
        async move {
            client.register()?;
            let lease = client.core().resume_unless(&detached, trace.as_deref(), cancelled).await?;
            Ok(Lease::new(lease, client))
        }
    }

    /// Returns the state of one name in the backend.
    pub fn inspect(
        self: &Arc<Self>,
        name: String,
    ) -> impl Future<Output = Result<LockInfo>> + Send + use<> {
        let client = self.clone();
        async move { client.core().inspect(&name).await }
    }

    /// Returns all names that have a holder or a waiter.
    pub fn list(self: &Arc<Self>) -> impl Future<Output = Result<Vec<LockInfo>>> + Send + use<> {
        let client = self.clone();
        async move { client.core().list().await }
    }

    /// Ends the leases that hold the name. Returns false if there were none.
    pub fn force_release(
        self: &Arc<Self>,
        name: String,
    ) -> impl Future<Output = Result<bool>> + Send + use<> {
        let client = self.clone();
        async move { client.core().force_release(&name).await }
    }

    /// Ends only the lease with this token. Returns false if it has already ended.
    pub fn force_release_lease(
        self: &Arc<Self>,
        name: String,
        token: u64,
    ) -> impl Future<Output = Result<bool>> + Send + use<> {
        let client = self.clone();
        async move { client.core().force_release_lease(&name, token).await }
    }

    /// Returns the guarantees of the deployment, as reported by its servers.
    pub fn guarantees(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<Vec<Guarantee>>> + Send + use<> {
        let client = self.clone();
        async move { client.core().guarantees().await }
    }

    /// Returns the statistics of this client in this process.
    pub fn stats(&self) -> Vec<Stats> {
        self.core().stats()
    }

    /// Ends all waits, and closes the connections after the last lease. With `force`, it releases
    /// all leases, and their holders see a loss. It never fails.
    pub fn close(self: &Arc<Self>, force: bool) -> impl Future<Output = Result<()>> + Send + use<> {
        let client = self.clone();
        async move {
            if force {
                client.core().force_close().await
            } else {
                client.core().close().await
            }
            Ok(())
        }
    }

    /// Forces the close without a warning, because the process or the worker of its holders ends.
    pub async fn close_at_exit(&self) {
        self.core().close_at_exit().await;
    }

    /// Describes where this client keeps its locks, without any secret.
    pub fn location(&self) -> String {
        self.core().location()
    }

    /// Returns true if a lease of this client holds `name`.
    pub fn holds(&self, name: &str) -> bool {
        self.core().holds(name)
    }

    /// Returns true if the client was closed.
    pub fn is_closed(&self) -> bool {
        self.core().is_closed()
    }
}

/// A lock and its client.
#[derive(Clone)]
pub struct Lock {
    lock: fencelock::Lock,
    client: Arc<OpenClient>,
}

impl Deref for Lock {
    type Target = fencelock::Lock;

    fn deref(&self) -> &fencelock::Lock {
        &self.lock
    }
}

impl Lock {
    /// Waits for the lock until `cancelled` completes, or until the timeout. `trace` is the
    /// caller's W3C `traceparent` value.
    pub fn acquire<C: Future<Output = ()> + Send>(
        &self,
        trace: Option<String>,
        timeout: CallTimeout,
        cancelled: C,
    ) -> impl Future<Output = Result<Lease>> + Send + use<C> {
        let (lock, client) = (self.lock.in_trace(&trace.unwrap_or_default()), self.client.clone());
        async move {
            client.register()?;
            Ok(Lease::new(lock.acquire_unless(timeout, cancelled).await?, client))
        }
    }

    /// Makes one attempt to acquire the lock.
    pub fn try_acquire(
        &self,
        trace: Option<String>,
    ) -> impl Future<Output = Result<Option<Lease>>> + Send + use<> {
        let (lock, client) = (self.lock.in_trace(&trace.unwrap_or_default()), self.client.clone());
        async move {
            client.register()?;
            Ok(unless_taken(lock.try_acquire().await)?.map(|lease| Lease::new(lease, client)))
        }
    }
}

/// A lease and its client. Dropping the last clone releases the lease.
#[derive(Clone)]
pub struct Lease(Arc<LeaseInner>);

struct LeaseInner {
    lease: fencelock::Lease,
    _client: Arc<OpenClient>,
    /// True once the host has received the lease, so that the work under the lock may have begun.
    is_delivered: AtomicBool,
}

impl Drop for LeaseInner {
    fn drop(&mut self) {
        if !*self.is_delivered.get_mut() {
            self.lease.skip_min_hold();
        }
    }
}

impl Deref for Lease {
    type Target = fencelock::Lease;

    fn deref(&self) -> &fencelock::Lease {
        &self.0.lease
    }
}

impl Lease {
    fn new(lease: fencelock::Lease, client: Arc<OpenClient>) -> Self {
        // Unlike Rust's guard, the host's object is only sure to be released once a block has it.
        lease.set_in_block(false);
        Lease(Arc::new(LeaseInner { lease, _client: client, is_delivered: AtomicBool::new(false) }))
    }

    /// Records that the host has received the lease. A release does that too. An undelivered lease
    /// belonged to a cancelled call, so its release ignores `min_hold`.
    #[must_use]
    pub fn delivered(self) -> Self {
        self.0.is_delivered.store(true, Ordering::Release);
        self
    }

    /// Returns `is_lost` for the program, which core then counts as told of the loss.
    pub fn report_lost(&self) -> bool {
        self.is_lost() && !self.report_held()
    }

    /// Sets the lease to `ttl` from now, or to the lock's own ttl if `ttl` is `None`.
    pub fn renew(&self, ttl: Option<Duration>) -> impl Future<Output = Result<()>> + Send + use<> {
        let lease = self.clone();
        async move {
            match ttl {
                Some(ttl) => lease.renew_for(ttl).await,
                None => fencelock::Lease::renew(&lease).await,
            }
        }
    }

    /// Stops the renewals, and returns the string for [`OpenClient::resume`].
    pub fn detach(&self) -> impl Future<Output = Result<String>> + Send + use<> {
        let lease = self.clone();
        async move { fencelock::Lease::detach(&lease).await }
    }

    /// Releases the lock. If the call `ends_block`, it doesn't wait for the end of an outage, and
    /// only fails for a loss.
    pub fn release(&self, ends_block: bool) -> impl Future<Output = Result<()>> + Send + use<> {
        let lease = self.clone().delivered();
        async move {
            if ends_block {
                lease.end_block().await.map(drop)
            } else {
                fencelock::Lease::release(&lease).await
            }
        }
    }

    /// Releases the lock in the background. Does nothing in a forked child.
    pub fn abandon(&self) {
        if self.check_process().is_ok() {
            let lease = self.clone().delivered();
            drop(start(async move { lease.release_after_block().await }, |_| ()));
        }
    }

    /// Abandons a lease that its caller never got. No work has begun, so this ignores `min_hold`.
    pub fn discard(&self) {
        self.skip_min_hold();
        self.abandon();
    }

    /// Keeps a held lease until it ends, although the host has garbage-collected its object. The
    /// work under the lock may still be running.
    ///
    /// Returns the warning, which recommends `block`, unless the process is exiting.
    pub fn keep(&self, block: &str) -> Option<String> {
        let lease = self.is_held().then(|| self.clone().delivered())?;
        let run_out = async move {
            lease.run_out().await;
            Ok(())
        };
        start(run_out, |_| ()).ok()?;
        (!is_exiting()).then(|| self.forgotten_warning(block))
    }
}

/// Waits up to `limit` for the end of the lease, and returns true if the lease was lost. `None` =
/// no limit. This doesn't keep the lease alive.
pub async fn wait_for_loss(watch: LeaseWatcher, limit: Option<Duration>) -> Result<bool> {
    let ended = match limit {
        Some(limit) => timeout(limit, watch.ended()).await.ok(),
        None => Some(watch.ended().await),
    };
    Ok(ended == Some(LeaseEnd::Lost))
}

/// Runs work to its end on the calling thread.
///
/// # Errors
///
/// The errors of the work; `Closed` when the process is exiting.
pub fn wait<T: Send>(work: impl Future<Output = Result<T>> + Send) -> Result<T> {
    match Runtime::current() {
        Ok(runtime) => block_on(runtime, work),
        Err(closed) => poll_once(work, closed),
    }
}

/// Polls work once, while the process is exiting. Work that would have to wait fails with `closed`.
/// Other work still gets its result, such as the release of a lease that was released before.
pub fn poll_once<T: Send>(
    work: impl Future<Output = Result<T>> + Send,
    closed: Error,
) -> Result<T> {
    let now = async { work.now_or_never() };
    Runtime::existing().and_then(|runtime| block_on(runtime, now)).unwrap_or(Err(closed))
}

fn block_on<F: Future<Output: Send> + Send>(runtime: &Runtime, work: F) -> F::Output {
    with_thread_locals(|| runtime.block_on(work))
}

/// Starts work and passes its result to `on_done`. That function runs on the engine's thread, so it
/// must not wait for the host. A panic in the work becomes an error.
///
/// # Errors
///
/// `Closed` when the process is exiting.
pub fn start<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
    on_done: impl FnOnce(Result<T>) + Send + 'static,
) -> Result<TaskHandle> {
    start_in(None, work, on_done)
}

/// Starts work like [`start`]. If there is an event loop, it reads the replies, and `on_done` can
/// run on its thread too.
///
/// # Errors
///
/// `Closed` when the process is exiting.
pub fn start_in<T: Send + 'static>(
    event_loop: Option<&Arc<EventLoop>>,
    work: impl Future<Output = Result<T>> + Send + 'static,
    on_done: impl FnOnce(Result<T>) + Send + 'static,
) -> Result<TaskHandle> {
    let runtime = Runtime::current()?;
    let (work, abort) = abortable(async move { on_done(panic::catch_async(work).await) });
    let work = async move {
        let _ = work.await;
    };
    match event_loop {
        Some(event_loop) => event_loop.start_call(work),
        None => runtime.spawn(work),
    }
    Ok(TaskHandle { abort, process: process_id() })
}

/// A handle to cancel running work. Dropping the handle doesn't stop the work.
pub struct TaskHandle {
    abort: AbortHandle,
    process: u32,
}

impl TaskHandle {
    /// Cancels the work, unless it has ended. A cancelled acquire withdraws from the queue. In a
    /// forked child this does nothing, because a thread of the parent may have held a mutex of the
    /// engine during the fork.
    pub fn cancel(&self) {
        if self.process == process_id() {
            self.abort.abort();
        }
    }
}

/// Cancels one call from another thread. All clones cancel the same call.
///
/// A call that has already succeeded keeps its result. So does a call that succeeds at once because
/// the lock is free.
#[derive(Clone, Default)]
pub struct CancelToken(CancellationToken);

impl CancelToken {
    /// Cancels the call. You can call this from any thread and repeatedly; it never blocks.
    pub fn cancel(&self) {
        self.0.cancel();
    }

    /// Completes when the call is cancelled, or at once if it already was. The future doesn't
    /// borrow `self`.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.clone().cancelled_owned()
    }
}

impl From<()> for Output {
    fn from((): ()) -> Self {
        Output::Unit
    }
}

impl From<bool> for Output {
    fn from(flag: bool) -> Self {
        Output::Bool(flag)
    }
}

impl From<Arc<OpenClient>> for Output {
    fn from(client: Arc<OpenClient>) -> Self {
        Output::Client(client)
    }
}

impl From<Lease> for Output {
    fn from(lease: Lease) -> Self {
        Output::Lease(lease)
    }
}

impl From<Option<Lease>> for Output {
    fn from(lease: Option<Lease>) -> Self {
        lease.map_or(Output::Unit, Output::Lease)
    }
}

impl From<String> for Output {
    fn from(text: String) -> Self {
        Output::Json(text)
    }
}

impl From<LockInfo> for Output {
    fn from(info: LockInfo) -> Self {
        Output::Json(info.to_json())
    }
}

impl From<Vec<Guarantee>> for Output {
    fn from(guarantees: Vec<Guarantee>) -> Self {
        Output::Json(guarantees.to_json())
    }
}

impl From<Vec<LockInfo>> for Output {
    fn from(infos: Vec<LockInfo>) -> Self {
        Output::Json(infos.to_json())
    }
}

impl HandleTarget for OpenClient {
    const TYPE_NAME: &'static str = "client";
}

impl HandleTarget for Lock {
    const TYPE_NAME: &'static str = "lock";
}

impl HandleTarget for Lease {
    const TYPE_NAME: &'static str = "lease";
}

#[cfg(test)]
mod tests {
    use fencelock::ErrorKind;

    use super::*;

    use fencelock::{ClientOptions, LockState};

    #[test]
    fn g7_an_undelivered_lease_leaves_no_cooldown() {
        let url = Some("memory:".to_owned());
        let client = wait(OpenClient::connect(url, ClientOptions::new())).unwrap();
        let options = LockOptions::new().min_hold(Duration::from_secs(60));
        let lock = client.lock(["a"], options).unwrap();
        let state = || wait(client.inspect("a".to_owned())).unwrap().state;
        for (is_delivered, expected) in [(false, LockState::Free), (true, LockState::Cooldown)] {
            let lease = wait(lock.try_acquire(None)).unwrap().unwrap();
            drop(if is_delivered { lease.delivered() } else { lease });
            while state() == LockState::Held {
                std::thread::sleep(Duration::from_millis(1));
            }
            assert_eq!(state(), expected);
        }
    }

    #[test]
    fn g7_a_wait_is_cancelled_from_another_thread_and_leaves_nothing() {
        let url = Some("memory:".to_owned());
        let client = wait(OpenClient::connect(url, ClientOptions::new())).unwrap();
        let lock = client.lock(["a"], LockOptions::new()).unwrap();
        let lease =
            wait(lock.acquire(None, CallTimeout::NotGiven, CancelToken::default().cancelled()))
                .unwrap();
        let cancel = CancelToken::default();
        let waiter = {
            let (lock, cancelled) = (lock.clone(), cancel.cancelled());
            std::thread::spawn(move || {
                wait(lock.acquire(None, CallTimeout::NotGiven, cancelled)).map(drop)
            })
        };
        let queue_len = || wait(client.inspect("a".to_owned())).unwrap().queue.len();
        while queue_len() == 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
        cancel.cancel();
        cancel.clone().cancel();
        assert_eq!(waiter.join().unwrap().unwrap_err().kind(), ErrorKind::Cancelled);
        assert_eq!(queue_len(), 0);
        let error = wait(lock.acquire(None, CallTimeout::NotGiven, cancel.cancelled())).map(drop);
        assert_eq!(error.unwrap_err().kind(), ErrorKind::Cancelled, "cancelled before it started");
        assert_eq!(queue_len(), 0);
        wait(lease.release(false)).unwrap();
    }
}
