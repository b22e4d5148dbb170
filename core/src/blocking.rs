//! A blocking API for code without an async runtime.
//!
//! Don't call these functions from async code, because they block the thread.
//!
//! ```
//! use fencelock::blocking::Client;
//!
//! let client = Client::connect("memory:")?;
//! let lease = client.lock("orders/42")?.acquire()?;
//! println!("token {}", lease.token());
//! lease.release()?;
//! # Ok::<(), fencelock::Error>(())
//! ```

use std::time::Duration;

use crate::fence::adapter::{self, Fenced};
use crate::fence::{DatabaseError, Dialect, Statement};
use crate::runtime::clock;
use crate::runtime::engine::Engine;
use crate::{
    ClientOptions, Error, ErrorKind, Guarantee, LeaseEnd, LockInfo, LockOptions, Result, Stats,
    Token, TransactionOptions,
};

/// The blocking form of [`crate::Client`]. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Client(crate::Client);

impl Client {
    /// As [`crate::Client::connect`].
    pub fn connect(url: &str) -> Result<Self> {
        Self::connect_with(url, ClientOptions::new())
    }

    /// As [`crate::Client::connect_with`].
    pub fn connect_with(url: &str, options: ClientOptions) -> Result<Self> {
        match crate::Client::new_if_lazy(Some(url), &options)? {
            Some(client) => Ok(Client(client)),
            None => {
                Engine::current()?.block_on(crate::Client::connect_with(url, options)).map(Client)
            }
        }
    }

    /// As [`crate::Client::from_env`].
    pub fn from_env() -> Result<Self> {
        Self::from_env_with(ClientOptions::new())
    }

    /// As [`crate::Client::from_env_with`].
    pub fn from_env_with(options: ClientOptions) -> Result<Self> {
        Self::connect_with(&crate::Client::url_from_env()?, options)
    }

    /// As [`crate::Client::lock`].
    pub fn lock(&self, name: &str) -> Result<Lock> {
        self.lock_with(name, LockOptions::new())
    }

    /// As [`crate::Client::lock_with`].
    pub fn lock_with(&self, name: &str, options: LockOptions) -> Result<Lock> {
        self.0.lock_with(name, options).map(Lock)
    }

    /// As [`crate::Client::lock_all`].
    pub fn lock_all(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Lock> {
        self.lock_all_with(names, LockOptions::new())
    }

    /// As [`crate::Client::lock_all_with`].
    pub fn lock_all_with(
        &self,
        names: impl IntoIterator<Item = impl AsRef<str>>,
        options: LockOptions,
    ) -> Result<Lock> {
        self.0.lock_all_with(names, options).map(Lock)
    }

    /// As [`crate::Client::resume`].
    pub fn resume(&self, detached: &str) -> Result<Lease> {
        self.0.engine()?.block_on(self.0.resume(detached)).map(Lease)
    }

    /// As [`crate::Client::inspect`].
    pub fn inspect(&self, name: &str) -> Result<LockInfo> {
        self.0.engine()?.block_on(self.0.inspect(name))
    }

    /// As [`crate::Client::list`].
    pub fn list(&self) -> Result<Vec<LockInfo>> {
        self.0.engine()?.block_on(self.0.list())
    }

    /// As [`crate::Client::guarantees`].
    pub fn guarantees(&self) -> Result<Vec<Guarantee>> {
        self.0.engine()?.block_on(self.0.guarantees())
    }

    /// As [`crate::Client::stats`].
    pub fn stats(&self) -> Vec<Stats> {
        self.0.stats()
    }

    /// As [`crate::Client::force_release`].
    pub fn force_release(&self, name: &str) -> Result<bool> {
        self.0.engine()?.block_on(self.0.force_release(name))
    }

    /// As [`crate::Client::force_release_lease`].
    pub fn force_release_lease(&self, name: &str, token: impl Into<u64>) -> Result<bool> {
        self.0.engine()?.block_on(self.0.force_release_lease(name, token.into()))
    }

    /// As [`crate::Client::is_closed`].
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// As [`crate::Client::close`].
    pub fn close(&self) {
        if !self.0.close_if_unused()
            && let Ok(engine) = self.0.engine()
        {
            engine.block_on(self.0.close());
        }
    }

    /// As [`crate::Client::force_close`].
    pub fn force_close(&self) {
        if !self.0.close_if_unused()
            && let Ok(engine) = self.0.engine()
        {
            engine.block_on(self.0.force_close());
        }
    }
}

/// The blocking form of [`crate::Lock`]. It is cheap to clone.
#[derive(Clone, Debug)]
#[must_use = "creating a lock doesn't acquire it"]
pub struct Lock(crate::Lock);

impl Lock {
    /// As [`crate::Lock::name`].
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// As [`crate::Lock::names`].
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.names()
    }

    /// As [`crate::Lock::timeout`].
    pub fn timeout(&self) -> Option<Duration> {
        self.0.timeout()
    }

    /// As [`crate::Lock::in_trace`].
    pub fn in_trace(&self, traceparent: &str) -> Self {
        Lock(self.0.in_trace(traceparent))
    }

    /// As [`crate::Lock::acquire`].
    pub fn acquire(&self) -> Result<Lease> {
        self.0.engine()?.block_on(self.0.acquire()).map(Lease)
    }

    /// As [`crate::Lock::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Lease> {
        self.0.engine()?.block_on(self.0.acquire_timeout(timeout)).map(Lease)
    }

    /// As [`crate::Lock::try_acquire`].
    pub fn try_acquire(&self) -> Result<Lease> {
        self.0.engine()?.block_on(self.0.try_acquire()).map(Lease)
    }

    /// Waits for the lock, runs `work` and releases the lock.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, or an error of [`acquire`](Lock::acquire).
    ///
    /// Returns `Lost` if the lease was lost, even if `work` had succeeded.
    pub fn with<T, E: From<Error>>(
        &self,
        work: impl FnOnce(&Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire()?.with(work)
    }

    /// As [`crate::Lock::transaction`].
    pub fn transaction<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        adapter: A,
        work: impl FnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transaction_with(adapter, TransactionOptions::new(), work)
    }

    /// As [`crate::Lock::transaction_with`].
    pub fn transaction_with<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        adapter: A,
        options: TransactionOptions,
        work: impl FnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        let (engine, mut adapter) = (self.0.engine()?, AsAsync(adapter));
        let entry = Fenced::enter_lock::<E>(&self.0, &mut adapter, options);
        let (lease, mut fenced) = engine.block_on(entry).map(|(lease, it)| (Lease(lease), it))?;
        let result = work(&mut fenced.transaction, &lease);
        let result = engine.block_on(fenced.finish(result));
        engine.block_on(adapter::release(&lease.0));
        result
    }
}

/// The blocking form of [`crate::Lease`]. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping a lease releases the lock"]
pub struct Lease(crate::Lease);

impl Lease {
    /// As [`crate::Lease::token`].
    pub fn token(&self) -> Token {
        self.0.token()
    }

    /// As [`crate::Lease::tokens`].
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = (&str, Token)> {
        self.0.tokens()
    }

    /// As [`crate::Lease::name`].
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// As [`crate::Lease::owner`].
    pub fn owner(&self) -> String {
        self.0.owner()
    }

    /// As [`crate::Lease::waited_for`].
    pub fn waited_for(&self) -> Option<&str> {
        self.0.waited_for()
    }

    /// As [`crate::Lease::is_held`].
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// As [`crate::Lease::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// As [`crate::Lease::remaining`].
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// As [`crate::Lease::check`].
    pub fn check(&self) -> Result<()> {
        self.0.check()
    }

    /// Waits up to `timeout` for the lease to be lost, and returns whether it was.
    ///
    /// Returns false at once if the lease was released.
    pub fn wait_lost(&self, timeout: Duration) -> bool {
        if let Ok(engine) = self.0.engine() {
            let ended = async { clock::timeout(timeout, self.0.ended()).await };
            let _ = engine.block_on(ended);
        }
        self.0.is_lost()
    }

    /// As [`crate::Lease::ended`], but it fails with `Forked` in a forked child.
    pub fn ended(&self) -> Result<LeaseEnd> {
        self.watch().ended()
    }

    /// As [`crate::Lease::watch`].
    pub fn watch(&self) -> LeaseWatcher {
        LeaseWatcher(self.0.watch())
    }

    /// As [`crate::Lease::renew`].
    pub fn renew(&self) -> Result<()> {
        self.0.engine()?.block_on(self.0.renew())
    }

    /// As [`crate::Lease::renew_for`].
    pub fn renew_for(&self, ttl: Duration) -> Result<()> {
        self.0.engine()?.block_on(self.0.renew_for(ttl))
    }

    /// As [`crate::Lease::detach`].
    pub fn detach(&self) -> Result<String> {
        self.0.engine()?.block_on(self.0.detach())
    }

    /// Runs `work` under this lease and releases it; see [`Lock::with`].
    pub fn with<T, E: From<Error>>(
        self,
        work: impl FnOnce(&Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        let result = work(&self);
        match self.0.engine().and_then(|it| it.block_on(self.0.end_block())) {
            Err(loss) if loss.kind() == ErrorKind::Lost => result.and(Err(loss.into())),
            _ => result,
        }
    }

    /// As [`crate::Lease::transaction`].
    pub fn transaction<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        adapter: A,
        work: impl FnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transaction_with(adapter, TransactionOptions::new(), work)
    }

    /// As [`crate::Lease::transaction_with`].
    pub fn transaction_with<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        adapter: A,
        options: TransactionOptions,
        work: impl FnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        let (engine, mut adapter) = (self.0.engine()?, AsAsync(adapter));
        let entry = Fenced::enter_lease::<E>(&self.0, &mut adapter, options);
        let mut fenced = engine.block_on(entry)?;
        let result = work(&mut fenced.transaction, self);
        engine.block_on(fenced.finish(result))
    }

    /// As [`crate::Lease::release`].
    pub fn release(&self) -> Result<()> {
        self.0.engine()?.block_on(self.0.release())
    }
}

/// The blocking form of [`crate::LeaseWatcher`].
#[derive(Clone, Debug)]
pub struct LeaseWatcher(crate::LeaseWatcher);

impl LeaseWatcher {
    /// As [`crate::LeaseWatcher::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// As [`Lease::ended`].
    pub fn ended(&self) -> Result<LeaseEnd> {
        self.0.check_process()?;
        Ok(Engine::current()?.block_on(self.0.ended()))
    }
}

/// The blocking form of [`crate::Adapter`], which connects [`Lock::transaction`] to your driver.
pub trait Adapter {
    /// An open transaction, which is passed to your closure. **Dropping it must roll it back.**
    type Transaction;

    /// The error of your driver.
    type Error: std::error::Error + Send + Sync + 'static;

    /// As [`crate::Adapter::dialect`].
    fn dialect(&self) -> Dialect;

    /// Begins a transaction on a dedicated connection, without running a query.
    ///
    /// Pass `timeout` to your pool, because fencelock can't interrupt this call. `None` means no
    /// limit. An error after the timeout is reported as `Timeout`.
    fn begin(&mut self, timeout: Option<Duration>) -> Result<Self::Transaction, Self::Error>;

    /// As [`crate::Adapter::execute`].
    fn execute(
        transaction: &mut Self::Transaction,
        statement: &Statement,
    ) -> Result<Option<String>, Self::Error>;

    /// As [`crate::Adapter::commit`].
    fn commit(transaction: Self::Transaction) -> Result<(), Self::Error>;

    /// As [`crate::Adapter::rollback`].
    fn rollback(transaction: Self::Transaction) -> Result<(), Self::Error>;

    /// As [`crate::Adapter::describe`].
    fn describe(error: &Self::Error) -> DatabaseError;
}

/// A blocking adapter as an async one, whose futures block the thread that polls them.
struct AsAsync<A>(A);

impl<A: Adapter> crate::Adapter for AsAsync<A> {
    type Transaction = A::Transaction;
    type Error = A::Error;

    fn dialect(&self) -> Dialect {
        self.0.dialect()
    }

    async fn begin(&mut self, timeout: Option<Duration>) -> Result<A::Transaction, A::Error> {
        self.0.begin(timeout)
    }

    async fn execute(
        transaction: &mut A::Transaction,
        statement: &Statement,
    ) -> Result<Option<String>, A::Error> {
        A::execute(transaction, statement)
    }

    async fn commit(transaction: A::Transaction) -> Result<(), A::Error> {
        A::commit(transaction)
    }

    async fn rollback(transaction: A::Transaction) -> Result<(), A::Error> {
        A::rollback(transaction)
    }

    fn describe(error: &A::Error) -> DatabaseError {
        A::describe(error)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// Returns the documented public methods in a source file, as `Type::method`.
    fn public_methods(source: &str) -> BTreeSet<String> {
        let mut methods = BTreeSet::new();
        let (mut type_name, mut is_hidden) = ("", false);
        for line in source.lines() {
            if let Some(name) = line.strip_prefix("impl ") {
                type_name = name.trim_end_matches(" {");
            } else if line == "    #[doc(hidden)]" {
                is_hidden = true;
            } else if let Some(declaration) = line.strip_prefix("    pub ")
                && let Some((_, signature)) = declaration.split_once("fn ")
                && !std::mem::take(&mut is_hidden)
            {
                let name = signature.split(['(', '<']).next().unwrap();
                methods.insert(format!("{type_name}::{name}"));
            }
        }
        methods
    }

    #[test]
    fn the_blocking_api_has_the_methods_of_the_async_api() {
        let sources =
            [include_str!("client.rs"), include_str!("lock.rs"), include_str!("lease.rs")];
        let mut expected = public_methods(&sources.concat());
        // `lost` never returns after a release, so its blocking form takes a timeout.
        assert!(expected.remove("Lease::lost"));
        expected.insert("Lease::wait_lost".to_owned());
        let blocking = public_methods(include_str!("blocking.rs"));
        let differences: Vec<_> = expected.symmetric_difference(&blocking).collect();
        assert!(differences.is_empty(), "only one of the two APIs has {differences:?}");
    }

    #[cfg(feature = "memory")]
    #[test]
    fn a_watcher_sees_how_its_lease_ended() {
        let client = super::Client::connect("memory:").unwrap();
        let lock = client.lock("a").unwrap();
        let watcher = lock.acquire().unwrap().watch();
        assert_eq!(watcher.ended().unwrap(), crate::LeaseEnd::Released);
        let lease = lock.acquire().unwrap();
        client.force_release("a").unwrap();
        lease.renew().unwrap_err();
        assert_eq!(lease.ended().unwrap(), crate::LeaseEnd::Lost);
        assert!(lease.watch().is_lost());
    }
}
