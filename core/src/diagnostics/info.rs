//! The state of locks, as `inspect` and `list` return it.

use std::time::Duration;

use crate::token::Token;

/// The state of a lock, as the backend reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockState {
    /// No client holds the lock.
    #[default]
    Free,
    /// A fencelock client holds the lock.
    Held,
    /// The last lease was released, but the lock can't be acquired until that lease's
    /// [`min_hold`](crate::LockOptions::min_hold) is over.
    Cooldown,
    /// A client of another library holds the lock.
    Foreign,
}

impl LockState {
    /// Returns `"free"`, `"held"`, `"cooldown"` or `"foreign"`.
    pub const fn as_str(self) -> &'static str {
        match self {
            LockState::Free => "free",
            LockState::Held => "held",
            LockState::Cooldown => "cooldown",
            LockState::Foreign => "foreign",
        }
    }
}

/// A snapshot of one lock's state in the backend.
///
/// The snapshot may already be stale when you get it, so never base a locking decision on it.
///
/// Fields such as `owner` and `token` belong to the first holder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// The name of the lock.
    pub name: String,
    /// The lock's state. It is `Cooldown` only if all holders are in cooldown.
    pub state: LockState,
    /// The holder's owner id, as 32 hexadecimal digits. If another library holds the lock, this is
    /// the value that it stored.
    pub owner: Option<String>,
    /// The fencing token of the lease. `None` if another library holds the lock.
    pub token: Option<Token>,
    /// How long the lease has been held. On ZooKeeper, this includes the wait for the lock.
    pub held: Option<Duration>,
    /// The time until the lease expires, unless it is renewed. `None` if it never expires, or if
    /// the lock is free.
    pub ttl_left: Option<Duration>,
    /// The metadata of the holder.
    pub metadata: Option<String>,
    /// All holders of the lock, oldest first.
    pub holders: Vec<HolderInfo>,
    /// The waiters in the backend's queue order, followed by this client's local waiters. The
    /// backend only queues the first few waiters of each client.
    pub queue: Vec<WaiterInfo>,
}

impl LockInfo {
    /// Creates a lock's snapshot from its holders and waiters.
    pub(crate) fn new(
        name: &str,
        mut holders: Vec<HolderInfo>,
        mut queue: Vec<WaiterInfo>,
    ) -> Self {
        for holder in &mut holders {
            if let Some(trace) = take_trace(&mut holder.metadata) {
                holder.trace = Some(trace);
            }
        }
        for waiter in &mut queue {
            if let Some(trace) = take_trace(&mut waiter.metadata) {
                waiter.trace = Some(trace);
            }
        }
        let first = holders.first();
        let is_active = |holder: &&HolderInfo| holder.state != LockState::Cooldown;
        LockInfo {
            name: name.to_owned(),
            state: holders.iter().find(is_active).or(first).map_or(LockState::Free, |h| h.state),
            owner: first.map(|holder| holder.owner.clone()),
            token: first.and_then(|holder| holder.token),
            held: first.and_then(|holder| holder.held),
            ttl_left: first.and_then(|holder| holder.ttl_left),
            metadata: first.and_then(|holder| holder.metadata.clone()),
            holders,
            queue,
        }
    }

    /// Returns true if the lock has a holder or a waiter.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.holders.is_empty() || !self.queue.is_empty()
    }
}

/// Cuts stored metadata down to the user's text, and returns the trace that followed the text.
///
/// The first field after the line break is reserved, so its content is ignored.
fn take_trace(text: &mut Option<String>) -> Option<String> {
    let text = text.as_mut()?;
    let fields = text.split_off(text.find('\n')?);
    fields.split(' ').nth(1).map(str::to_owned)
}

/// One holder of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderInfo {
    /// The state: held, cooldown or foreign.
    pub state: LockState,
    /// The owner id, as 32 hexadecimal digits. If another library holds the lock, this is the value
    /// that it stored.
    pub owner: String,
    /// The fencing token. `None` if another library holds the lock.
    pub token: Option<Token>,
    /// How long the lease has been held. On ZooKeeper, this includes the wait for the lock.
    pub held: Option<Duration>,
    /// The time until the lease expires, unless it is renewed. `None` if it never expires.
    pub ttl_left: Option<Duration>,
    /// The maximum number of concurrent holders that this holder allows, including itself. `None`
    /// for a shared lease.
    pub limit: Option<u32>,
    /// The metadata of the holder.
    pub metadata: Option<String>,
    /// The trace in which the lease was acquired, as a W3C `traceparent` value.
    pub trace: Option<String>,
}

/// A waiter in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaiterInfo {
    /// The owner id, 32 hexadecimal digits.
    pub owner: String,
    /// How long the waiter has been waiting.
    pub waiting: Duration,
    /// The metadata of the waiter.
    pub metadata: Option<String>,
    /// The waiter's trace, as a W3C `traceparent` value.
    pub trace: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_metadata_parses_with_any_content_in_its_reserved_field() {
        for (stored, trace) in [
            ("a job", None),
            ("a job\n- trace", Some("trace")),
            ("a job\n00000000000000ab-1f", None),
            ("a job\n00000000000000ab-1f trace", Some("trace")),
        ] {
            let holder = HolderInfo { metadata: Some(stored.into()), ..HolderInfo::default() };
            let waiter = WaiterInfo { metadata: Some(stored.into()), ..WaiterInfo::default() };
            let LockInfo { holders, queue, .. } = LockInfo::new("a", vec![holder], vec![waiter]);
            let expected = (Some("a job"), trace);
            assert_eq!((holders[0].metadata.as_deref(), holders[0].trace.as_deref()), expected);
            assert_eq!((queue[0].metadata.as_deref(), queue[0].trace.as_deref()), expected);
        }
    }
}
