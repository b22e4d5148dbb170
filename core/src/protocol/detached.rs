//! The string of a detached lease. It has only ASCII letters, digits, dots and underscores.
//!
//! `fl1.<scope>.<owner>.<token>.<tombstone>.<ttl>.<renew>.<max_hold>.<min_hold>.<group>.<name>.<checksum>`
//!
//! Times are milliseconds, and flags are 0 or 1. An option that isn't set is a lone underscore.
//! Texts are percent-encoded, with an underscore for the percent sign.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::name::Name;
use crate::protocol::messages::Predecessor;
use crate::token::Token;

const VERSION: &str = "fl1";
const NOT_SET: &str = "_";

/// The data that another client needs to resume a lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DetachedLease {
    /// The [`checksum`] of the client's kind of backend, with its prefix or collection.
    pub(crate) scope: u32,
    pub(crate) lease: Predecessor,
    pub(crate) ttl: Duration,
    pub(crate) renew: bool,
    pub(crate) max_hold: Option<Duration>,
    /// The part of `min_hold` that remained at the detach.
    pub(crate) min_hold: Duration,
    pub(crate) group: Option<Arc<str>>,
    pub(crate) name: Name,
}

impl DetachedLease {
    pub(crate) fn encode(&self) -> String {
        let fields = [
            VERSION.to_owned(),
            format!("{:08x}", self.scope),
            self.lease.owner.to_string(),
            self.lease.token.to_string(),
            u8::from(self.lease.needs_tombstone).to_string(),
            encode_time(self.ttl),
            u8::from(self.renew).to_string(),
            self.max_hold.map_or(NOT_SET.to_owned(), encode_time),
            encode_time(self.min_hold),
            self.group.as_deref().map_or(NOT_SET.to_owned(), encode_text),
            encode_text(self.name.as_str()),
        ];
        let body = fields.join(".");
        format!("{body}.{:08x}", checksum(&body))
    }

    /// Returns `None` unless `text` is exactly a result of [`encode`](Self::encode).
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let mut fields = text.split('.').skip(1);
        let detached = DetachedLease {
            scope: u32::from_str_radix(fields.next()?, 16).ok()?,
            lease: Predecessor {
                owner: fields.next()?.parse().ok()?,
                token: Token::new(fields.next()?.parse().ok()?)?,
                needs_tombstone: fields.next()? == "1",
            },
            ttl: decode_time(fields.next()?)?,
            renew: fields.next()? == "1",
            max_hold: decode_time(fields.next()?),
            min_hold: decode_time(fields.next()?)?,
            group: fields.next().filter(|field| *field != NOT_SET).map(decode_text),
            name: Name::new(&decode_text(fields.next()?)).ok()?,
        };
        // This comparison checks the version and the checksum too.
        (detached.encode() == text).then_some(detached)
    }
}

/// Returns the FNV-1a hash of `text`. One changed byte always changes it.
pub(crate) fn checksum(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Rounds up, so that a resume shortens neither `max_hold` nor `min_hold`.
fn encode_time(time: Duration) -> String {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).to_string()
}

fn decode_time(field: &str) -> Option<Duration> {
    field.parse().ok().map(Duration::from_millis)
}

fn encode_text(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string().replace('%', "_")
}

fn decode_text(field: &str) -> Arc<str> {
    percent_decode_str(&field.replace('_', "%")).decode_utf8_lossy().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::owner::OwnerId;

    fn detached(name: &str, group: Option<&str>) -> DetachedLease {
        let (owner, token) = (OwnerId::from_bits(0xab), Token::new_clamped(41));
        DetachedLease {
            scope: 7,
            lease: Predecessor { owner, token, needs_tombstone: group.is_some() },
            ttl: Duration::from_secs(30),
            renew: group.is_none(),
            max_hold: group.map(|_| Duration::from_millis(u64::MAX)),
            min_hold: Duration::ZERO,
            group: group.map(Arc::from),
            name: Name::new(name).unwrap(),
        }
    }

    /// Strings wait in queues while their services are updated.
    #[test]
    fn g12_the_format_is_stable() {
        let text =
            "fl1.00000007.000000000000000000000000000000ab.41.0.30000.1._.0._.order_2F42.e45e84b6";
        assert_eq!(detached("order/42", None).encode(), text);
    }

    #[test]
    fn g12_any_name_and_group_round_trip_as_plain_ascii() {
        for name in ["a", "_", "_2F", "%2F", "a.b", "'$(x)' \n", "🔒"] {
            for group in [None, Some(""), Some(name)] {
                let text = detached(name, group).encode();
                assert!(text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._".contains(&b)));
                assert_eq!(DetachedLease::decode(&text), Some(detached(name, group)));
            }
        }
    }

    #[test]
    fn g12_each_truncation_and_each_changed_character_is_rejected() {
        let text = detached("order/42", Some("orders")).encode();
        for index in 0..text.len() {
            let (head, tail) = (&text[..index], &text[index + 1..]);
            let changed = (' '..='~').map(|other| format!("{head}{other}{tail}"));
            for other in changed.chain([head.to_owned(), format!("{head}{tail}")]) {
                assert_eq!(DetachedLease::decode(&other).is_some(), other == text, "{other}");
            }
        }
    }
}
