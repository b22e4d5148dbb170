//! The protocol of a fenced transaction, as a state machine: events go in, actions come out.
//!
//! Its procedures are written as `async fn`, so that they read from top to bottom. They need
//! no runtime. Each `await` hands one statement to the caller, and the reply resumes the procedure.

mod batch;
mod errors;
mod h2;
mod sql;
#[cfg(test)]
mod tests;
mod verify;
mod write;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::str::FromStr;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use self::errors::Cause;
pub use self::errors::{CONSTRAINT_NAME, DatabaseError, Failure};
pub use self::sql::{Dialect, Statement};
use crate::error::{Error, ErrorKind, Result};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::instant::Instant;
use crate::protocol::owner::OwnerId;
use crate::token::Token;

/// The time that a pool gets to open a connection, even if the timeout is nearly over.
const MIN_POOL_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of a fenced transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// The total timeout for the waits for the lock, for a connection and for the fence row. It
    /// doesn't limit your work.
    ///
    /// `None` waits forever, except where fencelock can't see whether you are blocking yourself: on
    /// SQLite and H2, in a joined MySQL transaction, and under a lease behind a large PostgreSQL
    /// transaction, a wait for the row ends after 30 s.
    pub(crate) timeout: Option<Duration>,
    /// Terminates the database session of a holder with a lower token, once this holder has waited
    /// a second at the fence row. Only PostgreSQL, MySQL and MariaDB support this.
    pub(crate) evict_stale: bool,
}

/// The origin of the transaction in which you write the fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// You've just begun the transaction, and know that it isn't in autocommit. You can roll back
    /// and begin again.
    Own,
    /// Other code, such as an adapter, claims to have begun the transaction, and can begin another.
    /// fencelock checks for autocommit and an older snapshot, and on PostgreSQL for a savepoint.
    Unverified,
    /// The user's code began the transaction, which may have run statements. It can't begin again.
    Joined,
}

impl FromStr for Start {
    type Err = Error;

    fn from_str(word: &str) -> Result<Self> {
        match word {
            "own" => Ok(Start::Own),
            "unverified" => Ok(Start::Unverified),
            "joined" => Ok(Start::Joined),
            _ => Err(Error::new(ErrorKind::Internal, format!("unknown start {word:?}"))),
        }
    }
}

impl Start {
    pub(super) fn can_restart(self) -> bool {
        self != Start::Joined
    }
}

/// The next step for the caller. If you get an error instead of an action, roll back and release
/// the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run this statement in the transaction, and report its result.
    Execute(Statement),
    /// The procedure has succeeded.
    Done,
    /// Roll back and return the connection to the pool, then begin a new transaction and write the
    /// fence again.
    Retry {
        /// The time to sleep before you begin again.
        delay: Duration,
        /// True if you must also release the lock before the delay, and acquire it again.
        release: bool,
    },
    /// Roll back, release the lock, and return the last error that you reported.
    Rethrow,
}

/// The facts that come with each event.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    pub(crate) now: Instant,
    /// True if the lease is still valid.
    pub(crate) is_held: bool,
}

type Row = (Name, Token);

/// One attempt to write the fence, in one database transaction.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    /// The names with their tokens. They are sorted, so that two holders can't deadlock.
    pub(crate) rows: Vec<Row>,
    pub(crate) dialect: Dialect,
    pub(crate) start: Start,
    /// A random id that tells this attempt from all others.
    pub(crate) id: OwnerId,
}

/// The state of one call of `transaction`, over all its attempts.
#[derive(Clone, Debug)]
struct Entry {
    /// The name that errors show.
    name: Name,
    options: Options,
    deadline: Instant,
    /// True if the call acquires the lock itself, so that it can get a newer token.
    owns_lease: bool,
    retries: write::Retries,
    /// The fence that is in place, if the last attempt has succeeded.
    written: Option<(Attempt, Receipt)>,
}

/// The facts by which `verify` finds out later if the fenced transaction was committed.
#[derive(Clone, Debug, Default)]
struct Receipt {
    /// The id of the transaction in PostgreSQL and H2.
    transaction_id: String,
    /// True if the transaction has changed the token in SQLite's row.
    changed_token: bool,
}

type Reply = Result<Option<String>, DatabaseError>;

#[derive(Default)]
struct Mailbox {
    moment: Moment,
    statement: Option<Statement>,
    reply: Option<Reply>,
}

/// The view that a procedure has of the database and the clock.
#[derive(Clone, Default)]
struct Port(Arc<Mutex<Mailbox>>);

impl Port {
    fn mailbox(&self) -> MutexGuard<'_, Mailbox> {
        self.0.lock()
    }

    fn moment(&self) -> Moment {
        self.mailbox().moment
    }

    /// Runs a statement, and returns the first value of its result.
    async fn execute(&self, statement: Statement) -> Result<Option<String>, Cause> {
        let dialect = statement.dialect;
        self.mailbox().statement = Some(statement);
        let reply = poll_fn(|_| self.mailbox().reply.take().map_or(Poll::Pending, Poll::Ready));
        reply.await.map_err(|error| Cause::of(&error, Some(dialect)))
    }

    /// Runs a statement that always returns a value.
    async fn query(&self, statement: Statement) -> Result<String, Cause> {
        self.execute(statement).await?.ok_or(Cause::NoResult)
    }
}

type Procedure = Pin<Box<dyn Future<Output = (Entry, Result<Action>)> + Send + Sync>>;

/// The state machine behind [`Fence`](crate::fence::Fence), which documents its events.
pub(crate) struct Machine {
    entry: Entry,
    port: Port,
    running: Option<Procedure>,
}

impl Machine {
    /// Starts the timeout. `limit` is the number of concurrent holders that the lock allows.
    pub(crate) fn new(
        name: Name,
        limit: u32,
        options: Options,
        owns_lease: bool,
        now: Instant,
    ) -> Result<Self> {
        if limit != 1 {
            // The database accepts only the highest token, so it would reject all holders but one.
            let text =
                "a transaction needs an exclusive lock; this lock is shared or has a limit above 1";
            return Err(Error::invalid(text).for_lock(&name));
        }
        let deadline = options.timeout.map_or(Instant::NEVER, |timeout| now.plus(timeout));
        let retries = write::Retries::default();
        let entry = Entry { name, options, deadline, owns_lease, retries, written: None };
        Ok(Machine { entry, port: Port::default(), running: None })
    }

    pub(crate) fn owns_lease(&self) -> bool {
        self.entry.owns_lease
    }

    pub(crate) fn time_left(&self, now: Instant) -> Option<Duration> {
        self.entry.options.timeout.map(|_| now.until(self.entry.deadline))
    }

    pub(crate) fn pool_timeout(&self, now: Instant) -> Option<Duration> {
        self.time_left(now).map(|left| left.max(MIN_POOL_TIMEOUT))
    }

    pub(crate) fn error(&self, failure: Failure) -> Error {
        self.entry.error(failure)
    }

    pub(crate) fn check_join(&mut self, dialect: Dialect, moment: Moment) -> Result<Action> {
        self.start(moment, move |entry, port| async move {
            let result = verify::check_join(&entry, &port, dialect).await;
            (entry, result)
        })
    }

    pub(crate) fn write(&mut self, attempt: Attempt, moment: Moment) -> Result<Action> {
        self.entry.written = None;
        self.start(moment, |mut entry, port| async move {
            let result = write::write(&mut entry, &port, &attempt).await;
            (entry, result)
        })
    }

    pub(crate) fn verify(&mut self, is_idle: bool, moment: Moment) -> Result<Action> {
        self.start(moment, move |entry, port| async move {
            let result = verify::verify(&entry, &port, is_idle).await;
            (entry, result)
        })
    }

    pub(crate) fn commit(&mut self, moment: Moment) -> Result<Action> {
        self.start(moment, |entry, port| async move {
            let result = verify::commit(&entry, &port).await;
            (entry, result)
        })
    }

    /// Takes the result of the pending statement. Without one, an error comes from `BEGIN`.
    pub(crate) fn reply(&mut self, reply: Reply, moment: Moment) -> Result<Action> {
        match (self.running.take(), reply) {
            (Some(procedure), reply) => {
                self.port.mailbox().reply = Some(reply);
                self.resume(procedure, moment)
            }
            (None, Err(error)) => {
                write::begin_failed(&mut self.entry, Cause::of(&error, None), moment)
            }
            (None, Ok(_)) => Err(Error::new(ErrorKind::Internal, "no statement is pending")),
        }
    }

    /// Starts a procedure on a copy of the entry, so that an abandoned procedure changes nothing.
    fn start<F>(&mut self, moment: Moment, make: impl FnOnce(Entry, Port) -> F) -> Result<Action>
    where
        F: Future<Output = (Entry, Result<Action>)> + Send + Sync + 'static,
    {
        self.running = None;
        let procedure = Box::pin(make(self.entry.clone(), self.port.clone()));
        self.resume(procedure, moment)
    }

    fn resume(&mut self, mut procedure: Procedure, moment: Moment) -> Result<Action> {
        self.port.mailbox().moment = moment;
        match procedure.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready((entry, result)) => {
                self.entry = entry;
                result
            }
            Poll::Pending => {
                self.running = Some(procedure);
                let statement = self.port.mailbox().statement.take();
                Ok(Action::Execute(statement.expect("a procedure only waits for a statement")))
            }
        }
    }
}
