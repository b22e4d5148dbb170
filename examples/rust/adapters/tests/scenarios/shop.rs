//! A database of its own with one unit in stock, and the locks for it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, process, thread};

use fencelock::TransactionOptions;
use fencelock::blocking::Client;
use fencelock::fence::Dialect;
use tempfile::TempDir;
use tokio_postgres::Config;

use crate::buyer::{Buyer, Connection, Entry, Outcome};

pub(crate) struct Shop {
    /// The name of the database and of the locks' namespace.
    name: String,
    locks: Client,
    database: Database,
}

enum Database {
    Sqlite(TempDir),
    Postgresql(Box<Config>),
}

fn server(service: &str) -> Config {
    let variable = format!("FENCELOCK_TEST_{}_URL", service.to_uppercase());
    let url = env::var(&variable);
    url.unwrap_or_else(|_| panic!("{variable} is not set; use `testkit run`")).parse().unwrap()
}

impl Shop {
    /// Creates a shop on `database`, which is a name from the table's second column.
    pub(crate) fn open(database: &str) -> Self {
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        let name = format!("rust_{}_{}", process::id(), NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let (dialect, database) = if database == "SQLite" {
            (Dialect::Sqlite, Database::Sqlite(tempfile::tempdir().unwrap()))
        } else {
            let admin = Connection::postgresql(&server("PostgreSQL"));
            admin.sql(&format!("CREATE DATABASE {name}")).unwrap();
            let config = server(database).dbname(&name).clone();
            (Dialect::Postgresql, Database::Postgresql(Box::new(config)))
        };
        let locks = Client::connect(&format!("memory:{name}")).unwrap();
        let shop = Shop { name, locks, database };
        let buyer = shop.buyer();
        for statement in [
            dialect.create_table(),
            "CREATE TABLE product (stock bigint NOT NULL)",
            "CREATE TABLE orders (units bigint NOT NULL)",
            "INSERT INTO product VALUES (1)",
        ] {
            buyer.sql(statement).unwrap();
        }
        shop
    }

    /// Returns a buyer with a new connection.
    pub(crate) fn buyer(&self) -> Buyer {
        let connection = match &self.database {
            Database::Sqlite(folder) => Connection::sqlite(&folder.path().join("shop.db")),
            Database::Postgresql(config) => Connection::postgresql(config),
        };
        Buyer { url: format!("memory:{}", self.name), connection }
    }

    /// Ends the lock that all buyers share, as if its holder had been paused for too long.
    pub(crate) fn end_lock(&self) {
        assert!(self.locks.force_release("y").unwrap());
    }

    /// Lets another buyer buy on another thread, and waits for the outcome.
    pub(crate) fn buy_elsewhere(&self, options: TransactionOptions) -> Outcome {
        let buy =
            || self.buyer().transaction(Entry { options, ..Entry::default() }, &mut crate::buy);
        thread::scope(|scope| scope.spawn(buy).join().unwrap())
    }

    /// Returns the number of orders, and the stock that is left.
    pub(crate) fn audit(&self) -> (i64, i64) {
        let buyer = self.buyer();
        let read = |query| buyer.sql(query).unwrap().unwrap();
        (read("SELECT count(*) FROM orders"), read("SELECT stock FROM product"))
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        if let Database::Postgresql(_) = self.database {
            let admin = Connection::postgresql(&server("PostgreSQL"));
            admin.sql(&format!("DROP DATABASE {} WITH (FORCE)", self.name)).unwrap();
        }
    }
}
