//! The options of a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::table::LOCK;
use crate::config::settings::Settings;
use crate::diagnostics::ADVICE;
use crate::error::{Error, Result};
use crate::protocol::lease::Limits;
use crate::protocol::messages::NO_LIMIT;
use crate::protocol::timeouts::{connect_wait, job_wait};

/// A renewed lease needs no long ttl, so a longer one is probably meant in milliseconds.
const LONGEST_USUAL_TTL: Duration = Duration::from_secs(3600);
pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// The options of a lock. [`Client::lock_with`](crate::Client::lock_with) checks them before any
/// I/O.
///
/// | option | default | allowed |
/// |---|---|---|
/// | `timeout` | none: wait forever | 0 to 10 years; 0 makes one attempt |
/// | `ttl` | 30 s | 100 ms to 24 h, whole milliseconds (rounded down) |
/// | `renew` | `true` | with `false`, the lease expires after its ttl |
/// | `max_hold` | none | at least 100 ms |
/// | `min_hold` | none | up to 24 h; not with ZooKeeper |
/// | `limit` | 1 | 1 to 1,000,000 |
/// | `shared` | no | can't be combined with `limit` |
/// | `fair` | `false`: clients take turns | with `true`, clients alternate after each caller |
/// | `metadata` | host, pid, language | up to 256 bytes without control characters |
/// | `group` | the name up to its first `/` or `:` | same limits as `metadata` |
#[derive(Clone, Debug)]
pub struct LockOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) ttl: Duration,
    pub(crate) renew: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) min_hold: Duration,
    pub(super) limit: Option<u32>,
    pub(super) is_shared: bool,
    pub(crate) fair: bool,
    pub(crate) metadata: Option<Arc<str>>,
    pub(crate) group: Option<Arc<str>>,
    pub(crate) is_job: bool,
    /// The time for which a job waits for its answer, or zero. [`Self::validate`] sets it.
    pub(crate) job_wait: Duration,
    /// The least time for which a call waits for its client's first connection.
    pub(crate) connect_wait: Duration,
}

impl Default for LockOptions {
    fn default() -> Self {
        LockOptions {
            timeout: None,
            ttl: DEFAULT_TTL,
            renew: true,
            max_hold: None,
            min_hold: Duration::ZERO,
            limit: None,
            is_shared: false,
            fair: false,
            metadata: None,
            group: None,
            is_job: false,
            job_wait: Duration::ZERO,
            connect_wait: Duration::ZERO,
        }
    }
}

impl LockOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long [`acquire`](crate::Lock::acquire) and [`with`](crate::Lock::with) wait for the
    /// lock. The range is 0 to 10 years. By default, they wait forever.
    ///
    /// Zero makes one attempt. The timeout of [`acquire_timeout`](crate::Lock::acquire_timeout)
    /// overrides this option, and [`try_acquire`](crate::Lock::try_acquire) ignores it.
    #[must_use]
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self
    }

    /// Sets how long the backend keeps a lease without renewal. Default 30 s; 100 ms to 24 h.
    ///
    /// If the holder crashes, the lock stays unavailable for up to this long.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Turns renewals by the watchdog on or off. Default `true`.
    ///
    /// With `false`, the lease expires after its ttl, unless [`Lease::renew`](crate::Lease::renew)
    /// extends it to a full ttl again.
    #[must_use]
    pub fn renew(mut self, renew: bool) -> Self {
        self.renew = renew;
        self
    }

    /// Sets the maximum time that a lease may be held, even if it is renewed. Default: none.
    ///
    /// When that time is over, the lease is lost and fencelock frees the lock, which protects you
    /// from a hang or a missed release. The minimum is 100 ms. This option doesn't change the ttl,
    /// which still determines how long a crashed holder blocks the lock.
    #[must_use]
    pub fn max_hold(mut self, max_hold: impl Into<Option<Duration>>) -> Self {
        self.max_hold = max_hold.into();
        self
    }

    /// Sets the minimum time that the lock stays unavailable once it is acquired. Default: none.
    ///
    /// If you release the lease before that time is over, the call returns at once, but the lock
    /// stays unavailable (in *cooldown*) for the remainder. A short job therefore runs only once,
    /// even if all your servers start it at the same time.
    ///
    /// So that a stall of the server doesn't drop the job, a single attempt waits for its answer
    /// for as long as `min_hold`, but for at least 5 s and at most 30 s. If you have set
    /// [`request_timeout`](crate::ClientOptions::request_timeout), that limit applies instead.
    ///
    /// If the holder crashes, there is no cooldown.
    #[must_use]
    pub fn min_hold(mut self, min_hold: impl Into<Option<Duration>>) -> Self {
        self.min_hold = min_hold.into().unwrap_or_default();
        self
    }

    /// Sets the maximum number of concurrent holders. Default 1: an exclusive lock.
    ///
    /// With a higher limit, the lock is a semaphore. If locks with different limits use the same
    /// name, an acquire must satisfy both its own limit and those of all current holders.
    #[must_use]
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Makes this a shared (read) lock.
    ///
    /// Any number of readers can hold a name at the same time. An exclusive lock with the same name
    /// acts as the write lock.
    #[must_use]
    pub fn shared(mut self) -> Self {
        self.is_shared = true;
        self
    }

    /// Sets whether the lock returns to the server's queue after each caller. Default `false`.
    ///
    /// If all callers of an exclusive lock are fair, a client's next caller waits for the holder and
    /// at most two more callers of each other client. That isn't FIFO across clients; see
    /// [G5](crate::contract#g5-order).
    ///
    /// By default, clients take turns, which is much faster under contention: a release passes the
    /// lock straight to this client's next waiter, for [a short turn](crate::contract#turns). Each
    /// caller gets its own token and finds out about a loss at its release, but
    /// [`inspect`](crate::Client::inspect) shows the token and trace of the turn's first caller.
    ///
    /// A lock is always fair with `shared`, a `limit` above 1, `min_hold` or `renew(false)`, and on
    /// `file:` and `memory:`.
    #[must_use]
    pub fn fair(mut self, fair: bool) -> Self {
        self.fair = fair;
        self
    }

    /// Sets a short description that [`inspect`](crate::Client::inspect) shows with the holder.
    /// Default: host, process id and language.
    #[must_use]
    pub fn metadata(mut self, text: impl Into<Arc<str>>) -> Self {
        self.metadata = Some(text.into());
        self
    }

    /// Sets the group that this lock belongs to in [`Client::stats`](crate::Client::stats).
    /// Default: the name up to its first `/` or `:`.
    #[must_use]
    pub fn group(mut self, group: impl Into<Arc<str>>) -> Self {
        self.group = Some(group.into());
        self
    }

    /// Marks the lock of a job that is skipped if the lock is busy, so that it waits for its answer
    /// even without [`min_hold`](Self::min_hold). Only bindings call it.
    #[doc(hidden)]
    #[must_use]
    pub fn job(mut self) -> Self {
        self.is_job = true;
        self
    }

    /// Validates these lock options against their allowed ranges and the client's settings.
    pub(crate) fn validate(mut self, settings: &Settings) -> Result<Self> {
        LOCK.check_numbers(&self)?;
        LOCK.check_texts(&self)?;
        self.ttl = settings.check_ttl(self.ttl)?;
        self.min_hold = settings.check_min_hold(self.min_hold)?;
        if self.is_shared && self.limit.is_some() {
            return Err(Error::invalid("shared and limit can't be combined"));
        }
        if self.holder_limit() > 1 {
            settings.check_multiple_holders_supported()?;
        }
        // Decided here, because a lock with several names changes its options while it acquires.
        self.fair |= !self.can_take_turns(settings);
        if self.is_job || !self.min_hold.is_zero() {
            let given = settings.has_request_timeout.then_some(settings.request_timeout);
            self.job_wait = given.unwrap_or_else(|| job_wait(self.min_hold));
        }
        self.connect_wait = connect_wait(settings.connect_timeout, self.min_hold);
        self.warn_once_about_long_ttl();
        Ok(self)
    }

    fn warn_once_about_long_ttl(&self) {
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        if self.renew && self.ttl > LONGEST_USUAL_TTL && !HAS_WARNED.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                target: ADVICE,
                minutes = self.ttl.as_secs() / 60,
                "after a crash, this ttl blocks the lock for over an hour; check the unit"
            );
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits { renew: self.renew, max_hold: self.max_hold, min_hold: self.min_hold }
    }

    fn can_take_turns(&self, settings: &Settings) -> bool {
        // Without renewals, a successor's lease would end before its ttl is over.
        self.renew
            && self.holder_limit() == 1
            && self.min_hold.is_zero()
            && settings.capabilities.has_turns
    }

    /// Returns the maximum number of concurrent holders that this lock allows, including itself.
    pub(crate) fn holder_limit(&self) -> u32 {
        if self.is_shared { NO_LIMIT } else { self.limit.unwrap_or(1) }
    }
}
