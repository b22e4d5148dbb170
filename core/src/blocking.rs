//! The same lock for code without an async runtime.
//!
//! Don't call these functions from async code: they block the thread.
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

use crate::runtime::engine::Engine;
use crate::{
    ClientOptions, Deadlock, Error, Guarantee, LockInfo, LockOptions, Result, Stats, Token,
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
        Engine::current()?.block_on(crate::Client::connect_with(url, options)).map(Client)
    }

    /// As [`crate::Client::from_env`].
    pub fn from_env() -> Result<Self> {
        Engine::current()?.block_on(crate::Client::from_env()).map(Client)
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

    /// As [`crate::Client::inspect`].
    pub fn inspect(&self, name: &str) -> Result<LockInfo> {
        self.0.engine()?.block_on(self.0.inspect(name))
    }

    /// As [`crate::Client::list`].
    pub fn list(&self) -> Result<Vec<LockInfo>> {
        self.0.engine()?.block_on(self.0.list())
    }

    /// As [`crate::Client::deadlocks`].
    pub fn deadlocks(&self) -> Result<Vec<Deadlock>> {
        self.0.engine()?.block_on(self.0.deadlocks())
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

    /// As [`crate::Client::close`].
    pub fn close(&self) {
        if let Ok(engine) = self.0.engine() {
            engine.block_on(self.0.close());
        }
    }
}

/// The blocking form of [`crate::Lock`]. It is cheap to clone.
#[derive(Clone, Debug)]
#[must_use = "a lock holds nothing before it is acquired"]
pub struct Lock(crate::Lock);

impl Lock {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// As [`crate::Lock::acquire`].
    pub fn acquire(&self) -> Result<Lease> {
        self.acquire_within(None)
    }

    /// As [`crate::Lock::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Lease> {
        self.acquire_within(Some(timeout))
    }

    /// As [`crate::Lock::acquire_within`].
    pub fn acquire_within(&self, timeout: Option<Duration>) -> Result<Lease> {
        self.0.engine()?.block_on(self.0.acquire_within(timeout)).map(Lease)
    }

    /// As [`crate::Lock::try_acquire`].
    pub fn try_acquire(&self) -> Result<Option<Lease>> {
        Ok(self.0.engine()?.block_on(self.0.try_acquire())?.map(Lease))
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
}

/// The blocking form of [`crate::Lease`]. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "a lease that is dropped is released"]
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

    /// Waits until the lease is lost, but at most this long. Returns true if the lease is lost.
    ///
    /// Returns false at once if the lease was released.
    pub fn wait_lost(&self, timeout: Duration) -> bool {
        if let Ok(engine) = self.0.engine() {
            let ended = async { tokio::time::timeout(timeout, self.0.ended()).await };
            let _ = engine.block_on(ended);
        }
        self.0.is_lost()
    }

    /// As [`crate::Lease::renew`].
    pub fn renew(&self) -> Result<()> {
        self.0.engine()?.block_on(self.0.renew())
    }

    /// As [`crate::Lease::renew_for`].
    pub fn renew_for(&self, ttl: Duration) -> Result<()> {
        self.0.engine()?.block_on(self.0.renew_for(ttl))
    }

    /// Runs `work` under this lease and releases it; see [`Lock::with`].
    pub fn with<T, E: From<Error>>(
        self,
        work: impl FnOnce(&Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        let result = work(&self);
        self.0.settle(result, self.release())
    }

    /// As [`crate::Lease::release`].
    pub fn release(&self) -> Result<()> {
        self.0.engine()?.block_on(self.0.release())
    }
}
