//! The clock of all deadlines. It also counts while the machine is suspended, and can't be set.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::runtime::unix;
pub(crate) use crate::runtime::unix::Alarm;

/// An instant in nanoseconds since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(u64);

impl Instant {
    pub(crate) const NEVER: Instant = Instant(u64::MAX);

    pub(crate) fn now() -> Self {
        Instant(unix::nanos_since_boot())
    }

    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Instant(nanos)
    }

    pub(crate) const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Adds a span. A result beyond the range is [`NEVER`](Instant::NEVER).
    pub(crate) fn plus(self, span: Duration) -> Self {
        Instant(self.0.saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time from `self` until `later`, or zero if `later` has passed.
    pub(crate) fn until(self, later: Instant) -> Duration {
        Duration::from_nanos(later.0.saturating_sub(self.0))
    }
}

/// The delay from which a late wake-up means that the process was stopped. Answers that arrived
/// meanwhile get the same time to be read.
pub(crate) const STOPPED: Duration = Duration::from_millis(50);

/// Waits for `work`, but at most `limit`.
///
/// If the whole process was stopped, an answer that arrived meanwhile still counts.
pub(crate) async fn with_timeout<F: Future>(limit: Duration, work: F) -> Option<F::Output> {
    let end = Instant::now().plus(limit);
    let mut work = pin!(work);
    match timeout(limit, work.as_mut()).await {
        Ok(output) => Some(output),
        Err(_) if end.until(Instant::now()) >= STOPPED => timeout(STOPPED, work).await.ok(),
        Err(_) => None,
    }
}

/// Returns the microseconds since 1970. Backends without a server make tokens from them. Never use
/// them for a deadline.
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
            alarm.until(start.plus(Duration::from_secs(3600))),
        );
        assert!(far.await.is_err());
        alarm.until(start.plus(Duration::from_millis(20))).await.unwrap();
        assert!(start.until(Instant::now()) >= Duration::from_millis(20));
        alarm.until(start).await.unwrap();
    }
}
