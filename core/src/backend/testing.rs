//! Helpers for the protocol tests of all backends.

use std::future::Future;
use std::time::{Duration, Instant};

use crate::protocol::messages::{AcquireReply, Queued};
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The timeout for each wait in a test. It is generous, so that only a hang exceeds it, even on a
/// busy machine.
pub(crate) const HANG_TIMEOUT: Duration = ms(60_000);

pub(crate) const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

#[track_caller]
pub(crate) fn expect_granted(reply: AcquireReply) -> (Token, Validity) {
    match reply {
        AcquireReply::Granted(token, term) => (token, term),
        other => panic!("not granted: {other:?}"),
    }
}

#[track_caller]
pub(crate) fn expect_queued(reply: AcquireReply) -> Queued {
    match reply {
        AcquireReply::Queued(queued) => queued,
        other => panic!("not queued: {other:?}"),
    }
}

/// Waits for the future. After [`HANG_TIMEOUT`], panics with a message that includes `what`.
pub(crate) async fn expect_soon<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(HANG_TIMEOUT, future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Waits until the condition holds.
pub(crate) async fn wait_until<F: Future<Output = bool>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) {
    let start = Instant::now();
    while !expect_soon(what, condition()).await {
        assert!(start.elapsed() < HANG_TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(ms(2)).await;
    }
}
