//! Runs the seven scenarios of `tests/README.md` on both adapters.

// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

mod buyer;
mod shop;

use std::time::{Duration, Instant};

use fencelock::{ErrorKind, TransactionOptions};

use crate::buyer::{Entry, Outcome, Sql};
use crate::shop::Shop;

const ONE_SECOND: Duration = Duration::from_secs(1);

/// A scenario runs on a shop with one unit in stock, and returns the outcome of the buyer under test.
type Scenario = fn(&Shop) -> Outcome;

const SCENARIOS: [(&str, Scenario); 7] = [
    ("Overtaken before the fence", overtaken_before_the_fence),
    ("Paused after the read", |shop| paused_after_the_read(shop, &["y"])),
    ("Commit inside", commit_inside),
    ("Caught failure inside", caught_failure_inside),
    ("Open transaction", open_transaction),
    ("Two names", |shop| paused_after_the_read(shop, &["x", "y"])),
    ("Frozen holder", frozen_holder),
];

#[test]
#[ignore = "slow: make test-core"]
fn g11_rusqlite_sells_once_or_fails_slow() {
    check_scenarios("SQLite");
}

#[test]
#[ignore = "slow: make test-core"]
fn g11_tokio_postgres_sells_once_or_fails_slow() {
    check_scenarios("PostgreSQL");
}

#[test]
#[ignore = "slow: make test-core"]
fn g11_tokio_postgres_sells_once_or_fails_behind_pgbouncer_slow() {
    check_scenarios("PgBouncer");
}

#[test]
#[ignore = "slow: make test-core"]
fn g11_evict_stale_ends_the_transaction_of_a_frozen_holder_slow() {
    for database in ["PostgreSQL", "PgBouncer"] {
        let shop = Shop::open(database);
        let evicted = shop.buyer().transaction(Entry::default(), &mut |sql| {
            let stock = stock(sql)?;
            shop.end_lock();
            shop.buy_elsewhere(TransactionOptions::new().evict_stale(true)).unwrap();
            sell(sql, stock)
        });
        assert!(evicted.is_err(), "{database}");
        assert_eq!(shop.audit(), (1, 0), "{database}");
    }
}

#[test]
#[ignore = "slow: make test-core"]
fn g11_a_cancelled_transaction_rolls_back_and_frees_its_connection_slow() {
    let shop = Shop::open("PostgreSQL");
    let buyer = shop.buyer();
    buyer.cancel_after("INSERT INTO orders VALUES (1)");
    buyer.transaction(Entry::default(), &mut buy).unwrap();
    assert_eq!(shop.audit(), (1, 0));
}

fn check_scenarios(database: &str) {
    for (title, scenario) in SCENARIOS {
        let expected = match title {
            "Commit inside" => "UNFENCED",
            "Caught failure inside" if database != "SQLite" => "UNFENCED",
            "Open transaction" => "driver's error",
            "Frozen holder" => "TIMEOUT",
            _ => "sold once",
        };
        let shop = Shop::open(database);
        let outcome = scenario(&shop);
        let actual = match &outcome {
            Ok(()) if shop.audit() == (1, 0) => "sold once".to_owned(),
            Ok(()) => format!("orders and stock are {:?}", shop.audit()),
            Err(_) => kind(&outcome).map_or("driver's error".into(), |kind| kind.to_string()),
        };
        assert_eq!(actual, expected, "{title}: {outcome:?}");
    }
}

fn kind(outcome: &Outcome) -> Option<ErrorKind> {
    Some(outcome.as_ref().err()?.downcast_ref::<fencelock::Error>()?.kind())
}

fn stock(sql: Sql<'_>) -> Outcome<i64> {
    Ok(sql("SELECT stock FROM product")?.unwrap())
}

/// Sells a unit if `stock` has one, without reading the stock again.
fn sell(sql: Sql<'_>, stock: i64) -> Outcome {
    if stock > 0 {
        sql(&format!("UPDATE product SET stock = {}", stock - 1))?;
        sql("INSERT INTO orders VALUES (1)")?;
    }
    Ok(())
}

fn buy(sql: Sql<'_>) -> Outcome {
    sell(sql, stock(sql)?)
}

fn overtaken_before_the_fence(shop: &Shop) -> Outcome {
    let overtake = || {
        shop.end_lock();
        shop.buy_elsewhere(TransactionOptions::new()).unwrap();
    };
    let entry = Entry { before_begin: Some(&overtake), ..Entry::default() };
    shop.buyer().transaction(entry, &mut buy)
}

fn paused_after_the_read(shop: &Shop, names: &[&str]) -> Outcome {
    shop.buyer().transaction(Entry { names, ..Entry::default() }, &mut |sql| {
        let stock = stock(sql)?;
        shop.end_lock();
        let blocked = shop.buy_elsewhere(TransactionOptions::new().timeout(ONE_SECOND));
        assert_eq!(kind(&blocked), Some(ErrorKind::Timeout), "{blocked:?}");
        sell(sql, stock)
    })?;
    shop.buy_elsewhere(TransactionOptions::new())
}

fn commit_inside(shop: &Shop) -> Outcome {
    shop.buyer().transaction(Entry::default(), &mut |sql| {
        sql("COMMIT")?;
        let stock = stock(sql)?;
        shop.end_lock();
        shop.buy_elsewhere(TransactionOptions::new()).unwrap();
        sell(sql, stock)
    })
}

fn caught_failure_inside(shop: &Shop) -> Outcome {
    shop.buyer().transaction(Entry::default(), &mut |sql| {
        buy(sql)?;
        sql("INSERT INTO orders VALUES (NULL)").unwrap_err();
        Ok(())
    })
}

fn open_transaction(shop: &Shop) -> Outcome {
    let buyer = shop.buyer();
    buyer.sql("BEGIN").unwrap();
    stock(&|sql| buyer.sql(sql)).unwrap();
    shop.buy_elsewhere(TransactionOptions::new()).unwrap();
    buyer.transaction(Entry::default(), &mut buy)
}

/// Returns the outcome of the buyer that waits for the frozen holder.
fn frozen_holder(shop: &Shop) -> Outcome {
    let mut outcome = Ok(());
    let mut freeze = |_: Sql<'_>| {
        shop.end_lock();
        let start = Instant::now();
        outcome = shop.buy_elsewhere(TransactionOptions::new().timeout(ONE_SECOND));
        // The upper bound is below rusqlite's own busy timeout of 5 s.
        let waited = start.elapsed();
        assert!((ONE_SECOND..4 * ONE_SECOND).contains(&waited), "{waited:?}");
        Ok(())
    };
    shop.buyer().transaction(Entry::default(), &mut freeze).unwrap();
    outcome
}
