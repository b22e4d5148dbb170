//! Counts to 1,000 in a file, together with all other programs that take the same lock.
//! `FENCELOCK_URL` says where the lock is kept.

use std::error::Error;
use std::time::Duration;
use std::{fs, thread};

use fencelock::LockOptions;
use fencelock::blocking::Client;

const COUNTER: &str = "counter.txt";

/// Returns false once the count is complete. Without a lock, two programs would lose updates.
fn increment() -> Result<bool, Box<dyn Error>> {
    let count: u32 = if fs::exists(COUNTER)? { fs::read_to_string(COUNTER)?.parse()? } else { 0 };
    if count >= 1000 {
        return Ok(false);
    }
    thread::sleep(Duration::from_millis(1)); // your work
    fs::write(COUNTER, (count + 1).to_string())?;
    Ok(true)
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::from_env()?;
    let lock = client.lock_with("counter", LockOptions::new().timeout(Duration::from_secs(60)))?;
    let mut share = 0;
    // `with` renews the lock until the closure has ended, and returns the closure's result.
    while lock.with(|_lease| increment())? {
        share += 1;
    }
    println!("Rust counted {share}");
    Ok(())
}
