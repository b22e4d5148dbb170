//! The shop's database: one product and its orders.

use std::path::Path;
use std::time::Duration;

use fencelock::blocking::Lease;
use fencelock::fence::Dialect;
use fencelock_adapters::sqlite::Sqlite;
use rusqlite::Connection;

use crate::AnyError;

pub(crate) struct Shop(Connection);

impl Shop {
    pub(crate) fn create(folder: &Path, stock: u64) -> Result<(), AnyError> {
        let shop = Shop::open(folder)?.0;
        shop.execute_batch(Dialect::Sqlite.create_table())?;
        shop.execute_batch(
            "CREATE TABLE product (stock INTEGER NOT NULL);
             CREATE TABLE orders (id INTEGER PRIMARY KEY);",
        )?;
        shop.execute("INSERT INTO product (stock) VALUES (?1)", [stock as i64])?;
        Ok(())
    }

    pub(crate) fn open(folder: &Path) -> Result<Self, AnyError> {
        let shop = Connection::open(folder.join("shop.db"))?;
        shop.busy_timeout(Duration::from_secs(30))?;
        // The data doesn't have to survive a crash of the machine.
        shop.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF;")?;
        Ok(Shop(shop))
    }

    /// Runs `work` in a transaction. With a lease, the transaction is fenced.
    pub(crate) fn transaction<T>(
        &self,
        lease: Option<&Lease>,
        work: impl FnOnce(&Connection) -> Result<T, AnyError>,
    ) -> Result<T, AnyError> {
        if let Some(lease) = lease {
            return lease.transaction(Sqlite(&self.0), |transaction, _| work(transaction));
        }
        let transaction = self.0.unchecked_transaction()?;
        let value = work(&transaction)?;
        transaction.commit()?;
        Ok(value)
    }

    /// Returns the number of orders, and the stock that is left.
    pub(crate) fn audit(&self) -> Result<(u64, u64), AnyError> {
        let count: i64 = self.0.query_one("SELECT count(*) FROM orders", [], |row| row.get(0))?;
        Ok((count as u64, u64::try_from(stock(&self.0)?)?))
    }
}

pub(crate) fn stock(transaction: &Connection) -> Result<i64, AnyError> {
    Ok(transaction.query_one("SELECT stock FROM product", [], |row| row.get(0))?)
}

/// Writes the stock that is left after the sale of one unit, as most programs do.
pub(crate) fn sell(transaction: &Connection, left: i64) -> Result<(), AnyError> {
    transaction.execute("UPDATE product SET stock = ?1", [left])?;
    transaction.execute("INSERT INTO orders DEFAULT VALUES", [])?;
    Ok(())
}
