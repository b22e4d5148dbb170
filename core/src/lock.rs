//! A lock: a name plus options, with the functions that acquire it.

use std::fmt;
use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::fence::adapter::{self, Adapter, Fenced, TransactionOptions};
use crate::lease::Lease;
use crate::leases::acquire::LockSpec;
use crate::leases::client_handle::ClientHandle;
use crate::name::Name;
use crate::options::{CallTimeout, LockOptions};
use crate::protocol::messages::AcquireMode;
use crate::protocol::owner::parse_trace;
use crate::runtime::engine::Engine;

/// A handle to a named lock, with its options. Creating one doesn't acquire anything.
///
/// A lock is cheap to clone and to share, and tasks that share one still exclude each other.
#[derive(Clone)]
#[must_use = "creating a lock doesn't acquire it"]
pub struct Lock {
    handle: Arc<ClientHandle>,
    spec: Arc<LockSpec>,
    trace: Option<Arc<str>>,
}

impl Lock {
    pub(crate) fn new(
        handle: Arc<ClientHandle>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
        options: LockOptions,
    ) -> Result<Self> {
        let spec = LockSpec::new(names, options, handle.settings())?;
        Ok(Lock { handle, spec: Arc::new(spec), trace: None })
    }

    /// Returns the lock's name. For a lock over several names, returns the one that sorts first.
    pub fn name(&self) -> &str {
        self.spec.names[0].as_str()
    }

    /// Returns all names, in byte order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.spec.names.iter().map(Name::as_str)
    }

    /// Returns the [`timeout`](LockOptions::timeout) option, or `None` if the lock waits forever.
    pub fn timeout(&self) -> Option<Duration> {
        self.spec.options.timeout
    }

    /// Returns a copy of this lock whose acquires belong to the given trace, a W3C `traceparent`
    /// value. If the value is malformed, the copy has no trace.
    ///
    /// [`inspect`](crate::Client::inspect) then shows the trace, and
    /// [`Lease::waited_for`](crate::Lease::waited_for) returns the previous holder's trace.
    pub fn in_trace(&self, traceparent: &str) -> Self {
        Lock { trace: parse_trace(traceparent), ..self.clone() }
    }

    pub(crate) fn spec(&self) -> &LockSpec {
        &self.spec
    }

    /// Acquires the lock, waiting up to its [`timeout`](LockOptions::timeout), or forever by
    /// default.
    ///
    /// Cancel-safe: an acquire that you drop leaves nothing behind. If a request is in flight,
    /// fencelock waits for its reply in the background and then undoes the request.
    ///
    /// # Errors
    ///
    /// - `Timeout` if the lock has a timeout, as in [`acquire_timeout`](Lock::acquire_timeout).
    /// - `Unavailable` if an outage lasts until the timeout, or for 30 s without one. A lazy client
    ///   that has never connected gives up after its connect timeout.
    /// - `Unavailable` if the timeout expires because this client has more calls than the server
    ///   answers.
    /// - `AuthFailed`, `Conflict` or `Unsupported` if the backend reports such an error.
    /// - `Closed` or `Forked` if you can no longer use this client.
    pub async fn acquire(&self) -> Result<Lease> {
        self.acquire_unless(CallTimeout::NotGiven, pending()).await
    }

    /// Acquires the lock, waiting up to `timeout` instead of the lock's `timeout` option.
    ///
    /// A zero timeout makes a single attempt, which succeeds if the lock is free and has no
    /// waiters.
    ///
    /// A burst of calls or a slow server can delay the end of the wait, within the bounds in
    /// `core/docs/api.md`. Cancel-safe like [`acquire`](Lock::acquire).
    ///
    /// # Errors
    ///
    /// - `Timeout` if the lock is still held, or other waiters are still ahead of you.
    /// - `InvalidArgument` if `timeout` is above 10 years.
    /// - The errors of [`acquire`](Lock::acquire).
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Lease> {
        self.acquire_unless(CallTimeout::After(timeout), pending()).await
    }

    /// Waits like [`acquire`](Lock::acquire), but gives up when `cancelled` completes.
    ///
    /// Bindings use this to interrupt a call. After a cancellation, it waits up to 50 ms for the
    /// waiter to leave the queue. Dropping the future instead withdraws the waiter in the
    /// background.
    ///
    /// # Errors
    ///
    /// Returns `Cancelled` if `cancelled` completes first. The other errors are those of
    /// [`acquire_timeout`](Lock::acquire_timeout).
    #[doc(hidden)]
    pub async fn acquire_unless(
        &self,
        timeout: CallTimeout,
        cancelled: impl Future<Output = ()> + Send,
    ) -> Result<Lease> {
        let (mode, timeout) = match timeout.or(self.timeout())? {
            Some(timeout) if timeout.is_zero() => (AcquireMode::Try, None),
            timeout => (AcquireMode::Enqueue, timeout),
        };
        match self.acquire_in_mode(mode, timeout, cancelled).await? {
            Some(lease) => Ok(lease),
            None => Err(self.spec.busy_error(&self.handle).await),
        }
    }

    /// Acquires the lock if it is free and has no waiters, without ever joining the queue.
    ///
    /// The call waits up to the request timeout for the server's reply, and retries within that
    /// time if the connection breaks. In a burst, it first waits behind this client's other calls,
    /// for up to 30 s or the request timeout, whichever is longer. With
    /// [`min_hold`](LockOptions::min_hold), it waits longer for the reply. Cancel-safe like
    /// [`acquire`](Lock::acquire).
    ///
    /// A taken lock is an error, as in tokio and std, so `?` never continues without the lock. To
    /// skip your work if the lock is taken, but still notice an outage, check the error's kind:
    ///
    /// ```
    /// # use fencelock::ErrorKind;
    /// # async fn send_report() {}
    /// # async fn run(lock: &fencelock::Lock) -> fencelock::Result<()> {
    /// match lock.try_acquire().await {
    ///     Ok(lease) => {
    ///         send_report().await;
    ///         lease.release().await?;
    ///     }
    ///     Err(error) if error.kind() == ErrorKind::Timeout => println!("the lock is taken"),
    ///     Err(error) => return Err(error), // such as `Unavailable` in an outage
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - `Timeout` if the lock isn't free. To save a request, this error doesn't name the holder,
    ///   and of several names it always shows the first.
    /// - `Unavailable` if the request got no reply, or couldn't be sent in time.
    /// - The other errors of [`acquire`](Lock::acquire).
    pub async fn try_acquire(&self) -> Result<Lease> {
        let lease = self.acquire_in_mode(AcquireMode::Try, None, pending()).await?;
        lease.ok_or_else(|| Error::timeout(&self.spec.names[0], Duration::ZERO))
    }

    /// Waits for the lock, runs `work` and releases the lock.
    ///
    /// If the lease is lost, `work` is dropped at its next `await`.
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # async fn run(client: &fencelock::Client) -> fencelock::Result<()> {
    /// let lock = client.lock("orders/42")?;
    /// let work = async |lease: Arc<fencelock::Lease>| {
    ///     println!("token {}", lease.token());
    ///     Ok::<_, fencelock::Error>(())
    /// };
    /// lock.with(work).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// To override the lock's timeout, write `lock.acquire_timeout(timeout).await?.with(…)`.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, or an error of [`acquire`](Lock::acquire).
    ///
    /// Returns `Lost` if the lease was lost, even if `work` succeeded.
    pub async fn with<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(Arc<Lease>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire().await?.with(work).await
    }

    /// Waits for the lock, runs `work` in a fenced database transaction, commits and releases the
    /// lock.
    ///
    /// If the lease is lost before the commit, your database makes the next holder wait, so `work`
    /// isn't interrupted and never runs twice. The database needs [the fence's
    /// table](crate::fence::Dialect::create_table).
    ///
    /// ```
    /// # use fencelock::{Adapter, Client};
    /// # type AnyError = Box<dyn std::error::Error + Send + Sync>;
    /// # async fn sell_one_unit<T>(_: &mut T) -> Result<(), AnyError> { Ok(()) }
    /// # async fn run(client: &Client, database: impl Adapter) -> Result<(), AnyError> {
    /// let lock = client.lock("product/123")?;
    /// lock.transaction(database, async |transaction, _| sell_one_unit(transaction).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Only the transaction that is passed to `work` is fenced. Don't nest calls, because each call
    /// has a transaction of its own. For several names, use [`lock_all`](crate::Client::lock_all).
    ///
    /// The call waits for the release, so the lock is free when it returns. After the commit, a
    /// failed release or a lost lease is only logged.
    ///
    /// # Cancelling
    ///
    /// If you drop the future or `work` panics, fencelock drops the transaction, which rolls back.
    /// It then releases the lock in the background. If the commit has already been sent, it may
    /// still succeed.
    ///
    /// # Errors
    ///
    /// - The error of `work`, after a rollback.
    /// - The error of your driver. Even if the commit fails, it may have taken effect.
    /// - `Timeout` if the lock, a connection or the fence's row isn't free within the lock's
    ///   [`timeout`](LockOptions::timeout).
    /// - `Unfenced` if the database is read-only, or `work` has ended the transaction itself.
    ///   Earlier writes may have been committed, so don't retry blindly.
    /// - `InvalidArgument` if the lock isn't exclusive, or the adapter doesn't begin a transaction.
    /// - `Unsupported` if the table is missing.
    /// - `Conflict` if the table has higher tokens than the lock's backend.
    /// - The errors of [`acquire`](Lock::acquire).
    pub async fn transaction<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        adapter: A,
        work: impl AsyncFnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transaction_with(adapter, TransactionOptions::new(), work).await
    }

    /// Runs `work` like [`transaction`](Lock::transaction), with the given options.
    pub async fn transaction_with<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        mut adapter: A,
        options: TransactionOptions,
        work: impl AsyncFnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        let (lease, mut fenced) = Fenced::enter_lock::<E>(self, &mut adapter, options).await?;
        let result = work(&mut fenced.transaction, &lease).await;
        let result = fenced.finish(result).await;
        adapter::release(&lease).await;
        result
    }

    pub(crate) fn engine(&self) -> Result<&'static Engine> {
        self.handle.inner()?.engine()
    }

    async fn acquire_in_mode(
        &self,
        mode: AcquireMode,
        timeout: Option<Duration>,
        cancelled: impl Future<Output = ()> + Send,
    ) -> Result<Option<Lease>> {
        let client = self.handle.inner()?;
        let acquire = self.spec.acquire(client, self.trace.as_ref(), mode, timeout, cancelled);
        Ok(client.call(acquire).await?.map(Lease::new))
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("names", &self.spec.names).finish_non_exhaustive()
    }
}
