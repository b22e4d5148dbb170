//! The fence: a row in your database that serializes the transactions of a lock's holders.
//!
//! Each transaction first writes its token to the lock's row. That write fails if the row already
//! has a newer token, and otherwise locks the row until the commit, so that a newer holder has to
//! wait. Your data is therefore safe even if a lease expires while its holder is still working.
//!
//! Create the table once, with [`Dialect::create_table`], and then call [`Lock::transaction`].

pub(crate) mod adapter;
mod machine;

use std::fmt;
use std::time::Duration;

#[doc(hidden)]
pub use self::machine::{Action, Failure, Start};
use self::machine::{Attempt, Machine, Moment, Options};
pub use self::machine::{CONSTRAINT_NAME, DatabaseError, Dialect, Statement};
use crate::error::{Error, Result};
use crate::lease::Lease;
use crate::leases::held_lease::LeasePin;
use crate::leases::lease_set::LeaseSet;
use crate::lock::Lock;
use crate::options::CallTimeout;
use crate::protocol::lease::State;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

/// A state machine for one fenced transaction, including its retries. It does no I/O.
///
/// 1. If a transaction is open and may have run a statement, call
///    [`check_join`](Fence::check_join).
/// 2. Acquire the lock within [`time_left`](Fence::time_left).
/// 3. Get a connection and begin, within [`pool_timeout`](Fence::pool_timeout).
/// 4. Call [`write`](Fence::write), and do the work.
/// 5. Call [`verify`](Fence::verify), unless your driver shows that the transaction is intact.
/// 6. Commit, and then release the lock.
/// 7. Drop the fence, or call [`finish`](Fence::finish).
///
/// Each of these calls returns an [`Action`]. Answer [`Action::Execute`] with
/// [`executed`](Fence::executed) or [`failed`](Fence::failed), which return the next action.
#[doc(hidden)]
pub struct Fence {
    machine: Machine,
    /// The leases of the last attempt.
    leases: Option<LeaseSet>,
    /// A detach would pass the lock on before the commit.
    pin: Option<LeasePin>,
    /// True while `write` runs.
    is_writing: bool,
}

impl Fence {
    /// Starts the timeout of a transaction for which you acquire `lock`. Its default is the lock's.
    ///
    /// # Errors
    ///
    /// Returns `InvalidArgument` if the lock isn't exclusive, or if the timeout exceeds 10 years.
    pub fn for_lock(lock: &Lock, timeout: CallTimeout, evict_stale: bool) -> Result<Self> {
        let options = Options { timeout: timeout.or(lock.timeout())?, evict_stale };
        let spec = lock.spec();
        let (name, limit) = (spec.names[0].clone(), spec.options.holder_limit());
        Machine::new(name, limit, options, true, Instant::now()).map(Fence::new)
    }

    /// Starts the timeout of a transaction under a lease that its owner releases.
    ///
    /// The errors are those of [`for_lock`](Fence::for_lock).
    pub fn for_lease(lease: &Lease, timeout: CallTimeout, evict_stale: bool) -> Result<Self> {
        let options = Options { timeout: timeout.or(None)?, evict_stale };
        let waiter = &lease.leases().first().waiter;
        Machine::new(waiter.name.clone(), waiter.limit, options, false, Instant::now())
            .map(Fence::new)
    }

    fn new(machine: Machine) -> Self {
        Fence { machine, leases: None, pin: None, is_writing: false }
    }

    /// Returns the remaining timeout, or `None` if there is no limit.
    pub fn time_left(&self) -> Option<Duration> {
        self.machine.time_left(Instant::now())
    }

    /// Returns the timeout for getting a connection: the remaining timeout, but at least a second.
    pub fn pool_timeout(&self) -> Option<Duration> {
        self.machine.pool_timeout(Instant::now())
    }

    /// Returns the error for a failure that you've detected yourself.
    pub fn error(&self, failure: Failure) -> Error {
        self.machine.error(failure)
    }

    /// Starts checking whether the fence can join an open transaction.
    ///
    /// # Errors
    ///
    /// Fails with `InvalidArgument` if the transaction reads from a snapshot.
    pub fn check_join(&mut self, dialect: Dialect) -> Result<Action> {
        self.is_writing = false;
        self.machine.check_join(dialect, self.moment())
    }

    /// Starts writing the fence for all names of `lease`.
    ///
    /// In a nested block, skip a lease that an enclosing block has written, because on MySQL and
    /// MariaDB a second write makes the first one fail its [`verify`](Fence::verify).
    ///
    /// # Errors
    ///
    /// - `Lost` if the row has a newer token, and the transaction can't restart with a new lease.
    /// - `Timeout` if the transaction of an earlier holder stays open.
    /// - `Unfenced` on a replica, or if another connection of this lease holds the row.
    /// - `InvalidArgument` in autocommit, in a savepoint, or with a snapshot that is too old.
    /// - `Unsupported` if the table is missing.
    /// - `Conflict` if the database has seen higher tokens than the backend issues.
    /// - `AuthFailed` if the database user lacks the permission to evict a stale holder.
    pub fn write(&mut self, lease: &Lease, dialect: Dialect, start: Start) -> Result<Action> {
        lease.check_process()?;
        self.pin = lease.leases().iter().next().map(|held| held.pin());
        if lease.leases().state() == State::Detached {
            lease.check()?;
        }
        // Inside a block, a lost lease continues until another holder has written the fence.
        if !self.machine.owns_lease() && start.can_restart() {
            lease.check()?;
        }
        let leases = self.leases.insert(lease.leases().clone());
        let mut rows: Vec<_> =
            leases.iter().map(|held| (held.waiter.name.clone(), held.fencing_token)).collect();
        rows.sort();
        self.is_writing = true;
        let attempt = Attempt { rows, dialect, start, id: OwnerId::random() };
        let result = self.machine.write(attempt, self.moment());
        self.pass_on(result)
    }

    /// Starts checking that a commit would store exactly the fenced work. Call it at most once.
    ///
    /// Set `is_idle` only if the driver isn't in autocommit and reports no open transaction, in
    /// which case the work may have ended with its own commit.
    ///
    /// # Errors
    ///
    /// Fails with `Unfenced` if the fenced transaction has failed, or has ended before the work.
    /// MySQL and MariaDB only reveal an early commit if another holder has written the fence since,
    /// or after [`Start::Unverified`].
    pub fn verify(&mut self, is_idle: bool) -> Result<Action> {
        self.is_writing = false;
        self.machine.verify(is_idle, self.moment())
    }

    /// Replaces [`verify(false)`](Fence::verify) and the commit on PostgreSQL, with the same errors.
    /// Its text has two statements, so don't prepare it. After a failure, roll back.
    pub fn commit(&mut self) -> Result<Action> {
        self.is_writing = false;
        self.machine.commit(self.moment())
    }

    /// Reports that a statement has succeeded, with the first value of its first row as text.
    pub fn executed(&mut self, value: Option<&str>) -> Result<Action> {
        let result = self.machine.reply(Ok(value.map(str::to_owned)), self.moment());
        self.pass_on(result)
    }

    /// Reports that a statement has failed, or that the transaction couldn't begin.
    pub fn failed(&mut self, error: &DatabaseError) -> Result<Action> {
        let result = self.machine.reply(Err(error.clone()), self.moment());
        self.pass_on(result)
    }

    /// Reports that the transaction has ended, so that its lease can be detached again.
    pub fn finish(&mut self) {
        self.pin = None;
    }

    fn moment(&self) -> Moment {
        Moment { now: Instant::now(), is_held: self.leases.as_ref().is_some_and(LeaseSet::is_held) }
    }

    /// Spares a lease its cooldown if the lease ends before any work has run. Also ends its turn,
    /// whose other tokens may be just as stale.
    fn pass_on(&self, result: Result<Action>) -> Result<Action> {
        let ends_lease =
            matches!(result, Err(_) | Ok(Action::Rethrow | Action::Retry { release: true, .. }));
        if ends_lease && self.is_writing && self.machine.owns_lease() {
            for held in self.leases.iter().flat_map(LeaseSet::iter) {
                held.machine().deadline.skip_min_hold();
                held.end_turn();
            }
        }
        result
    }
}

impl fmt::Debug for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fence").field("time_left", &self.time_left()).finish_non_exhaustive()
    }
}
