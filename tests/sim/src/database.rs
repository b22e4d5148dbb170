//! A model of PostgreSQL's row locks, and a sale that runs under `lock.transaction`.
//!
//! The model recognizes the fence's statements, but doesn't run their SQL. Tests on real databases
//! check the SQL. No fault is an excuse here: two sales must never overlap.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use fencelock::fence::{DatabaseError, Dialect, Statement};
use fencelock::{Adapter, Lock, TransactionOptions};
use tokio::sync::Notify;

use crate::executor::{cancel_after, chance, sleep, up_to};
use crate::workload::random_duration;
use crate::world::World;

const CHECK_VIOLATION: SqlError = SqlError("23514");
const LOCK_NOT_AVAILABLE: SqlError = SqlError("55P03");
const SESSION_TERMINATED: SqlError = SqlError("57P01");

#[derive(Default)]
pub(crate) struct Database {
    rows: RefCell<BTreeMap<String, Row>>,
    open_sessions: RefCell<BTreeSet<u64>>,
    session_count: Cell<u64>,
    session_ended: Notify,
    pub(crate) commits: Cell<u64>,
}

/// The fence row of a name, and the data that the name protects.
#[derive(Clone, Copy, Default)]
struct Row {
    token: u64,
    /// The open session that has written the row, and its token.
    writer: Option<(u64, u64)>,
    sold: u64,
}

impl Database {
    fn row(&self, name: &str) -> Row {
        self.rows.borrow().get(name).copied().unwrap_or_default()
    }

    /// Commits or rolls back a session's writes to the fence.
    fn end_session(&self, session: u64, commit: bool) {
        for row in self.rows.borrow_mut().values_mut() {
            let written = row.writer.take_if(|(writer, _)| *writer == session);
            row.token = written.filter(|_| commit).map_or(row.token, |(_, token)| token);
        }
        self.open_sessions.borrow_mut().remove(&session);
        self.session_ended.notify_waiters();
    }

    async fn write(
        &self,
        session: u64,
        name: &str,
        token: &str,
        millis: &str,
    ) -> Result<String, SqlError> {
        let [token, millis] = [token, millis].map(|text| text.parse::<u64>().expect("a number"));
        let unlocked = async {
            while self.row(name).writer.is_some() {
                self.session_ended.notified().await;
            }
        };
        cancel_after(Duration::from_millis(millis), unlocked).await.ok_or(LOCK_NOT_AVAILABLE)?;
        self.check_open(session)?;
        let mut rows = self.rows.borrow_mut();
        let row = rows.entry(name.to_owned()).or_default();
        if token < row.token {
            return Err(CHECK_VIOLATION);
        }
        row.writer = Some((session, token));
        Ok(format!("{session} top"))
    }

    fn check_open(&self, session: u64) -> Result<(), SqlError> {
        self.open_sessions.borrow().contains(&session).then_some(()).ok_or(SESSION_TERMINATED)
    }
}

/// Sells one unit of each name: reads the count, works for a while, and writes the count.
pub(crate) async fn sell(world: &Rc<World>, lock: &Lock) -> fencelock::Result<()> {
    let has_committed = Rc::new(Cell::new(false));
    let pool = Pool { world: world.clone(), has_committed: has_committed.clone() };
    let work = async |transaction: &mut Transaction, _: &_| {
        let read = |name: &str| (name.to_owned(), world.database.row(name).sold);
        transaction.reads = lock.names().map(read).collect();
        sleep(random_duration(world)).await;
        Ok::<_, Box<dyn std::error::Error>>(())
    };
    let options = TransactionOptions::new().evict_stale(chance(0.5));
    let result = lock.transaction_with(pool, options, work).await;
    assert!(result.is_ok() == has_committed.get(), "fence: {result:?} isn't the true outcome");
    match result.map_err(|error| error.downcast::<fencelock::Error>()) {
        Err(Ok(error)) => Err(*error),
        // The database has ended the session, for the next holder's `evict_stale`.
        Ok(()) | Err(Err(_)) => Ok(()),
    }
}

#[derive(Clone)]
struct Pool {
    world: Rc<World>,
    has_committed: Rc<Cell<bool>>,
}

struct Transaction {
    pool: Pool,
    session: u64,
    /// Each name with the count that the work has read.
    reads: Vec<(String, u64)>,
}

impl Transaction {
    /// Waits for the network, and returns the database if the session is still open.
    async fn reach(&self) -> Result<&Database, SqlError> {
        let world = &self.pool.world;
        sleep(up_to(world.plan.round_trip)).await;
        world.database.check_open(self.session).map(|()| &world.database)
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.pool.world.database.end_session(self.session, false);
    }
}

impl Adapter for Pool {
    type Transaction = Transaction;
    type Error = SqlError;

    fn dialect(&self) -> Dialect {
        Dialect::Postgresql
    }

    async fn begin(&mut self, _: Option<Duration>) -> Result<Transaction, SqlError> {
        let database = &self.world.database;
        let session = database.session_count.replace(database.session_count.get() + 1);
        database.open_sessions.borrow_mut().insert(session);
        Ok(Transaction { pool: self.clone(), session, reads: Vec::new() })
    }

    async fn execute(
        transaction: &mut Transaction,
        statement: &Statement,
    ) -> Result<Option<String>, SqlError> {
        let (sql, values) = (statement.sql(), statement.values());
        // This model has no locks on tables, so it needs no limit for them.
        if sql.starts_with("SELECT set_config('fencelock.saved'") {
            return Ok(Some("0".into()));
        }
        let database = transaction.reach().await?;
        // The model can look up the writer of every row, however large its transaction is.
        if sql.contains("SELECT 'large'") {
            return Ok(None);
        }
        let row = database.row(&values[0]);
        Ok(if sql.starts_with("INSERT INTO fencelock_fence") {
            Some(database.write(transaction.session, &values[0], &values[1], &values[2]).await?)
        } else if sql.starts_with("WITH written") {
            let mut result = None;
            for (name, token) in items(&values[1]).zip(items(&values[2])) {
                result = Some(database.write(transaction.session, name, token, &values[0]).await?);
            }
            result
        } else if sql.contains("SELECT classid FROM label") {
            let is_held = |name| database.row(name).writer.is_some();
            items(&values[0]).position(is_held).map(|index| index.to_string())
        } else if sql.contains("txid_status") {
            Some("open".into())
        } else if sql.contains("pg_terminate_backend") {
            let stale = row.writer.filter(|(_, token)| values[1].parse().is_ok_and(|t| *token < t));
            stale
                .inspect(|(session, _)| database.end_session(*session, false))
                .map(|_| "true".into())
        } else if sql.ends_with("FROM holder") {
            row.writer.map(|(session, token)| format!("{token} {session}"))
        } else if sql.ends_with("FROM fencelock_fence WHERE name = ?") {
            Some(row.token.to_string())
        } else {
            panic!("simulator: the database lacks the statement {sql}")
        })
    }

    async fn commit(transaction: Transaction) -> Result<(), SqlError> {
        let database = transaction.reach().await?;
        for (name, read) in &transaction.reads {
            assert!(database.row(name).sold == *read, "fence: a unit of {name:?} was sold twice");
            database.rows.borrow_mut().entry(name.clone()).or_default().sold += 1;
        }
        database.end_session(transaction.session, true);
        database.commits.set(database.commits.get() + 1);
        transaction.pool.has_committed.set(true);
        Ok(())
    }

    async fn rollback(transaction: Transaction) -> Result<(), SqlError> {
        transaction.reach().await.map(drop)
    }

    fn describe(error: &SqlError) -> DatabaseError {
        DatabaseError { sqlstate: Some(error.0.into()), code: None, message: error.to_string() }
    }
}

/// Returns the items of an array, none of which may contain a comma or an escape.
fn items(array: &str) -> impl Iterator<Item = &str> {
    array[1..array.len() - 1].split(',').map(|item| item.trim_matches('"'))
}

/// An error of the database, with its SQLSTATE.
#[derive(Debug)]
struct SqlError(&'static str);

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SQLSTATE {}", self.0)
    }
}

impl std::error::Error for SqlError {}
