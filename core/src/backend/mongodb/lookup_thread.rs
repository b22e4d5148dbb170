//! Keeps one thread for the driver's lookups of host names.
//!
//! The driver looks names up in tokio's pool of blocking threads. That pool panics if it is empty and
//! the system can't start a thread, and the panic would end the driver's monitoring for good.

use std::panic::catch_unwind;

use crate::error::{Error, Result};
use crate::runtime::engine::{IDLE_THREAD_TIMEOUT, NO_THREAD};

/// Makes sure that the pool has a thread, which then stays for [`IDLE_THREAD_TIMEOUT`].
pub(super) fn start() -> Result<()> {
    catch_unwind(|| drop(tokio::task::spawn_blocking(|| ())))
        .map_err(|_| Error::unavailable(NO_THREAD))
}

/// Keeps one thread of the pool from ending. Runs until the future is dropped.
pub(super) async fn keep() {
    loop {
        // Idle threads take turns, so a shorter interval would keep two of them.
        tokio::time::sleep(IDLE_THREAD_TIMEOUT * 11 / 20).await;
        let _ = start();
    }
}
