//! One blocking interface to both adapters, so that each scenario is written once.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fencelock::fence::{DatabaseError, Dialect, Statement};
use fencelock::{Adapter, Client, TransactionOptions, blocking};
use fencelock_adapters::postgresql::Postgresql;
use fencelock_adapters::sqlite::Sqlite;
use rusqlite::OptionalExtension;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Mutex, oneshot};
use tokio::task::block_in_place;
use tokio_postgres::{Config, NoTls};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Runs a statement, and returns the number in its first row.
pub(crate) type Sql<'a> = &'a dyn Fn(&str) -> Outcome<Option<i64>>;

/// The way in which a buyer enters its transaction.
pub(crate) struct Entry<'a> {
    pub(crate) names: &'a [&'a str],
    pub(crate) options: TransactionOptions,
    /// Runs once, between the acquire and the first BEGIN.
    pub(crate) before_begin: Option<&'a dyn Fn()>,
}

impl Default for Entry<'_> {
    fn default() -> Self {
        Entry { names: &["y"], options: TransactionOptions::new(), before_begin: None }
    }
}

pub(crate) enum Connection {
    Sqlite(rusqlite::Connection),
    Postgresql(Postgresql, Runtime),
}

impl Connection {
    pub(crate) fn sqlite(path: &Path) -> Self {
        let connection = rusqlite::Connection::open(path).unwrap();
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF").unwrap();
        Connection::Sqlite(connection)
    }

    pub(crate) fn postgresql(config: &Config) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (client, connection) = runtime.block_on(config.connect(NoTls)).unwrap();
        runtime.spawn(connection);
        Connection::Postgresql(Postgresql(Arc::new(Mutex::new(client))), runtime)
    }

    pub(crate) fn sql(&self, sql: &str) -> Outcome<Option<i64>> {
        match self {
            Connection::Sqlite(connection) => run_on_sqlite(connection, sql),
            Connection::Postgresql(database, runtime) => {
                runtime.block_on(async { run_on_postgresql(&*database.0.lock().await, sql).await })
            }
        }
    }
}

fn run_on_sqlite(connection: &rusqlite::Connection, sql: &str) -> Outcome<Option<i64>> {
    Ok(connection.query_row(sql, [], |row| row.get(0)).optional()?)
}

async fn run_on_postgresql(client: &tokio_postgres::Client, sql: &str) -> Outcome<Option<i64>> {
    Ok(client.query_typed(sql, &[]).await?.first().map(|row| row.get(0)))
}

pub(crate) struct Buyer {
    /// The URL of the locks.
    pub(crate) url: String,
    pub(crate) connection: Connection,
}

impl Buyer {
    /// Runs a statement without a lock.
    pub(crate) fn sql(&self, sql: &str) -> Outcome<Option<i64>> {
        self.connection.sql(sql)
    }

    pub(crate) fn transaction(
        &self,
        Entry { names, options, before_begin }: Entry<'_>,
        work: &mut dyn FnMut(Sql<'_>) -> Outcome,
    ) -> Outcome {
        match &self.connection {
            Connection::Sqlite(connection) => {
                let lock = blocking::Client::connect(&self.url)?.lock_all(names)?;
                let adapter = Hooked { adapter: Sqlite(connection), before_begin };
                lock.transaction_with(adapter, options, |transaction, _| {
                    work(&|sql| run_on_sqlite(transaction, sql))
                })
            }
            Connection::Postgresql(database, runtime) => runtime.block_on(async {
                let lock = Client::connect(&self.url).await?.lock_all(names)?;
                let adapter = Hooked { adapter: database.clone(), before_begin };
                lock.transaction_with(adapter, options, async |transaction, _| {
                    let run =
                        |sql: &str| Handle::current().block_on(run_on_postgresql(transaction, sql));
                    block_in_place(|| work(&run))
                })
                .await
            }),
        }
    }

    /// Spawns a task that runs `sql` in a fenced transaction, and aborts the task before the commit.
    pub(crate) fn cancel_after(&self, sql: &'static str) {
        let Connection::Postgresql(database, runtime) = &self.connection else {
            panic!("only an async transaction can be cancelled");
        };
        let lock = runtime.block_on(Client::connect(&self.url)).unwrap().lock("y").unwrap();
        let (database, (written, is_written)) = (database.clone(), oneshot::channel());
        let task = runtime.spawn(async move {
            lock.transaction(database, async |transaction, _| {
                written.send(run_on_postgresql(transaction, sql).await?).unwrap();
                pending::<Outcome>().await
            })
            .await
        });
        runtime.block_on(is_written).unwrap();
        task.abort();
        assert!(runtime.block_on(task).unwrap_err().is_cancelled());
    }
}

/// An adapter that calls a function before its first BEGIN.
struct Hooked<'a, A> {
    adapter: A,
    before_begin: Option<&'a dyn Fn()>,
}

/// Implements the async or the blocking trait for [`Hooked`].
macro_rules! forward {
    ($trait:path $(, $async:ident, $await:ident)?) => {
        impl<A: $trait> $trait for Hooked<'_, A> {
            type Transaction = A::Transaction;
            type Error = A::Error;

            fn dialect(&self) -> Dialect {
                self.adapter.dialect()
            }

            $($async)? fn begin(
                &mut self,
                timeout: Option<Duration>,
            ) -> Result<A::Transaction, A::Error> {
                if let Some(hook) = self.before_begin.take() {
                    hook();
                }
                self.adapter.begin(timeout)$(.$await)?
            }

            $($async)? fn execute(
                transaction: &mut A::Transaction,
                statement: &Statement,
            ) -> Result<Option<String>, A::Error> {
                A::execute(transaction, statement)$(.$await)?
            }

            $($async)? fn commit(transaction: A::Transaction) -> Result<(), A::Error> {
                A::commit(transaction)$(.$await)?
            }

            $($async)? fn rollback(transaction: A::Transaction) -> Result<(), A::Error> {
                A::rollback(transaction)$(.$await)?
            }

            fn describe(error: &A::Error) -> DatabaseError {
                A::describe(error)
            }
        }
    };
}

forward!(Adapter, async, await);
forward!(blocking::Adapter);
