//! The deadline of a lease, and the limits that keep it from rising.

use std::time::Duration;

use crate::protocol::instant::Instant;
use crate::protocol::timing::{deadline, drift_margin};

/// The options of a lock that bound its lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) renew: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) min_hold: Duration,
}

/// The instants that decide how long a lease lasts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    /// The instant at which the holder got the lease, from which its limits count.
    pub(crate) began: Instant,
    /// The deadline of the grant. It can exceed `max_hold`, because a successor in a turn inherits
    /// the grant but has its own limits.
    pub(crate) of_grant: Instant,
    /// The end of a lease without automatic renewal, even if the backend's session lasts longer.
    pub(super) fixed: Instant,
    max_hold: Instant,
    /// A release before this instant keeps the lock unavailable until then.
    pub(crate) min_hold: Instant,
}

impl Deadline {
    /// Applies `limits` to a grant. Without renewals, the lease ends at the `fixed` instant.
    pub(super) fn new(of_grant: Instant, fixed: Instant, limits: Limits, now: Instant) -> Self {
        let fixed = if limits.renew { Instant::NEVER } else { fixed };
        let max_hold = limits.max_hold.map_or(Instant::NEVER, |max| now.plus(max));
        let min_hold = now.plus(limits.min_hold);
        Deadline { began: now, of_grant: of_grant.min(fixed), fixed, max_hold, min_hold }
    }

    pub(crate) fn get(&self) -> Instant {
        self.of_grant.min(self.max_hold)
    }

    /// Returns the limits, with the part of `min_hold` that remains at `now`.
    pub(crate) fn limits(&self, now: Instant) -> Limits {
        let max_hold = (self.max_hold < Instant::NEVER).then(|| self.began.until(self.max_hold));
        Limits { renew: self.renews(), max_hold, min_hold: now.until(self.min_hold) }
    }

    pub(super) fn renews(&self) -> bool {
        self.fixed == Instant::NEVER
    }

    /// Returns true if the deadline hasn't reached `max_hold` yet.
    pub(super) fn can_rise(&self) -> bool {
        self.of_grant < self.max_hold
    }

    /// Returns true if the lease has automatic renewals, and `max_hold` still allows them.
    pub(super) fn may_renew(&self, now: Instant) -> bool {
        self.renews() && now < self.max_hold
    }

    /// Disables `min_hold`, so that a release starts no cooldown.
    pub(crate) fn skip_min_hold(&mut self) {
        self.min_hold = Instant::default();
    }

    /// Raises the deadline as far as the limits allow.
    pub(super) fn raise(&mut self, until: Instant) {
        self.of_grant = self.of_grant.max(until.min(self.max_hold).min(self.fixed));
    }

    /// Returns the ttl to ask for, so that a lease with `own_ttl` lasts for `ttl` from now.
    pub(super) fn ttl_to_request(
        &self,
        ttl: Duration,
        own_ttl: Duration,
        now: Instant,
    ) -> Duration {
        let ttl_until = |end| now.until(end) + 2 * drift_margin(now.until(end));
        // The server never shortens a lease, so time beyond `max_hold` would block other waiters.
        let ttl = ttl.min(ttl_until(self.max_hold).max(own_ttl));
        // After a failover, the new primary may have missed the renewal that set this deadline, and
        // would expire the lease too soon.
        if deadline(now, ttl) < self.get() { ttl_until(self.get()) } else { ttl }
    }
}
