//! Draws one code under the lock, in each thread. This file is the example.

use std::time::{Duration, Instant};

use fencelock::Token;
use fencelock::blocking::Lock;

use crate::AnyError;
use crate::sequence::{Code, Sequence};

/// The name of the lock for drawing order codes.
pub(crate) const LOCK_NAME: &str = "order-code";

/// The code for one order.
pub(crate) struct Draw {
    pub(crate) code: Code,
    /// The fencing token of the lease for this code. `None` without a lock.
    pub(crate) token: Option<Token>,
    /// The time that the thread waited for the lock.
    pub(crate) waited: Duration,
}

/// Draws the next code.
pub(crate) fn draw(lock: Option<&Lock>, sequence: &Sequence) -> Result<Draw, AnyError> {
    let Some(lock) = lock else {
        let code = sequence.draw(|| Ok(()))?;
        return Ok(Draw { code, token: None, waited: Duration::ZERO });
    };

    let started = Instant::now();
    let lease = lock.acquire()?; // an error from here on drops the lease, which releases it
    let waited = started.elapsed();
    let token = lease.token();
    // If the lease is lost after the last code was read, another thread may already be drawing the
    // next one. `check` then fails, and this thread writes nothing.
    let code = sequence.draw(|| Ok(lease.check()?))?;
    // Use the code only if the release succeeds. Otherwise the lease may have been lost during the
    // write, and another thread may have drawn the same code.
    lease.release()?;
    Ok(Draw { code, token: Some(token), waited })
}
