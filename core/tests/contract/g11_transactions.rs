//! G11: Rust's `transaction` fences its work or fails, in the right order of steps.
//!
//! The adapter is scripted. `examples/rust/adapters` runs the scenarios on real databases.

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fencelock::fence::{CONSTRAINT_NAME, DatabaseError, Dialect, Statement};
use fencelock::{Adapter, Error, ErrorKind, LockOptions, TransactionOptions, blocking};

use crate::common::{Fixture, expect_soon, is_taken, ms, on_each_backend};

on_each_backend!(
    g11_the_lock_is_held_during_the_work_and_free_on_return,
    g11_a_rejected_token_ends_its_turn,
    g11_each_caller_of_a_turn_writes_its_own_token
);

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// A database that records its steps. It uses MongoDB's dialect, which has one statement.
#[derive(Clone, Default)]
struct Database {
    steps: Arc<Mutex<Vec<&'static str>>>,
    /// The steps that fail next, each with its message.
    failures: Arc<Mutex<VecDeque<(&'static str, &'static str)>>>,
    last_token: Arc<Mutex<Option<String>>>,
    has_empty_pool: bool,
}

impl Database {
    fn fail(&self, step: &'static str, message: &'static str) -> Self {
        self.failures.lock().unwrap().push_back((step, message));
        self.clone()
    }

    fn step(&self, step: &'static str) -> io::Result<()> {
        self.steps.lock().unwrap().push(step);
        let failure = self.failures.lock().unwrap().pop_front_if(|failure| failure.0 == step);
        failure.map_or(Ok(()), |(_, message)| Err(io::Error::other(message)))
    }

    /// Returns the steps since the last call.
    fn take_steps(&self) -> String {
        std::mem::take(&mut *self.steps.lock().unwrap()).join(" ")
    }
}

struct Transaction(Database);

impl Drop for Transaction {
    fn drop(&mut self) {
        self.0.step("drop").unwrap();
    }
}

impl blocking::Adapter for Database {
    type Transaction = Transaction;
    type Error = io::Error;

    fn dialect(&self) -> Dialect {
        Dialect::Mongodb
    }

    fn begin(&mut self, timeout: Option<Duration>) -> io::Result<Transaction> {
        if self.has_empty_pool {
            std::thread::sleep(timeout.unwrap());
            return Err(io::Error::other("the pool is empty"));
        }
        self.step("begin").map(|()| Transaction(self.clone()))
    }

    fn execute(transaction: &mut Transaction, statement: &Statement) -> io::Result<Option<String>> {
        transaction.0.step("fence")?;
        let after_key = statement.sql().split_once("$toLong\": \"").unwrap().1;
        let token = after_key.split('"').next().map(str::to_owned);
        transaction.0.last_token.lock().unwrap().clone_from(&token);
        Ok(token)
    }

    fn commit(transaction: Transaction) -> io::Result<()> {
        transaction.0.step("commit")
    }

    fn rollback(transaction: Transaction) -> io::Result<()> {
        transaction.0.step("rollback")
    }

    fn describe(error: &io::Error) -> DatabaseError {
        let message = error.to_string();
        DatabaseError { sqlstate: None, code: message.parse().ok(), message }
    }
}

impl Adapter for Database {
    type Transaction = Transaction;
    type Error = io::Error;

    fn dialect(&self) -> Dialect {
        Dialect::Mongodb
    }

    async fn begin(&mut self, timeout: Option<Duration>) -> io::Result<Transaction> {
        if self.has_empty_pool {
            return pending().await;
        }
        blocking::Adapter::begin(self, timeout)
    }

    async fn execute(
        transaction: &mut Transaction,
        statement: &Statement,
    ) -> io::Result<Option<String>> {
        <Self as blocking::Adapter>::execute(transaction, statement)
    }

    async fn commit(transaction: Transaction) -> io::Result<()> {
        <Self as blocking::Adapter>::commit(transaction)
    }

    async fn rollback(transaction: Transaction) -> io::Result<()> {
        <Self as blocking::Adapter>::rollback(transaction)
    }

    fn describe(error: &io::Error) -> DatabaseError {
        <Self as blocking::Adapter>::describe(error)
    }
}

fn work(transaction: &mut Transaction) -> Result<(), AnyError> {
    Ok(transaction.0.step("work")?)
}

fn kind(result: Result<(), AnyError>) -> ErrorKind {
    result.unwrap_err().downcast::<Error>().unwrap().kind()
}

async fn g11_the_lock_is_held_during_the_work_and_free_on_return(fixture: Fixture) {
    let (lock, other) = (fixture.lock("a", ms(30_000)).await, fixture.lock("a", ms(30_000)).await);
    let database = Database::default();
    let adapter = database.clone();
    // The call runs in a task, which requires a future that can move between threads.
    let task = tokio::spawn(async move {
        let checked_work = async |transaction: &mut Transaction, _: &fencelock::Lease| {
            assert!(is_taken(other.try_acquire().await));
            work(transaction)
        };
        lock.transaction(adapter, checked_work).await.unwrap();
        assert!(other.try_acquire().await.unwrap().is_held());
    });
    task.await.unwrap();
    assert_eq!(database.take_steps(), "begin fence work fence commit drop");
}

/// Runs two transactions that wait behind an unfair lease. Returns the owners of all three leases.
async fn run_turn(fixture: &Fixture, database: Database) -> [String; 3] {
    let lock = fixture.client().await.lock_with("a", LockOptions::new().fair(false)).unwrap();
    let first = lock.acquire().await.unwrap();
    let work = async |transaction: &mut Transaction, lease: &fencelock::Lease| {
        assert_eq!(*transaction.0.last_token.lock().unwrap(), Some(lease.token().to_string()));
        Ok::<_, AnyError>(lease.owner())
    };
    let sale = || lock.transaction(database.clone(), work);
    let (second, third, released) = tokio::join!(biased; sale(), sale(), first.release());
    released.unwrap();
    [first.owner(), second.unwrap(), third.unwrap()]
}

async fn g11_each_caller_of_a_turn_writes_its_own_token(fixture: Fixture) {
    run_turn(&fixture, Database::default()).await;
}

async fn g11_a_rejected_token_ends_its_turn(fixture: Fixture) {
    let database = Database::default().fail("fence", CONSTRAINT_NAME);
    let [stale, later @ ..] = run_turn(&fixture, database).await;
    assert!(!later.contains(&stale));
}

#[cfg(feature = "memory")]
mod in_memory {
    use super::*;

    /// MongoDB's codes for a write conflict, and for a transaction that a failure has aborted.
    const BUSY: &str = "112";
    const ABORTED: &str = "251";

    fn blocking_lock(options: LockOptions) -> blocking::Lock {
        blocking::Client::connect("memory:").unwrap().lock_with("a", options).unwrap()
    }

    #[test]
    fn g11_only_a_rejected_lease_is_replaced_and_the_work_runs_once() {
        for (failure, expected_acquires) in [(BUSY, 1), (CONSTRAINT_NAME, 2)] {
            let client = blocking::Client::connect("memory:").unwrap();
            let database = Database::default().fail("fence", failure);
            client.lock("a").unwrap().transaction(database.clone(), |it, _| work(it)).unwrap();
            let steps = "begin fence rollback drop begin fence work fence commit drop";
            assert_eq!(database.take_steps(), steps);
            assert_eq!(client.stats()[0].wait_time["acquired"].count(), expected_acquires);
        }
    }

    #[test]
    fn g11_each_failure_is_returned_and_frees_the_lock() {
        let lock = blocking_lock(LockOptions::new());
        for (step, steps) in [
            ("begin", "begin"),
            ("fence", "begin fence rollback drop"),
            ("work", "begin fence work rollback drop"),
            ("commit", "begin fence work fence commit drop"),
        ] {
            let database = Database::default().fail(step, "EOF").fail("rollback", "hidden");
            let error = lock.transaction(database.clone(), |it, _| work(it)).unwrap_err();
            assert_eq!(error.downcast::<io::Error>().unwrap().to_string(), "EOF");
            assert_eq!(database.take_steps(), steps);
            lock.try_acquire().unwrap().release().unwrap();
        }
    }

    #[test]
    fn g11_work_that_fails_the_check_before_the_commit_is_rolled_back() {
        let database = Database::default();
        let result = blocking_lock(LockOptions::new()).transaction(database.clone(), |it, _| {
            database.fail("fence", ABORTED);
            work(it)
        });
        assert_eq!(result.as_ref().unwrap_err().source().unwrap().to_string(), ABORTED);
        assert_eq!(kind(result), ErrorKind::Unfenced);
        assert_eq!(database.take_steps(), "begin fence work fence rollback drop");
    }

    #[test]
    fn g11_a_lease_stays_held_and_runs_no_work_once_it_is_overtaken() {
        let lease = blocking_lock(LockOptions::new()).acquire().unwrap();
        let database = Database::default().fail("fence", BUSY);
        lease.transaction(database.clone(), |it, _| work(it)).unwrap();
        assert!(lease.is_held() && database.take_steps().ends_with("commit drop"));
        let result = lease.transaction(database.fail("fence", CONSTRAINT_NAME), |it, _| work(it));
        assert_eq!(kind(result), ErrorKind::Lost);
        assert_eq!(database.take_steps(), "begin fence rollback drop");
    }

    #[tokio::test]
    async fn g11_a_lease_that_is_lost_during_the_work_does_not_fail_the_commit() {
        let client = Fixture::memory().client().await;
        let lock = client.lock("a").unwrap();
        let result = lock.transaction(Database::default(), async |transaction, lease| {
            client.force_release("a").await?;
            lease.renew().await.unwrap_err();
            work(transaction)
        });
        result.await.unwrap();
    }

    #[tokio::test]
    async fn g11_the_timeout_covers_the_wait_for_a_connection_and_starts_no_cooldown() {
        let database = Database { has_empty_pool: true, ..Database::default() };
        let options = LockOptions::new().min_hold(ms(3_600_000));
        let lock = Fixture::memory().client().await.lock_with("a", options.clone()).unwrap();
        let timeout = TransactionOptions::new().timeout(ms(1));
        let call = lock.transaction_with(database.clone(), timeout, async |it, _| work(it));
        assert_eq!(kind(expect_soon("the timeout", call).await), ErrorKind::Timeout);
        assert!(lock.try_acquire().await.unwrap().is_held());

        let lock = blocking_lock(options.timeout(ms(1)));
        assert_eq!(kind(lock.transaction(database, |it, _| work(it))), ErrorKind::Timeout);
        assert!(lock.try_acquire().unwrap().is_held());
    }

    #[tokio::test]
    async fn g11_a_dropped_call_drops_its_transaction_and_releases_the_lock() {
        let lock = Fixture::memory().lock("a", ms(3_600_000)).await;
        let (database, (started, has_started)) =
            (Database::default(), tokio::sync::oneshot::channel());
        let call = lock.transaction(database.clone(), async |_, _| {
            started.send(()).unwrap();
            pending::<Result<(), AnyError>>().await
        });
        tokio::select! {
            result = call => panic!("the call ended with {result:?}"),
            _ = has_started => {}
        }
        assert_eq!(database.take_steps(), "begin fence drop");
        drop(expect_soon("the release", lock.acquire()).await.unwrap());
    }
}

#[cfg(feature = "memory")]
#[tokio::test]
async fn g12_a_lease_is_only_detached_outside_its_transactions() {
    let lock = Fixture::memory().lock("a", ms(30_000)).await;
    let detach = async |_: &mut Transaction, lease: &fencelock::Lease| {
        assert_eq!(lease.detach().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        Ok::<_, AnyError>(lease.check()?)
    };
    lock.transaction(Database::default(), detach).await.unwrap();
    let lease = lock.acquire().await.unwrap();
    lease.transaction(Database::default(), detach).await.unwrap();
    lease.detach().await.unwrap();
    assert_eq!(kind(lease.transaction(Database::default(), detach).await), ErrorKind::Lost);
}
