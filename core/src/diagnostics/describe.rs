//! The error of a wait that reached its time limit. It names the holder of the lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::error::{Blocked, Error, ErrorKind};
use crate::name::Name;
use crate::protocol::owner::OwnerId;

/// Returns the error of a waiter that waited this long. Zero means a single attempt.
pub(crate) fn timeout(name: &Name, waited: Duration) -> Error {
    let message = match waited {
        Duration::ZERO => "not free".to_owned(),
        waited => format!("not acquired within {}", HumanDuration(waited)),
    };
    Error::new(ErrorKind::Timeout, message).of_lock(name)
}

/// Adds the state of the lock to the error: its holder, and the number of waiters ahead of `me`.
///
/// `waited` is the time that `me` has waited.
pub(crate) fn explained(
    error: Error,
    info: Arc<LockInfo>,
    me: Option<OwnerId>,
    waited: Duration,
) -> Error {
    let me = me.map(|me| me.to_string());
    let place = info.queue.iter().position(|waiter| Some(&waiter.owner) == me.as_ref());
    // A single attempt has no place in the queue, and the place of a waiter may already be gone.
    // The longer waits then count as ahead.
    let came_before = || info.queue.iter().filter(|waiter| waiter.waiting >= waited).count();
    let ahead = place.unwrap_or_else(came_before);
    let mut text = match info.holders.as_slice() {
        [] => String::new(),
        [holder] => format!("; {}", situation(holder)),
        [first, others @ ..] => format!("; {}, and {} more", situation(first), others.len()),
    };
    if ahead > 0 {
        text += &format!("{} {ahead} ahead of you", if text.is_empty() { ";" } else { "," });
    }
    error.blocked(&text, Blocked { info, ahead })
}

fn situation(holder: &HolderInfo) -> String {
    match (holder.state, holder.held, holder.ttl_left) {
        (LockState::Cooldown, _, Some(left)) => {
            format!("it is in cooldown for another {}", HumanDuration(left))
        }
        (_, Some(held), _) => format!("held by {holder} for {}", HumanDuration(held)),
        _ => format!("held by {holder}"),
    }
}

/// Writes the holder for people: `orders-7f9c (java, pid 41)`, or the metadata of the lock.
impl fmt::Display for HolderInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            LockState::Foreign => f.write_str("another kind of client"),
            _ => who(f, self.metadata.as_deref(), &self.owner),
        }
    }
}

/// Writes the waiter for people, like [`HolderInfo`].
impl fmt::Display for WaiterInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        who(f, self.metadata.as_deref(), &self.owner)
    }
}

fn who(f: &mut fmt::Formatter<'_>, metadata: Option<&str>, owner: &str) -> fmt::Result {
    // The format that `Settings::default_metadata` writes.
    let process = |text: &str| {
        let (host, rest) = text.strip_prefix("host=")?.split_once(" pid=")?;
        let (pid, language) = rest.split_once(" lang=")?;
        Some(format!("{host} ({language}, pid {pid})"))
    };
    match metadata.filter(|text| !text.is_empty()) {
        Some(text) => f.write_str(&process(text).unwrap_or_else(|| format!("{text:?}"))),
        None => f.write_str(owner),
    }
}

/// A span of time as people say it: `250 ms`, `1.5 s`, `12 min`.
pub(crate) struct HumanDuration(pub(crate) Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs_f64();
        let tenths = (seconds * 10.0).round() / 10.0;
        match seconds {
            ..0.9995 => write!(f, "{} ms", (seconds * 1000.0).round()),
            ..10.0 => write!(f, "{tenths} s"),
            ..120.0 => write!(f, "{} s", seconds.round()),
            ..7200.0 => write!(f, "{} min", (seconds / 60.0).round()),
            _ => write!(f, "{} h", (seconds / 3600.0).round()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_names_the_holder_and_the_place() {
        let holder = |metadata: &str, state| HolderInfo {
            state,
            owner: "ab".into(),
            held: Some(Duration::from_secs(12)),
            ttl_left: Some(Duration::from_secs(3)),
            metadata: Some(metadata.into()),
            ..HolderInfo::default()
        };
        let me = OwnerId::random();
        let waiter = |owner: String| WaiterInfo { owner, ..WaiterInfo::default() };
        let java = holder("host=orders-7f9c pid=41 lang=java", LockState::Held);
        let text = |holders: &[HolderInfo], ahead: usize, me: Option<OwnerId>| {
            let mut queue: Vec<_> = (0..ahead).map(|n| waiter(n.to_string())).collect();
            queue.extend(me.map(|me| waiter(me.to_string())));
            let info = LockInfo::new("a", holders.to_vec(), queue);
            let error = timeout(&Name::new("product/123").unwrap(), Duration::from_millis(5001));
            let error = explained(error, Arc::new(info), me, Duration::ZERO);
            assert_eq!(error.ahead(), Some(ahead));
            assert_eq!(error.holder(), holders.first());
            error.to_string()
        };
        let not = r#"lock "product/123": not acquired within 5 s"#;
        for (holders, ahead, me, expected) in [
            (
                vec![java.clone()],
                4,
                Some(me),
                "; held by orders-7f9c (java, pid 41) for 12 s, 4 ahead of you",
            ),
            (
                vec![java.clone(), java.clone()],
                0,
                Some(me),
                "; held by orders-7f9c (java, pid 41) for 12 s, and 1 more",
            ),
            (vec![holder("nightly", LockState::Held)], 0, None, "; held by \"nightly\" for 12 s"),
            (
                vec![holder("nightly", LockState::Cooldown)],
                0,
                None,
                "; it is in cooldown for another 3 s",
            ),
            (
                vec![holder("", LockState::Foreign)],
                0,
                None,
                "; held by another kind of client for 12 s",
            ),
            (vec![], 2, Some(me), "; 2 ahead of you"),
            (vec![], 0, Some(me), ""),
        ] {
            assert_eq!(text(&holders, ahead, me), format!("{not}{expected}"));
        }
    }

    #[test]
    fn a_span_is_said_as_people_say_it() {
        for (millis, expected) in [
            (0, "0 ms"),
            (250, "250 ms"),
            (999, "999 ms"),
            (1000, "1 s"),
            (1549, "1.5 s"),
            (5001, "5 s"),
            (12_300, "12 s"),
            (119_000, "119 s"),
            (150_000, "3 min"),
            (7_200_000, "2 h"),
        ] {
            assert_eq!(HumanDuration(Duration::from_millis(millis)).to_string(), expected);
        }
    }
}
