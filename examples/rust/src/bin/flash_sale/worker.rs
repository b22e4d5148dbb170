//! One worker: buys one unit after another until the product is sold out.
//!
//! Each purchase reads the stock in one transaction and writes it in a second one.

use std::hash::{BuildHasher, RandomState};
use std::io::{Write, stdin, stdout};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use fencelock::blocking::{Client, Lease};
use fencelock::{ErrorKind, LockOptions};
use pico_args::Arguments;

use crate::AnyError;
use crate::shop::{Shop, sell, stock};

/// The ttl of workers that freeze. It is short, so that a short freeze outlasts it.
pub(crate) const SHORT_TTL: Duration = Duration::from_millis(200);
/// The average number of purchases for each freeze.
pub(crate) const FREEZE_INTERVAL: u64 = 20;

/// The protection and the faults of one sale.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scenario {
    NoLock,
    Lock,
    LockWithFreezes,
    FenceWithFreezes,
}

impl Scenario {
    pub(crate) const ALL: [Self; 4] =
        [Self::NoLock, Self::Lock, Self::LockWithFreezes, Self::FenceWithFreezes];

    pub(crate) fn title(self) -> &'static str {
        ["no lock", "a lock", "a lock, workers freeze", "the fence, workers freeze"][self as usize]
    }

    pub(crate) fn must_be_exact(self) -> bool {
        matches!(self, Self::Lock | Self::FenceWithFreezes)
    }
}

/// Runs a worker process.
pub(crate) fn run(mut arguments: Arguments) -> Result<(), AnyError> {
    let title: String = arguments.free_from_str()?;
    let folder: PathBuf = arguments.free_from_str()?;
    let scenario =
        Scenario::ALL.into_iter().find(|it| it.title() == title).ok_or("unknown sale")?;
    let shop = Shop::open(&folder)?;
    let client = Client::from_env()?;
    let lock = client.lock("product/123")?;
    let short_lock = client.lock_with("product/123", LockOptions::new().ttl(SHORT_TTL))?;
    let retry = |error| retry_if_lost(error, &client);
    while match scenario {
        Scenario::NoLock => buy(&shop, None, pay)?,
        Scenario::Lock => lock.with(|_| buy(&shop, None, pay))?,
        Scenario::LockWithFreezes => {
            short_lock.with(|_| buy(&shop, None, pay_or_freeze)).or_else(retry)?
        }
        Scenario::FenceWithFreezes => {
            short_lock.with(|lease| buy(&shop, Some(lease), pay_or_freeze)).or_else(retry)?
        }
    } {}
    Ok(())
}

/// Buys one unit. Returns false if the product is sold out.
fn buy(
    shop: &Shop,
    fence: Option<&Lease>,
    pay: fn() -> Result<(), AnyError>,
) -> Result<bool, AnyError> {
    let stock = shop.transaction(fence, stock)?;
    if stock > 0 {
        pay()?;
        // With the fence, this fails with `Lost` if a newer holder has written its token.
        shop.transaction(fence, |transaction| sell(transaction, stock - 1))?;
    }
    Ok(stock > 0)
}

/// Returns true if the worker has lost its lock and can retry. Propagates any other error.
fn retry_if_lost(error: AnyError, client: &Client) -> Result<bool, AnyError> {
    match error.downcast_ref::<fencelock::Error>().map(fencelock::Error::kind) {
        Some(ErrorKind::Lost) => Ok(true),
        // The server was too slow for such a short ttl. If it's gone, this fails too.
        Some(ErrorKind::Unavailable) => Ok(client.inspect("product/123").map(|_| true)?),
        _ => Err(error),
    }
}

/// Simulates the work between reading the stock and writing it.
fn pay() -> Result<(), AnyError> {
    thread::sleep(Duration::from_millis(1));
    Ok(())
}

/// Pays, but sometimes asks to be frozen first, at this worst possible moment.
fn pay_or_freeze() -> Result<(), AnyError> {
    if RandomState::new().hash_one(0).is_multiple_of(FREEZE_INTERVAL) {
        writeln!(stdout(), "freeze")?;
        stdin().read_line(&mut String::new())?;
    }
    pay()
}
