//! One worker: buys one unit after another until the product is sold out.
//!
//! Each purchase reads the stock in one transaction and writes it in a second one.

use std::hash::{BuildHasher, RandomState};
use std::io::{Write, stdin, stdout};
use std::path::PathBuf;
use std::time::Duration;

use fencelock::blocking::{Client, Lease};
use fencelock::{ErrorKind, LockOptions};
use pico_args::Arguments;

use crate::AnyError;
use crate::shop::{Shop, sell, stock};

/// The time until the lock expires without renewal.
const TTL: Duration = Duration::from_millis(200);

/// The protection of the stock against concurrent workers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Protection {
    NoLock,
    PlainLock,
    Transaction,
}

impl Protection {
    pub(crate) const ALL: [Protection; 3] =
        [Protection::NoLock, Protection::PlainLock, Protection::Transaction];

    pub(crate) fn name(self) -> &'static str {
        ["no-lock", "plain-lock", "transaction"][self as usize]
    }

    pub(crate) fn title(self) -> &'static str {
        ["no lock", "a plain lock", "lock and transaction"][self as usize]
    }
}

/// Runs a worker process.
pub(crate) fn run(mut arguments: Arguments) -> Result<(), AnyError> {
    let name: String = arguments.free_from_str()?;
    let folder: PathBuf = arguments.free_from_str()?;
    let protection = Protection::ALL
        .into_iter()
        .find(|protection| protection.name() == name)
        .ok_or("unknown protection")?;
    let shop = Shop::open(&folder)?;
    let client = Client::from_env()?;
    let lock = client.lock_with("product/123", LockOptions::new().ttl(TTL))?;
    let retry = |error| retry_if_lost(error, &client);
    while match protection {
        Protection::NoLock => buy(&shop, None)?,
        Protection::PlainLock => lock.with(|_| buy(&shop, None)).or_else(retry)?,
        Protection::Transaction => lock.with(|lease| buy(&shop, Some(lease))).or_else(retry)?,
    } {}
    Ok(())
}

/// Buys one unit. Returns false if the product is sold out.
fn buy(shop: &Shop, lease: Option<&Lease>) -> Result<bool, AnyError> {
    let stock = shop.transaction(lease, stock)?;
    inject_fault()?;
    if stock > 0 {
        // With a lease, this fails with `Lost` if another worker has been in between.
        shop.transaction(lease, |transaction| sell(transaction, stock - 1))?;
    }
    Ok(stock > 0)
}

/// Returns true if the worker has lost its lock, and can start again. Returns any other error.
fn retry_if_lost(error: AnyError, client: &Client) -> Result<bool, AnyError> {
    match error.downcast_ref::<fencelock::Error>().map(fencelock::Error::kind) {
        Some(ErrorKind::Lost) => Ok(true),
        // The server was too slow for such a short ttl. If it's gone, this fails too.
        Some(ErrorKind::Unavailable) => Ok(client.inspect("product/123").map(|_| true)?),
        _ => Err(error),
    }
}

/// Sometimes asks to be paused or killed right here, after reading the stock and before writing it.
fn inject_fault() -> Result<(), AnyError> {
    let fault = match RandomState::new().hash_one(0) % 40 {
        0 | 1 => "pause",
        2 => "kill",
        _ => return Ok(()),
    };
    writeln!(stdout(), "{fault}")?;
    stdin().read_line(&mut String::new())?;
    Ok(())
}
