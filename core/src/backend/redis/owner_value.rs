//! Owner values, which identify a waiter in the queue and a holder in the lock key.
//!
//! `fl1:<32 hex owner id>:<16 hex client id>:<ttl ms>[+][:metadata]`
//!
//! The plus marks a waiter that has missed a claim before.
//!
//! A limit other than 1 comes before the metadata, followed by a tab. The handover script reads the
//! channel, the claim window and the limit from this value. So a waiter needs no other stored data.
//! `parse_owner` in `script/lua/common.lua` must agree with [`LockValue::parse`].

use std::fmt::Write;

use crate::protocol::messages::LockRequest;
use crate::protocol::owner::{ClientId, OwnerId};

/// The maximum length of an owner value without its metadata: `fl1:`, both ids, the ttl and three
/// colons. The longest ttl, 24 h, has 8 digits.
const MAX_HEADER_BYTES: usize = 4 + 32 + 1 + 16 + 1 + 8 + 1;
/// The prefix of the lock key's value while shared leases hold the lock.
const GROUP_PREFIX: &[u8] = b"fl1:limit:";

/// Returns the owner value of a waiter.
pub(crate) fn owner_value(waiter: &LockRequest, client: ClientId) -> String {
    let mut value = String::with_capacity(MAX_HEADER_BYTES + waiter.metadata.text.len());
    let mark = if waiter.missed_claim { "+" } else { "" };
    // Writing to a string never fails.
    let _ = write!(value, "fl1:{}:{client}:{}{mark}:", waiter.owner, waiter.ttl.as_millis());
    if waiter.limit > 1 {
        let _ = write!(value, "{}\t", waiter.limit);
    }
    let _ = write!(value, "{}", waiter.metadata);
    value
}

/// The parsed value of a lock key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LockValue<'a> {
    /// A lease in this version's layout. A ttl of 0 means that the lease was released, and the lock
    /// is in its cooldown.
    Lease { owner: OwnerId, ttl: u64, limit: u32, text: Option<&'a str> },
    /// Several leases share the lock.
    Group,
    /// A lease written by a newer fencelock version, in an unknown storage layout.
    Newer,
    /// Any other value: another kind of client holds the lock.
    Foreign,
}

impl<'a> LockValue<'a> {
    pub(crate) fn parse(value: &'a [u8]) -> Self {
        if value.starts_with(GROUP_PREFIX) {
            return LockValue::Group;
        }
        let Some(layout) = value.strip_prefix(b"fl") else {
            return LockValue::Foreign;
        };
        let digits = layout.iter().take_while(|b| b.is_ascii_digit()).count();
        if digits == 0 || layout.get(digits) != Some(&b':') {
            return LockValue::Foreign;
        }
        match Self::parse_lease(value) {
            Some(lease) => lease,
            None if layout.starts_with(b"1:") => LockValue::Foreign,
            None => LockValue::Newer,
        }
    }

    fn parse_lease(value: &'a [u8]) -> Option<Self> {
        // fencelock writes only valid UTF-8, so a value with other bytes is foreign.
        let value = std::str::from_utf8(value).ok()?.strip_prefix("fl1:")?;
        let (owner, rest) = value.split_once(':')?;
        let (client, rest) = rest.split_once(':')?;
        let (ttl, text) = match rest.split_once(':') {
            Some((ttl, text)) => (ttl, Some(text)),
            None => (rest, None),
        };
        // Metadata never contains a tab, so a tab separates fields. Fields after the metadata are
        // ignored.
        let (limit, text) = match text.and_then(|text| text.split_once('\t')) {
            Some((limit, text)) => (limit.parse().ok()?, text.split('\t').next()),
            None => (1, text),
        };
        let hex = |text: &str| text.bytes().all(|b| b.is_ascii_hexdigit());
        if client.len() != 16 || !hex(client) {
            return None;
        }
        let ttl = ttl.strip_suffix('+').unwrap_or(ttl);
        if !ttl.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        Some(LockValue::Lease { owner: owner.parse().ok()?, ttl: ttl.parse().ok()?, limit, text })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::name::Name;
    use crate::protocol::messages::NO_LIMIT;

    fn waiter(metadata: &str, limit: u32) -> LockRequest {
        LockRequest {
            owner: OwnerId::random(),
            name: Name::new("n").unwrap(),
            ttl: Duration::from_millis(86_400_000),
            limit,
            metadata: metadata.into(),
            missed_claim: limit == 3,
            history: Default::default(),
        }
    }

    #[test]
    fn g6_an_owner_value_parses_back_into_its_parts() {
        for (text, limit) in [
            ("", 1),
            ("host=a pid=1", 1),
            ("a:b:c", 1),
            ("🔒 é", 1),
            ("7 is no limit", 1),
            ("7 is no limit", 3),
            ("", NO_LIMIT),
        ] {
            let waiter = waiter(text, limit);
            let value = owner_value(&waiter, ClientId::random());
            assert!(limit > 1 || value.len() <= MAX_HEADER_BYTES + text.len());
            let (owner, ttl) = (waiter.owner, 86_400_000);
            let expected = LockValue::Lease { owner, ttl, limit, text: Some(text) };
            assert_eq!(LockValue::parse(value.as_bytes()), expected, "{value}");
        }
        assert_eq!(LockValue::parse(b"fl1:limit:3"), LockValue::Group);
    }

    #[test]
    fn g1_values_of_another_shape_are_foreign_and_other_layouts_are_newer() {
        let lease = owner_value(&waiter("", 1), ClientId::random());
        let foreign = [
            "",
            "1",
            "fl",
            "fl:",
            "fl1",
            "flock",
            "fl1:",
            "fl1:x:y:z",
            "fl1:0:0:0",
            "d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11",
            &lease[..lease.len() - 9],
            &format!(" {lease}"),
            &format!("{}x", lease.trim_end_matches(':')),
        ];
        for value in foreign {
            assert_eq!(LockValue::parse(value.as_bytes()), LockValue::Foreign, "{value}");
        }
        assert_eq!(LockValue::parse(b"fl1:\xff"), LockValue::Foreign);
        for value in ["fl2:", "fl12:abc", "fl0:x"] {
            assert_eq!(LockValue::parse(value.as_bytes()), LockValue::Newer, "{value}");
        }
    }
}
