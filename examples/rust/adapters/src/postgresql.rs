//! The adapter for tokio-postgres.
//!
//! A mutex lends the connection to one transaction at a time. If you have a pool, replace the
//! mutex's guard with the pool's connection.
//!
//! ```
//! use fencelock_adapters::postgresql::Postgresql;
//!
//! type AnyError = Box<dyn std::error::Error + Send + Sync>;
//!
//! async fn order(lock: &fencelock::Lock, database: Postgresql) -> Result<u64, AnyError> {
//!     lock.transaction(database, async |transaction, _lease| {
//!         Ok(transaction.execute("INSERT INTO orders DEFAULT VALUES", &[]).await?)
//!     })
//!     .await
//! }
//! ```

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use fencelock::Adapter;
use fencelock::fence::{DatabaseError, Dialect, Statement};
use futures_util::FutureExt;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

/// A tokio-postgres connection for fenced transactions. It is cheap to clone.
#[derive(Clone)]
pub struct Postgresql(pub Arc<Mutex<Client>>);

/// An open transaction. Unlike the driver's own type, it owns its connection.
pub struct Transaction {
    client: OwnedMutexGuard<Client>,
    is_open: bool,
}

impl Transaction {
    async fn end(mut self, command: &str) -> Result<(), Error> {
        self.is_open = false;
        self.client.batch_execute(command).await
    }
}

impl Deref for Transaction {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if self.is_open {
            // The first poll queues the statement, ahead of the connection's next user.
            self.client.batch_execute("ROLLBACK").now_or_never();
        }
    }
}

impl Adapter for Postgresql {
    type Transaction = Transaction;
    type Error = Error;

    fn dialect(&self) -> Dialect {
        Dialect::Postgresql
    }

    async fn begin(&mut self, _: Option<Duration>) -> Result<Transaction, Error> {
        let transaction = Transaction { client: self.0.clone().lock_owned().await, is_open: true };
        // In a transaction that has already run a query, a plain BEGIN only warns. This one fails.
        transaction.batch_execute("BEGIN NOT DEFERRABLE").await?;
        Ok(transaction)
    }

    async fn execute(
        transaction: &mut Transaction,
        statement: &Statement,
    ) -> Result<Option<String>, Error> {
        let values = statement.values().iter().map(|value| (value as _, Type::TEXT));
        let values: Vec<(&(dyn ToSql + Sync), Type)> = values.collect();
        // This takes one round trip and prepares no named statement, so it also suits PgBouncer.
        let rows = transaction.query_typed(&statement.numbered_sql(), &values).await?;
        rows.first().map_or(Ok(None), |row| row.try_get(0))
    }

    async fn commit(transaction: Transaction) -> Result<(), Error> {
        transaction.end("COMMIT").await
    }

    async fn rollback(transaction: Transaction) -> Result<(), Error> {
        transaction.end("ROLLBACK").await
    }

    fn describe(error: &Error) -> DatabaseError {
        DatabaseError {
            sqlstate: error.code().map(|state| state.code().to_owned()),
            code: None,
            message: error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string),
        }
    }
}
