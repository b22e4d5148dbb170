//! Runs the actions of a [`Fence`] on a Rust database driver.

use std::error::Error as StdError;
use std::future::{Future, pending};
use std::time::Duration;

use super::{Action, DatabaseError, Dialect, Failure, Fence, Start, Statement};
use crate::error::{Error, Result};
use crate::lease::Lease;
use crate::lock::Lock;
use crate::options::CallTimeout;
use crate::runtime::clock::{self, Instant, with_timeout};
use crate::runtime::engine::Engine;

/// Connects [`Lock::transaction`] to your async database driver.
///
/// The folder `examples/rust/adapters` has tested adapters to copy. For a blocking driver,
/// implement [`blocking::Adapter`](crate::blocking::Adapter).
///
/// Write the methods as `async fn`. If their futures are `Send`, so is the future of `transaction`.
pub trait Adapter {
    /// An open transaction, which is passed to your closure. **Dropping it must roll it back.**
    ///
    /// On MySQL and SQLite, close the connection too, because a call that is cancelled at the fence
    /// leaves fencelock's short lock timeout set on it.
    ///
    /// This type should own its connection, because with a lifetime parameter, Rust can't prove
    /// that your closure's future is `Send`.
    type Transaction;

    /// The error of your driver.
    type Error: StdError + Send + Sync + 'static;

    /// Returns the dialect of the database.
    fn dialect(&self) -> Dialect;

    /// Begins a transaction on a dedicated connection, without running a query.
    ///
    /// fencelock drops the future after `timeout`, so you can ignore that argument. It calls
    /// `begin` again for each retry.
    fn begin(
        &mut self,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Self::Transaction, Self::Error>>;

    /// Runs `statement`, and binds its values as text to its `?` placeholders.
    ///
    /// If the statement returns a row, returns the first column as text.
    fn execute(
        transaction: &mut Self::Transaction,
        statement: &Statement,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>>;

    /// Commits the transaction.
    fn commit(transaction: Self::Transaction) -> impl Future<Output = Result<(), Self::Error>>;

    /// Rolls the transaction back, and returns its connection to the pool.
    fn rollback(transaction: Self::Transaction) -> impl Future<Output = Result<(), Self::Error>>;

    /// Extracts the SQLSTATE, the vendor error code and the database's message from `error`.
    fn describe(error: &Self::Error) -> DatabaseError;
}

/// The options of [`Lock::transaction_with`] and [`Lease::transaction_with`].
#[derive(Clone, Copy, Debug)]
pub struct TransactionOptions {
    timeout: CallTimeout,
    evict_stale: bool,
}

impl Default for TransactionOptions {
    fn default() -> Self {
        TransactionOptions { timeout: CallTimeout::NotGiven, evict_stale: false }
    }
}

impl TransactionOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the total wait for the lock, for a connection and for an earlier holder's
    /// transaction, but not your own work. The range is 0 to 10 years, and `None` waits forever.
    ///
    /// On a lock, the default is the lock's [`timeout`](crate::LockOptions::timeout). On a lease,
    /// there is no timeout by default.
    #[must_use]
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into().map_or(CallTimeout::Forever, CallTimeout::After);
        self
    }

    /// Terminates the database session of an earlier holder whose transaction is still open.
    /// Default `false`.
    ///
    /// fencelock first waits about a second for that transaction, which then rolls back. The option
    /// has no effect on SQLite and MongoDB.
    #[must_use]
    pub fn evict_stale(mut self, evict_stale: bool) -> Self {
        self.evict_stale = evict_stale;
        self
    }
}

/// An open transaction whose fence is written. Dropping it rolls it back.
pub(crate) struct Fenced<A: Adapter> {
    fence: Fence,
    pub(crate) transaction: A::Transaction,
}

/// The reason why a transaction can't continue.
enum Stop<D> {
    Retry { delay: Duration, release: bool },
    Fence(Error),
    Driver(D),
}

impl<D> Stop<D> {
    fn into_error<E: From<Error> + From<D>>(self) -> E {
        match self {
            Stop::Fence(error) => error.into(),
            Stop::Driver(error) => error.into(),
            Stop::Retry { .. } => unreachable!("only the entry of a transaction is retried"),
        }
    }
}

impl<A: Adapter> Fenced<A> {
    /// Acquires `lock`, and begins a fenced transaction. After an error, the lock is free.
    pub(crate) async fn enter_lock<E: From<Error> + From<A::Error>>(
        lock: &Lock,
        adapter: &mut A,
        options: TransactionOptions,
    ) -> Result<(Lease, Self), E> {
        let mut fence = Fence::for_lock(lock, options.timeout, options.evict_stale)?;
        let engine = lock.engine()?;
        let mut kept = None;
        loop {
            let timeout = fence.time_left().map_or(CallTimeout::Forever, CallTimeout::After);
            let lease = match kept.take() {
                Some(lease) => lease,
                None => lock.acquire_unless(timeout, pending()).await?,
            };
            let stop = match try_enter(&mut fence, &lease, adapter, engine).await {
                Ok(transaction) => return Ok((lease, Fenced { fence, transaction })),
                Err(stop) => stop,
            };
            if let Stop::Retry { release: false, .. } = stop {
                kept = Some(lease);
            } else {
                // The fence doesn't see every failure of `begin`.
                lease.skip_min_hold();
                release(&lease).await;
            }
            match stop {
                Stop::Retry { delay, .. } => sleep(engine, delay).await,
                stop => return Err(stop.into_error()),
            }
        }
    }

    /// Begins a fenced transaction under `lease`.
    pub(crate) async fn enter_lease<E: From<Error> + From<A::Error>>(
        lease: &Lease,
        adapter: &mut A,
        options: TransactionOptions,
    ) -> Result<Self, E> {
        let mut fence = Fence::for_lease(lease, options.timeout, options.evict_stale)?;
        let engine = lease.engine()?;
        loop {
            match try_enter(&mut fence, lease, adapter, engine).await {
                Ok(transaction) => return Ok(Fenced { fence, transaction }),
                Err(Stop::Retry { delay, .. }) => sleep(engine, delay).await,
                Err(stop) => return Err(stop.into_error()),
            }
        }
    }

    /// Commits if the work has succeeded in the fenced transaction. Otherwise rolls back.
    pub(crate) async fn finish<T, E: From<Error> + From<A::Error>>(
        self,
        result: Result<T, E>,
    ) -> Result<T, E> {
        let Fenced { mut fence, mut transaction } = self;
        if result.is_err() {
            roll_back::<A>(transaction).await;
            return result;
        }
        // After a raw COMMIT, Rust's drivers are in autocommit. So the connection's state can't
        // show that the work has done nothing since.
        let action = fence.verify(false);
        if let Err(stop) = perform::<A>(&mut fence, &mut transaction, action).await {
            roll_back::<A>(transaction).await;
            return Err(stop.into_error());
        }
        A::commit(transaction).await?;
        result
    }
}

/// Releases the lease of a transaction that has ended.
///
/// An error is only logged, because the caller might otherwise retry a committed transaction.
pub(crate) async fn release(lease: &Lease) {
    if let Err(error) = lease.release_after_block().await {
        tracing::warn!(%error, "the release after a transaction failed");
    }
}

/// Begins a transaction and writes its fence. After an error, no transaction is open.
async fn try_enter<A: Adapter>(
    fence: &mut Fence,
    lease: &Lease,
    adapter: &mut A,
    engine: &Engine,
) -> Result<A::Transaction, Stop<A::Error>> {
    let dialect = adapter.dialect();
    let timeout = fence.pool_timeout();
    let deadline = timeout.map_or(Instant::NEVER, |timeout| Instant::now().plus(timeout));
    let begun = tokio::select! {
        biased;
        begun = adapter.begin(timeout) => begun,
        () = expire(engine, timeout) => return Err(Stop::Fence(fence.error(Failure::PoolTimeout))),
    };
    let mut transaction = match begun {
        Ok(transaction) => transaction,
        Err(error) if Instant::now() >= deadline => {
            return Err(Stop::Fence(fence.error(Failure::PoolTimeout).with_source(error)));
        }
        Err(error) => return Err(stop(fence.failed(&A::describe(&error)), Some(error))),
    };
    // The adapter is the user's code, so the fence checks that the transaction is real and new.
    let action = fence.write(lease, dialect, Start::Unverified);
    match perform::<A>(fence, &mut transaction, action).await {
        Ok(()) => Ok(transaction),
        Err(stop) => {
            roll_back::<A>(transaction).await;
            Err(stop)
        }
    }
}

/// Executes the statements of one procedure of the fence, beginning with `action`.
async fn perform<A: Adapter>(
    fence: &mut Fence,
    transaction: &mut A::Transaction,
    mut action: Result<Action>,
) -> Result<(), Stop<A::Error>> {
    let mut last_error = None;
    loop {
        action = match action {
            Ok(Action::Done) => return Ok(()),
            Ok(Action::Execute(statement)) => match A::execute(transaction, &statement).await {
                Ok(value) => fence.executed(value.as_deref()),
                Err(error) => fence.failed(&A::describe(last_error.insert(error))),
            },
            action => return Err(stop(action, last_error)),
        };
    }
}

/// Converts an action that ends a transaction. `cause` is the driver's last error.
fn stop<D: StdError + Send + Sync + 'static>(action: Result<Action>, cause: Option<D>) -> Stop<D> {
    match (action, cause) {
        (Ok(Action::Retry { delay, release }), _) => Stop::Retry { delay, release },
        (Ok(_), cause) => Stop::Driver(cause.expect("the fence only rethrows after an error")),
        (Err(error), Some(cause)) => Stop::Fence(error.with_source(cause)),
        (Err(error), None) => Stop::Fence(error),
    }
}

/// Rolls back. An error is only logged, so that it doesn't hide the reason for the rollback.
async fn roll_back<A: Adapter>(transaction: A::Transaction) {
    if let Err(error) = A::rollback(transaction).await {
        tracing::warn!(%error, "the rollback of a transaction failed");
    }
}

/// Sleeps on the engine's timer, because the caller's runtime may have none.
async fn sleep(engine: &Engine, delay: Duration) {
    engine.call(async { clock::sleep(delay).await }).await;
}

/// Completes after `timeout`. If the process was stalled, it leaves time to read a reply first.
async fn expire(engine: &Engine, timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => engine.call(with_timeout(timeout, pending::<()>())).await,
        None => pending().await,
    };
}
