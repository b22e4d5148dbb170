//! Instants as plain numbers. `runtime::clock` adds the function that reads the clock.

use std::time::Duration;

/// An instant in nanoseconds since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(u64);

impl Instant {
    pub(crate) const NEVER: Instant = Instant(u64::MAX);

    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Instant(nanos)
    }

    pub(crate) const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Adds a duration, saturating at [`NEVER`](Instant::NEVER).
    pub(crate) fn plus(self, duration: Duration) -> Self {
        Instant(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time from `self` until `later`, or zero if `later` has passed.
    pub(crate) fn until(self, later: Instant) -> Duration {
        Duration::from_nanos(later.0.saturating_sub(self.0))
    }
}

/// A timer that fires at least this late indicates that the process was stalled. The timeout is
/// then extended by the same amount, to read the replies that arrived during the stall.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(50);
