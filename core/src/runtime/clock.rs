//! The monotonic clock that deadlines are measured on. It keeps running while the machine is
//! suspended.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

pub(crate) use crate::protocol::instant::Instant;
use crate::protocol::instant::STALL_THRESHOLD;
use crate::runtime::unix;
pub(crate) use crate::runtime::unix::Alarm;

impl Instant {
    pub(crate) fn now() -> Self {
        Instant::from_nanos(unix::nanos_since_boot())
    }
}

/// Waits up to `duration` for `work`. Returns `None` on timeout.
///
/// If the process was stalled past the timeout, `work` gets another [`STALL_THRESHOLD`] to read a
/// reply that has already arrived.
pub(crate) async fn with_timeout<F: Future>(duration: Duration, work: F) -> Option<F::Output> {
    let end = Instant::now().plus(duration);
    let mut work = pin!(work);
    match timeout(duration, work.as_mut()).await {
        Ok(output) => Some(output),
        Err(_) if end.until(Instant::now()) >= STALL_THRESHOLD => {
            timeout(STALL_THRESHOLD, work).await.ok()
        }
        Err(_) => None,
    }
}

/// Returns the Unix time in microseconds, which local backends derive tokens from. Never use it for
/// a deadline, because the wall clock can jump.
pub(crate) fn unix_micros() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |d| u64::try_from(d.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g2_an_instant_saturates_instead_of_wrapping() {
        let now = Instant::now();
        assert_eq!(now.plus(Duration::MAX), Instant::NEVER);
        assert_eq!(Instant::NEVER.until(now), Duration::ZERO);
        assert_eq!(now.until(now.plus(Duration::from_millis(7))), Duration::from_millis(7));
    }

    #[tokio::test]
    async fn g2_the_alarm_wakes_at_its_instant_and_can_be_moved_earlier() {
        let mut alarm = Alarm::new().unwrap();
        let start = Instant::now();
        let far = tokio::time::timeout(
            Duration::from_millis(5),
            alarm.sleep_until(start.plus(Duration::from_secs(3600))),
        );
        assert!(far.await.is_err());
        alarm.sleep_until(start.plus(Duration::from_millis(20))).await.unwrap();
        assert!(start.until(Instant::now()) >= Duration::from_millis(20));
        alarm.sleep_until(start).await.unwrap();
    }
}
