//! A held lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::fence::adapter::{Adapter, Fenced, TransactionOptions};
use crate::leases::guard::LeaseGuard;
use crate::leases::held_lease::LeaseEnd;
use crate::leases::lease_set::LeaseSet;
use crate::protocol::timing::RETRY_TIME;
use crate::runtime::clock::Instant;
use crate::runtime::engine::Engine;
use crate::runtime::fork;
use crate::token::Token;

/// A held lock, as returned by `acquire`. You can release it from any thread or task.
///
/// Dropping a lease releases it in the background. Call [`release`](Lease::release) to find out
/// whether you held the lock until the end.
///
/// [`is_held`](Lease::is_held) only compares the local clock with the lease's deadline, without
/// contacting the server.
///
/// A lease can't stop your code between a check and the next write. Pass the [fencing
/// token](Lease::token) along with the write.
#[must_use = "dropping a lease releases the lock"]
pub struct Lease(LeaseGuard);

impl Lease {
    pub(crate) fn new(guard: LeaseGuard) -> Self {
        Lease(guard)
    }

    /// Disables `min_hold` for this lease, so that releasing it starts no cooldown.
    ///
    /// Bindings call this if the code that the lock protects never started.
    #[doc(hidden)]
    pub fn skip_min_hold(&self) {
        if !self.0.client.is_forked() {
            self.0.leases.skip_min_hold();
        }
    }

    /// Disables the warning "lease lost" for this lease. Its renewals continue.
    ///
    /// Bindings call this for a lease that its holder may leave to expire.
    #[doc(hidden)]
    pub fn expect_loss(&self) {
        if !self.0.client.is_forked() {
            self.0.leases.iter().for_each(|held| held.machine().reports_loss = false);
        }
    }

    /// Returns the fencing token, which is greater than every earlier token of this name, with the
    /// rare exceptions of guarantee G3.
    ///
    /// For a lease over several names, it is the token of the first one; see
    /// [`tokens`](Lease::tokens).
    #[allow(clippy::misnamed_getters)] // the field `token` belongs to the whole turn
    pub fn token(&self) -> Token {
        self.0.leases.first().fencing_token
    }

    /// Returns each name of the lock with its fencing token.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = (&str, Token)> {
        self.0.leases.iter().map(|held| (held.waiter.name.as_str(), held.fencing_token))
    }

    /// Returns the fencing token of one name, without reading all the others. For bindings.
    #[doc(hidden)]
    pub fn token_of(&self, name: &str) -> Option<Token> {
        self.0.leases.get(name).map(|held| held.fencing_token)
    }

    /// Returns the name of the lock. For a lock over several names, returns the one that sorts
    /// first.
    pub fn name(&self) -> &str {
        self.0.leases.first().waiter.name.as_str()
    }

    /// Returns the owner id that [`inspect`](crate::Client::inspect) shows, as 32 hexadecimal
    /// digits. All leases of one [turn](crate::LockOptions::fair) have the same id.
    pub fn owner(&self) -> String {
        self.0.leases.first().waiter.owner.to_string()
    }

    pub(crate) fn leases(&self) -> &LeaseSet {
        &self.0.leases
    }

    /// Returns the trace of the holder that this acquire had to wait for.
    ///
    /// Returns `None` if the acquire didn't wait or had no trace of its own; see
    /// [`Lock::in_trace`](crate::Lock::in_trace).
    pub fn waited_for(&self) -> Option<&str> {
        self.0.holder_trace.as_ref()?.get().map(String::as_str)
    }

    /// Returns true if you still hold the lock.
    ///
    /// Each call checks the clock, so the result is correct even right after the process was
    /// paused. It is always false in a forked child.
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Says if the end of a running block will release this lease, which is the default.
    ///
    /// Otherwise, a flush ends the lease for good, and a restored key is only renewed until the
    /// holder has been told of the loss, because `if (held) unlock()` never releases. Each method
    /// that shows a loss tells the holder, except `is_held` and `is_lost`.
    #[doc(hidden)]
    pub fn set_in_block(&self, is_in_block: bool) {
        if !self.0.client.is_forked() {
            self.0.leases.iter().for_each(|held| held.machine().is_in_block = is_in_block);
        }
    }

    /// Returns [`is_held`](Lease::is_held) for the user of a binding, who is then told of a loss.
    #[doc(hidden)]
    pub fn report_held(&self) -> bool {
        self.0.report_held()
    }

    /// Waits until the lease has ended, for a binding whose program can no longer release it. After a
    /// loss, a restored key runs out first, because the work may still be running.
    #[doc(hidden)]
    pub async fn run_out(&self) {
        self.set_in_block(false);
        self.0.run_out().await;
    }

    /// Returns true if the lease was lost. After a successful release, it returns false.
    pub fn is_lost(&self) -> bool {
        !self.0.client.is_forked() && self.0.leases.find_lost().is_some()
    }

    /// Returns how long the lock is guaranteed to stay yours, even if renewals fail.
    ///
    /// Returns zero if you don't hold the lock.
    pub fn remaining(&self) -> Duration {
        if self.report_held() {
            Instant::now().until(self.0.leases.deadline())
        } else {
            Duration::ZERO
        }
    }

    pub(crate) fn engine(&self) -> Result<&'static Engine> {
        self.0.client.engine()
    }

    /// Checks that you still hold the lock, without any I/O. Call it between steps of your work.
    ///
    /// If the server forgets the lock, this check can still pass for a while. Before an
    /// irreversible step, call [`renew`](Self::renew) instead.
    ///
    /// # Errors
    ///
    /// Returns `Lost` if the lease was lost, released or detached, and `Forked` in a forked child.
    pub fn check(&self) -> Result<()> {
        self.0.check()
    }

    /// Waits until the lease is lost. Cancel-safe.
    ///
    /// If the server stops responding, this completes shortly after the lease's deadline. It never
    /// completes if the lease is released.
    pub async fn lost(&self) {
        if self.ended().await == LeaseEnd::Released {
            std::future::pending().await
        }
    }

    /// Waits until the lease is lost, released or detached. Cancel-safe.
    pub async fn ended(&self) -> LeaseEnd {
        self.0.leases.report_end().await
    }

    /// Returns `Forked` if the lease was acquired in a parent process.
    ///
    /// The check does no I/O and takes no mutex, so bindings can safely call it first in a forked
    /// child (guarantee G9).
    #[doc(hidden)]
    pub fn check_process(&self) -> Result<()> {
        self.0.client.check_not_forked()
    }

    /// Returns a watcher that doesn't keep the lease alive. When you drop the lease, the watcher
    /// sees a release.
    pub fn watch(&self) -> LeaseWatcher {
        LeaseWatcher { leases: self.0.leases.clone(), pid: fork::id() }
    }

    /// Extends the lease to a full ttl from now, but never beyond `max_hold`.
    ///
    /// Unlike [`check`](Self::check), this call asks the server, so use it before an irreversible
    /// step. With [`renew(false)`](crate::LockOptions::renew), it also keeps the lease alive.
    ///
    /// Cancel-safe: after a cancelled call, the lease may still be extended.
    ///
    /// # Errors
    ///
    /// Returns `Lost` if the lock is no longer yours.
    ///
    /// In an outage, the call retries until the lease's deadline, for at most 30 s. It then returns
    /// `Unavailable`, or `Lost` if the deadline has passed.
    pub async fn renew(&self) -> Result<()> {
        self.renew_for(self.0.leases.first().waiter.ttl).await
    }

    /// Extends the lease like [`renew`](Lease::renew), but to `ttl` from now. A renewal never
    /// shortens the lease.
    ///
    /// # Errors
    ///
    /// Returns `InvalidArgument` if `ttl` is below 100 ms or above 24 h. The other errors are those
    /// of [`renew`](Lease::renew).
    pub async fn renew_for(&self, ttl: Duration) -> Result<()> {
        self.0.renew_for(ttl).await
    }

    /// Releases the lock and hands it to the next waiter. [`is_held`](Lease::is_held) returns false
    /// as soon as the release starts. Within a [turn](crate::LockOptions::fair), the next caller
    /// enters at once, and this call returns when the server has confirmed that it kept the lock.
    ///
    /// A repeated call does nothing if the release succeeded, and retries it if it failed.
    ///
    /// Cancel-safe: a cancelled release continues in the background.
    ///
    /// # Errors
    ///
    /// Returns `Lost` if the lease was lost before the release. If the loss is already known, the
    /// call returns at once, without I/O.
    ///
    /// Returns `Unavailable` if an outage outlasts the lease, or lasts for 30 s. The release then
    /// continues in the background until the deadline.
    pub async fn release(&self) -> Result<()> {
        self.0.release(RETRY_TIME).await
    }

    /// Releases the lock like [`release`](Lease::release), but only waits for 2 s by default.
    #[doc(hidden)]
    pub async fn release_after_block(&self) -> Result<()> {
        self.0.release(self.0.client.settings.retry_interval()).await
    }

    /// Releases the lock at the end of a block, whose result an outage must not delay or replace.
    /// Returns false if the release hasn't succeeded yet, so that a later call may retry it.
    ///
    /// # Errors
    ///
    /// Only `Lost`. Other errors are logged, because the work has run under the lock.
    #[doc(hidden)]
    pub async fn end_block(&self) -> Result<bool> {
        let Err(error) = self.release_after_block().await else { return Ok(true) };
        match error.kind() {
            ErrorKind::Lost => return Err(error),
            // The lease belongs to the parent process, or a forced close has taken over.
            ErrorKind::Forked | ErrorKind::Closed => {}
            ErrorKind::Unavailable => {
                tracing::warn!("{error}; the release continues in the background");
            }
            _ => tracing::warn!(%error, "cannot release a lock, so others may wait for its ttl"),
        }
        Ok(false)
    }

    /// Returns the warning about a held lease that the program has lost. `block` shows how its
    /// language writes a block.
    #[doc(hidden)]
    pub fn forgotten_warning(&self, block: &str) -> String {
        let (name, token) = (self.name(), self.token());
        format!(
            "lock {name:?} stays held: its lease was dropped, and never released (token {token}). \
             Without max_hold or a fixed ttl, only a forced close or the end of the process frees \
             it. Release each lease, or write `{block}`"
        )
    }

    /// Stops the renewals, and returns a string for [`Client::resume`](crate::Client::resume).
    ///
    /// The call renews the lease once, so the lock stays held for a full ttl. For more time, call
    /// [`renew_for`](Lease::renew_for) first. The string consists of ASCII letters, digits, dots
    /// and underscores, and reveals the lock's name but no address or credentials.
    ///
    /// This object then behaves like a released lease, so releasing it, dropping it or closing its
    /// client no longer frees the lock.
    ///
    /// Cancel-safe: a call that is cancelled or fails doesn't end the lease or its renewals.
    ///
    /// # Errors
    ///
    /// - `Unsupported` unless this is an exclusive lease of one name, on Redis, MongoDB or
    ///   `memory:`. A quorum of Redis servers is unsupported too.
    /// - `InvalidArgument` inside a fenced transaction.
    /// - `Lost` if the lease was lost, released or detached.
    /// - The errors of [`renew`](Lease::renew).
    pub async fn detach(&self) -> Result<String> {
        self.0.detach().await
    }

    /// Runs `work` under this lease and releases it; see [`Lock::with`](crate::Lock::with).
    pub async fn with<T, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(Arc<Lease>) -> Result<T, E>,
    ) -> Result<T, E> {
        let lease = Arc::new(self);
        let result = tokio::select! {
            biased;
            result = work(lease.clone()) => result,
            () = lease.lost() => Err(lease.0.lost_error().into()),
        };
        let ended = lease.end_block().await;
        result.and_then(|value| Ok(ended.map(|_| value)?))
    }

    /// Runs `work` in a fenced database transaction, and commits. You keep the lease, so you can
    /// run several transactions under it.
    ///
    /// If you drop the future, the transaction rolls back, unless the commit has already been sent.
    ///
    /// # Errors
    ///
    /// Returns `Lost` without running `work` if a newer holder has already written the fence. The
    /// other errors are those of [`Lock::transaction`](crate::Lock::transaction).
    pub async fn transaction<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        adapter: A,
        work: impl AsyncFnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transaction_with(adapter, TransactionOptions::new(), work).await
    }

    /// Runs `work` like [`transaction`](Lease::transaction), with the given options.
    pub async fn transaction_with<A: Adapter, T, E: From<Error> + From<A::Error>>(
        &self,
        mut adapter: A,
        options: TransactionOptions,
        work: impl AsyncFnOnce(&mut A::Transaction, &Lease) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut fenced = Fenced::enter_lease::<E>(self, &mut adapter, options).await?;
        let result = work(&mut fenced.transaction, self).await;
        fenced.finish(result).await
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("tokens", &self.tokens().collect::<Vec<_>>())
            .field("held", &self.is_held())
            .finish_non_exhaustive()
    }
}

/// A watcher of a [`Lease`] that doesn't keep the lease alive; see [`Lease::watch`].
#[derive(Clone)]
pub struct LeaseWatcher {
    leases: LeaseSet,
    pid: u32,
}

impl LeaseWatcher {
    /// As [`Lease::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.pid == fork::id() && self.leases.find_lost().is_some()
    }

    /// Returns [`is_lost`](Self::is_lost) for the user of a binding, who is then told of a loss.
    #[doc(hidden)]
    pub fn report_lost(&self) -> bool {
        self.pid == fork::id() && self.leases.report_loss().is_some()
    }

    /// As [`Lease::check_process`].
    #[doc(hidden)]
    pub fn check_process(&self) -> Result<()> {
        if self.pid == fork::id() { Ok(()) } else { Err(Error::forked()) }
    }

    /// As [`Lease::ended`]. Cancel-safe.
    pub async fn ended(&self) -> LeaseEnd {
        self.leases.report_end().await
    }

    /// Waits until the lease ends, and fails with the error of [`Lease::check`] if it was lost.
    /// Cancel-safe.
    #[doc(hidden)]
    pub async fn outcome(self) -> Result<()> {
        match self.ended().await {
            LeaseEnd::Lost => self.leases.lost_error().map_or(Ok(()), Err),
            LeaseEnd::Released => Ok(()),
        }
    }
}

impl fmt::Debug for LeaseWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseWatcher")
            .field("name", &self.leases.first().waiter.name)
            .finish_non_exhaustive()
    }
}
