//! The adapter for rusqlite.
//!
//! ```
//! use fencelock::{blocking::Client, fence::Dialect};
//! use fencelock_adapters::sqlite::Sqlite;
//!
//! let connection = rusqlite::Connection::open_in_memory()?;
//! connection.execute_batch(Dialect::Sqlite.create_table())?;
//! connection.execute_batch("CREATE TABLE orders (id integer PRIMARY KEY)")?;
//!
//! let lock = Client::connect("memory:")?.lock("product/123")?;
//! lock.transaction(Sqlite(&connection), |transaction, _lease| {
//!     transaction.execute("INSERT INTO orders DEFAULT VALUES", [])?;
//!     Ok::<_, Box<dyn std::error::Error>>(())
//! })?;
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```

use std::time::Duration;

use fencelock::blocking::Adapter;
use fencelock::fence::{DatabaseError, Dialect, Statement};
use rusqlite::types::Value;
use rusqlite::{Connection, Error, Result, Transaction, TransactionBehavior, params_from_iter};

/// A rusqlite connection for fenced transactions.
pub struct Sqlite<'a>(pub &'a Connection);

impl<'a> Adapter for Sqlite<'a> {
    type Transaction = Transaction<'a>;
    type Error = Error;

    fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    fn begin(&mut self, _: Option<Duration>) -> Result<Transaction<'a>> {
        // A deferred BEGIN never waits. The fence then takes the write lock, within its timeout.
        Transaction::new_unchecked(self.0, TransactionBehavior::Deferred)
    }

    fn execute(transaction: &mut Transaction<'a>, statement: &Statement) -> Result<Option<String>> {
        let mut prepared = transaction.prepare(statement.sql())?;
        let mut rows = prepared.query(params_from_iter(statement.values()))?;
        Ok(match rows.next()?.map(|row| row.get(0)).transpose()? {
            Some(Value::Text(text)) => Some(text),
            Some(Value::Integer(number)) => Some(number.to_string()),
            _ => None,
        })
    }

    fn commit(transaction: Transaction<'a>) -> Result<()> {
        transaction.commit()
    }

    fn rollback(transaction: Transaction<'a>) -> Result<()> {
        transaction.finish()
    }

    fn describe(error: &Error) -> DatabaseError {
        let code = error.sqlite_error().map(|error| error.extended_code.get().into());
        DatabaseError { sqlstate: None, code, message: error.to_string() }
    }
}
