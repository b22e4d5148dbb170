//! A held lock.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;

use crate::diagnostics::stats::Loss;
use crate::error::{Error, ErrorKind, Result};
use crate::leases::held_lease::{HeldLease, LeaseEnd, State};
use crate::leases::parts::Parts;
use crate::leases::release::{WITHDRAWAL, release, release_in_background};
use crate::leases::{Shared, SharedRef};
use crate::options::LockOptions;
use crate::protocol::messages::{ReleaseReply, RenewReply};
use crate::protocol::sql::check_transaction;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::engine::Engine;
use crate::runtime::fork;
use crate::token::Token;

/// A held lock: the value that `acquire` returns. You can release it from any thread or task.
///
/// Dropping a lease releases it in the background. [`release`](Lease::release) also reports if the
/// lock stayed yours to the end.
///
/// [`is_held`](Lease::is_held) reads the clock and asks no server. From the deadline on, it returns
/// false.
///
/// A lease can't stop your code between a check and the next write. Pass the [fencing
/// token](Lease::token) along with the write.
#[must_use = "a lease that is dropped is released"]
pub struct Lease {
    parts: Parts,
    shared: SharedRef,
    held_in: Option<Arc<OnceLock<String>>>,
}

impl Lease {
    pub(crate) fn new(
        held: Arc<HeldLease>,
        shared: Arc<Shared>,
        held_in: Option<Arc<OnceLock<String>>>,
    ) -> Self {
        Lease { parts: Parts::new(held), shared: SharedRef::new(shared), held_in }
    }

    /// Returns the instant at which the holder got the lease.
    pub(crate) fn since(&self) -> Instant {
        self.parts.first().since()
    }

    /// Adds the leases of `other` to this one.
    pub(crate) fn join(&mut self, mut other: Lease) {
        self.parts.append(&mut other.parts);
    }

    /// Begins the lease of a holder that has all names. The times in the options count from now.
    pub(crate) fn begin(&mut self, options: &LockOptions) {
        let now = Instant::now();
        self.parts.replace(|held| {
            let begun = Arc::new(held.with_options(options, now));
            self.shared.add_lease(&begun, true);
            begun
        });
        self.parts.lose_together(&self.shared);
    }

    /// Lets a release free the names at once, despite `min_hold`.
    ///
    /// For bindings, if the work of the holder never began.
    #[doc(hidden)]
    pub fn skip_min_hold(&self) {
        self.parts.iter().for_each(|held| held.skip_min_hold());
    }

    /// Returns the fencing token. It is greater than every earlier token of this name.
    ///
    /// For a lease over several names, it is the token of the first one; see
    /// [`tokens`](Lease::tokens).
    pub fn token(&self) -> Token {
        self.parts.first().token
    }

    /// Returns each name of the lock with its fencing token.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = (&str, Token)> {
        self.parts.iter().map(|held| (held.waiter.name.as_str(), held.token))
    }

    /// Returns the name of the lock. If there are several names, it is the first in byte order.
    pub fn name(&self) -> &str {
        self.parts.first().waiter.name.as_str()
    }

    /// Returns the owner id, 32 hexadecimal digits. [`inspect`](crate::Client::inspect) shows the
    /// same id.
    pub fn owner(&self) -> String {
        self.parts.first().waiter.owner.to_string()
    }

    /// Checks that a transaction can run under this lease; see [`fence`](crate::fence). For
    /// bindings.
    #[doc(hidden)]
    pub fn check_transaction(&self) -> Result<()> {
        let names: Vec<_> = self.parts.iter().map(|held| held.waiter.name.clone()).collect();
        check_transaction(&names, self.parts.first().waiter.limit)
    }

    /// Returns the trace that held the lock when the wait for this lease began.
    ///
    /// Only a lock in a trace that had to wait has one; see
    /// [`Lock::in_trace`](crate::Lock::in_trace).
    pub fn waited_for(&self) -> Option<&str> {
        self.held_in.as_ref()?.get().map(String::as_str)
    }

    /// Returns true if the lock is yours now.
    ///
    /// The answer is exact, even right after a pause of the whole process. It is false in a forked
    /// child.
    pub fn is_held(&self) -> bool {
        !self.shared.is_forked() && self.parts.is_held()
    }

    /// Returns true if the lease was lost. After a successful release, it returns false.
    pub fn is_lost(&self) -> bool {
        !self.shared.is_forked() && self.parts.lost().is_some()
    }

    /// Returns how long the lock is guaranteed to stay yours, even if renewals fail.
    ///
    /// Returns zero if you don't hold the lock.
    pub fn remaining(&self) -> Duration {
        if self.is_held() { Instant::now().until(self.parts.deadline()) } else { Duration::ZERO }
    }

    pub(crate) fn engine(&self) -> Result<&'static Engine> {
        self.shared.engine()
    }

    /// Checks that you still hold the lock, for use between two steps of your work. No I/O.
    ///
    /// # Errors
    ///
    /// `Lost` if the lease was lost or released, `Forked` in a forked child.
    pub fn check(&self) -> Result<()> {
        self.shared.check_fork()?;
        match self.parts.state() {
            State::Held => Ok(()),
            State::Lost => Err(self.lost_error()),
            State::Releasing | State::Released => {
                Err(self.error(ErrorKind::Lost, "the lease was released"))
            }
        }
    }

    /// Waits until the lease is lost. Cancel-safe.
    ///
    /// Returns right after the deadline at the latest, even if the server is silent. Never returns
    /// once the lease was released.
    pub async fn lost(&self) {
        if self.ended().await == LeaseEnd::Released {
            std::future::pending().await
        }
    }

    /// Waits until the lease ends, lost or released. Cancel-safe.
    pub async fn ended(&self) -> LeaseEnd {
        self.parts.ended().await
    }

    /// Fails in a process that was forked from the lease's process.
    ///
    /// The check costs no I/O and takes no lock. So a binding makes it before it starts anything in
    /// the child (G9).
    #[doc(hidden)]
    pub fn check_process(&self) -> Result<()> {
        self.shared.check_fork()
    }

    /// Returns a watcher that doesn't keep the lease alive. When you drop the lease, the watcher
    /// sees a release.
    pub fn watch(&self) -> LeaseWatcher {
        LeaseWatcher { parts: self.parts.clone(), pid: fork::id() }
    }

    /// Extends the lease to a full ttl from now, but never beyond `max_hold`.
    ///
    /// You need this call only with [`renew(false)`](crate::LockOptions::renew).
    ///
    /// Cancel-safe: after a cancelled call, the lease may still be extended.
    ///
    /// # Errors
    ///
    /// `Lost` if the lock is no longer yours.
    ///
    /// `Unavailable` if the backend doesn't answer within the request timeout, or a third of a
    /// short ttl. The lease then lasts until its deadline.
    pub async fn renew(&self) -> Result<()> {
        self.renew_for(self.parts.first().waiter.ttl).await
    }

    /// Extends the lease like [`renew`](Lease::renew), but for this ttl. It never shortens the
    /// lease.
    ///
    /// # Errors
    ///
    /// `InvalidArgument` if `ttl` isn't 100 ms to 24 h, and the errors of [`renew`](Lease::renew).
    pub async fn renew_for(&self, ttl: Duration) -> Result<()> {
        let ttl = self.shared.settings.check_ttl(ttl);
        let ttl = ttl.map_err(|e| e.of_lock(&self.parts.first().waiter.name))?;
        self.shared.check_usable()?;
        self.check()?;
        // Unlike the watchdog, this call doesn't retry. The rest of the ttl lets the caller retry.
        let first = self.parts.first();
        let limit = self.shared.settings.request_timeout.min(first.waiter.ttl / 3);
        let limit = limit.max(first.request_limit);
        let sent = Instant::now();
        let renewals = self.parts.iter().map(|held| held.renewal(ttl, sent)).collect();
        let renewal = async { self.shared.backend.renew(renewals).await };
        let results = match self.shared.call(with_timeout(limit, renewal)).await {
            Some(results) => results,
            None => Err(Error::no_reply(limit)),
        };
        let results = results.map_err(|e| e.of_lock(&self.parts.first().waiter.name))?;
        for (held, renewed) in self.parts.iter().zip(results) {
            match renewed.map_err(|e| e.of_lock(&held.waiter.name))? {
                RenewReply::Renewed(term) => {
                    held.extend(ttl, sent, term, Instant::now());
                    self.shared.registry.renewed(held);
                }
                RenewReply::Lost => held.lose(Loss::Revoked),
            }
        }
        self.check()
    }

    /// Releases the lock and hands it to the next waiter. From the call on,
    /// [`is_held`](Lease::is_held) returns false.
    ///
    /// You can call it again. After a success it does nothing, and after an error it asks the
    /// backend again.
    ///
    /// Cancel-safe: a cancelled release continues in the background.
    ///
    /// # Errors
    ///
    /// `Lost` if the lease had ended before. If fencelock already knows that, the call returns at
    /// once, without I/O.
    ///
    /// `Unavailable` if the backend doesn't answer within the request timeout. The release then
    /// continues in the background until the deadline.
    pub async fn release(&self) -> Result<()> {
        self.shared.check_fork()?;
        match self.shared.call(self.release_within(self.shared.settings.request_timeout)).await? {
            ReleaseReply::Released => Ok(()),
            ReleaseReply::Lost => Err(self.lost_error()),
            ReleaseReply::Unknown => Err(self.error(
                ErrorKind::Lost,
                "outcome unknown: the server lost its data, or a later lease ended meanwhile",
            )),
        }
    }

    /// Releases all names and waits at most `limit`. After that, the releases continue in the
    /// background.
    async fn release_within(&self, limit: Duration) -> Result<ReleaseReply> {
        if self.parts.lost().is_some() {
            self.release_in_background();
            return Ok(ReleaseReply::Lost);
        }
        let releases = self.parts.iter().map(|held| release(&self.shared, held, limit));
        let not_released =
            |verdict: &Result<ReleaseReply>| !matches!(verdict, Ok(ReleaseReply::Released));
        let verdicts = join_all(releases).await;
        verdicts.into_iter().find(not_released).unwrap_or(Ok(ReleaseReply::Released))
    }

    fn release_in_background(&self) {
        self.parts.iter().for_each(|held| release_in_background(&self.shared, held));
    }

    /// Releases a lease that its caller never gets.
    pub(crate) async fn give_back(&self) {
        let _ = self.release_within(WITHDRAWAL).await;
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
            () = lease.lost() => Err(lease.lost_error().into()),
        };
        lease.settle(result, lease.release().await)
    }

    /// Combines the result of the work with the result of the release after it.
    pub(crate) fn settle<T, E: From<Error>>(
        &self,
        result: Result<T, E>,
        released: Result<()>,
    ) -> Result<T, E> {
        match released {
            Err(error) if error.kind() == ErrorKind::Lost => result.and(Err(error.into())),
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                tracing::warn!(%error, "the release goes on in the background");
                result
            }
            _ => result,
        }
    }

    fn lost_error(&self) -> Error {
        Error::lost(&self.parts.lost().unwrap_or(self.parts.first()).waiter.name)
    }

    fn error(&self, kind: ErrorKind, message: &str) -> Error {
        Error::new(kind, message).of_lock(&self.parts.first().waiter.name)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !self.shared.is_forked() {
            self.release_in_background();
        }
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
    parts: Parts,
    pid: u32,
}

impl LeaseWatcher {
    /// As [`Lease::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.pid == fork::id() && self.parts.lost().is_some()
    }

    /// As [`Lease::check_process`].
    #[doc(hidden)]
    pub fn check_process(&self) -> Result<()> {
        if self.pid == fork::id() { Ok(()) } else { Err(Error::forked()) }
    }

    /// As [`Lease::ended`]. Cancel-safe.
    pub async fn ended(&self) -> LeaseEnd {
        self.parts.ended().await
    }
}

impl fmt::Debug for LeaseWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseWatcher")
            .field("name", &self.parts.first().waiter.name)
            .finish_non_exhaustive()
    }
}
