//! Formats holders, waiters and durations for error messages and logs.

use std::fmt;
use std::time::Duration;

use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};

/// Returns the number of waiters queued ahead of the waiter with the id `owner`. `waited` is the
/// time that this waiter has spent waiting.
pub(crate) fn waiters_ahead(info: &LockInfo, owner: Option<&str>, waited: Duration) -> usize {
    let position = info.queue.iter().position(|waiter| Some(waiter.owner.as_str()) == owner);
    // `owner` may not be in the queue, because it never joined or was already removed. In that
    // case, count the waiters that have waited at least as long.
    position.unwrap_or_else(|| info.queue.iter().filter(|waiter| waiter.waiting >= waited).count())
}

/// Returns the suffix of a timeout message, which names the holder and the number of waiters ahead.
pub(crate) fn describe_blockers(info: &LockInfo, ahead: usize) -> String {
    let mut text = match info.holders.as_slice() {
        [] => String::new(),
        [holder] => format!("; {}", describe_holder(holder)),
        [first, others @ ..] => format!("; {}, and {} more", describe_holder(first), others.len()),
    };
    if ahead > 0 {
        text += &format!("{} {ahead} ahead of you", if text.is_empty() { ";" } else { "," });
    }
    text
}

fn describe_holder(holder: &HolderInfo) -> String {
    match (holder.state, holder.held, holder.ttl_left) {
        (LockState::Cooldown, _, Some(left)) => {
            format!("it is in cooldown for another {}", HumanDuration(left))
        }
        // Only ZooKeeper has leases without an expiry, and its time includes the holder's wait.
        (_, Some(held), None) => format!("held by {holder} for at most {}", HumanDuration(held)),
        (_, Some(held), _) => format!("held by {holder} for {}", HumanDuration(held)),
        _ => format!("held by {holder}"),
    }
}

/// Formats the holder as `orders-7f9c (java, pid 41)`, or as its custom metadata.
impl fmt::Display for HolderInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            LockState::Foreign => f.write_str("another kind of client"),
            _ => write_identity(f, self.metadata.as_deref(), &self.owner),
        }
    }
}

/// Formats the waiter in the same way as a [`HolderInfo`].
impl fmt::Display for WaiterInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_identity(f, self.metadata.as_deref(), &self.owner)
    }
}

fn write_identity(f: &mut fmt::Formatter<'_>, metadata: Option<&str>, owner: &str) -> fmt::Result {
    // Parse the format that `Settings::default_metadata` writes.
    let process = |text: &str| {
        let (host, rest) = text.strip_prefix("host=")?.split_once(" pid=")?;
        let (pid, language) = rest.split_once(" lang=")?;
        // Any program can write metadata, and a mark of text direction would reorder the message.
        Some(format!("{host} ({language}, pid {pid})").escape_debug().to_string())
    };
    match metadata.filter(|text| !text.is_empty()) {
        Some(text) => f.write_str(&process(text).unwrap_or_else(|| format!("{text:?}"))),
        None => write!(f, "{}", owner.escape_debug()),
    }
}

/// Displays a duration in a readable unit: `250 ms`, `1.5 s`, `12 min`.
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
    use std::sync::Arc;

    use super::*;
    use crate::error::Error;
    use crate::name::Name;

    #[test]
    fn a_timeout_names_the_holder_and_the_queue_position() {
        let holder = |metadata: &str, state| HolderInfo {
            state,
            owner: "ab".into(),
            held: Some(Duration::from_secs(12)),
            ttl_left: Some(Duration::from_secs(3)),
            metadata: Some(metadata.into()),
            ..HolderInfo::default()
        };
        let owner = "cd";
        let waiter = |owner: String| WaiterInfo { owner, ..WaiterInfo::default() };
        let java = holder("host=orders-7f9c pid=41 lang=java", LockState::Held);
        let text = |holders: &[HolderInfo], ahead: usize, owner: Option<&str>| {
            let mut queue: Vec<_> = (0..ahead).map(|n| waiter(n.to_string())).collect();
            queue.extend(owner.map(|owner| waiter(owner.to_string())));
            let info = LockInfo::new("a", holders.to_vec(), queue);
            let error =
                Error::timeout(&Name::new("product/123").unwrap(), Duration::from_millis(5001));
            assert_eq!(waiters_ahead(&info, owner, Duration::ZERO), ahead);
            let error = error.with_lock_info(Arc::new(info), ahead);
            assert_eq!(error.ahead(), Some(ahead));
            assert_eq!(error.holder(), holders.first());
            error.to_string()
        };
        let prefix = r#"lock "product/123": not acquired within 5 s"#;
        for (holders, ahead, owner, expected) in [
            (
                vec![java.clone()],
                4,
                Some(owner),
                "; held by orders-7f9c (java, pid 41) for 12 s, 4 ahead of you",
            ),
            (
                vec![java.clone(), java.clone()],
                0,
                Some(owner),
                "; held by orders-7f9c (java, pid 41) for 12 s, and 1 more",
            ),
            (
                vec![holder("host=a\u{202e}b pid=1\u{2066} lang=c\u{200f}", LockState::Held)],
                0,
                None,
                r"; held by a\u{202e}b (c\u{200f}, pid 1\u{2066}) for 12 s",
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
            (
                vec![HolderInfo { ttl_left: None, ..holder("nightly", LockState::Held) }],
                0,
                None,
                "; held by \"nightly\" for at most 12 s",
            ),
            (vec![], 2, Some(owner), "; 2 ahead of you"),
            (vec![], 0, Some(owner), ""),
        ] {
            assert_eq!(text(&holders, ahead, owner), format!("{prefix}{expected}"));
        }
    }

    #[test]
    fn a_duration_is_formatted_in_a_fitting_unit() {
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
