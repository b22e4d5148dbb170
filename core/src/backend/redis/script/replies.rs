//! Parsers for the replies and messages of the scripts. Each parser returns `None` for a malformed reply.

use std::time::Duration;

use redis::Value;

use crate::backend::redis::owner_value::LockValue;
use crate::error::{Error, ErrorKind};
use crate::protocol::messages::{AcquireReply, Queued, ReleaseReply, RenewReply};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The reply of `lua/acquire.lua`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AcquireScriptReply {
    Reply(AcquireReply),
    /// The waiter is queued, and all later tokens of the lock are above this number.
    Queued(Queued, u64),
    /// The waiter has claimed its reservation, or repeated a request whose reply was lost.
    AlreadyGranted(Token),
    /// The lock may have room, but the request has kept to the grace period.
    Later,
    NewerLayout,
}

impl AcquireScriptReply {
    /// Returns the token, if the waiter now holds the lock on the server.
    pub(crate) fn token(&self) -> Option<Token> {
        match *self {
            Self::Reply(AcquireReply::Granted(token, _)) | Self::AlreadyGranted(token) => {
                Some(token)
            }
            _ => None,
        }
    }
}

pub(crate) fn parse_acquire_reply(reply: &Value) -> Option<AcquireScriptReply> {
    if let Some(token) = bytes(reply) {
        let token = Token::new(std::str::from_utf8(token).ok()?.parse().ok()?)?;
        return Some(AcquireScriptReply::Reply(AcquireReply::Granted(token, Validity::FullTtl)));
    }
    let Value::Array(fields) = reply else {
        return None;
    };
    let (kind, fields) = fields.split_first()?;
    let parsed = match (bytes(kind)?, fields) {
        (b"granted", [token]) => {
            return Some(AcquireScriptReply::AlreadyGranted(Token::new(parse_unsigned(token)?)?));
        }
        (b"queued", [remaining, last_token, first, foreign]) => {
            let queued = Queued {
                remaining: parse_pttl(remaining)?,
                first: parse_flag(first)?,
                foreign: parse_flag(foreign)?,
            };
            return Some(AcquireScriptReply::Queued(queued, parse_unsigned(last_token)?));
        }
        (b"busy", []) => AcquireReply::Busy,
        (b"gone", []) => AcquireReply::Gone,
        (b"later", []) => return Some(AcquireScriptReply::Later),
        (b"newer", []) => return Some(AcquireScriptReply::NewerLayout),
        _ => return None,
    };
    Some(AcquireScriptReply::Reply(parsed))
}

pub(crate) fn parse_release_reply(reply: &Value) -> Option<ReleaseReply> {
    match bytes(reply)?.split(|byte| *byte == b' ').next()? {
        b"released" => Some(ReleaseReply::Released),
        b"lost" => Some(ReleaseReply::Lost),
        b"superseded" => Some(ReleaseReply::Superseded),
        b"unknown" => Some(ReleaseReply::Unknown),
        _ => None,
    }
}

/// Returns the client's own waiters that a release couldn't wake with a message.
pub(crate) fn unreached_waiters(reply: &Value) -> impl Iterator<Item = OwnerId> {
    let words = bytes(reply).unwrap_or_default().split(|byte| *byte == b' ');
    words.skip(1).filter_map(|id| std::str::from_utf8(id).ok()?.parse().ok())
}

/// Parses the reply to a renewal or a restore.
pub(crate) fn parse_renew_reply(reply: &Value) -> Option<RenewReply> {
    match parse_unsigned(reply)? {
        0 => Some(RenewReply::Lost),
        1 => Some(RenewReply::Renewed(Validity::FullTtl)),
        2 => Some(RenewReply::Forgotten),
        3 => Some(RenewReply::Flushed),
        _ => None,
    }
}

/// Returns true if the reply to ROLE comes from a server that has no locks of its own.
pub(crate) fn is_not_primary(role: &Value) -> bool {
    let name = role.as_sequence().and_then(<[_]>::first).and_then(bytes);
    matches!(name, Some(b"slave" | b"replica" | b"sentinel"))
}

pub(crate) fn newer_layout_error() -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "a newer version of fencelock holds this lock in another format; upgrade this client",
    )
}

/// Parses the reply to PTTL: -1 means no expiry, and -2 means no such key.
pub(crate) fn parse_pttl(reply: &Value) -> Option<Option<Duration>> {
    match reply {
        Value::Int(-1) => Some(None),
        Value::Int(-2) => Some(Some(Duration::ZERO)),
        other => Some(Some(Duration::from_millis(parse_unsigned(other)?))),
    }
}

pub(crate) fn bytes(reply: &Value) -> Option<&[u8]> {
    match reply {
        Value::BulkString(bytes) => Some(bytes),
        Value::SimpleString(text) => Some(text.as_bytes()),
        _ => None,
    }
}

pub(crate) fn parse_unsigned(reply: &Value) -> Option<u64> {
    match reply {
        Value::Int(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn parse_flag(reply: &Value) -> Option<bool> {
    match reply {
        Value::Int(0) => Some(false),
        Value::Int(1) => Some(true),
        _ => None,
    }
}

/// The messages that the scripts publish.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// `poll <owner value>`: the lock is reserved for this waiter, or has changed otherwise.
    Poll(OwnerId),
    /// `lost <owner value>`: a forced release.
    Lost(OwnerId),
}

impl Message {
    pub(crate) fn parse(message: &[u8]) -> Option<Self> {
        if let Some(value) = message.strip_prefix(b"lost ") {
            return Some(Message::Lost(parse_owner_id(value)?));
        }
        Some(Message::Poll(parse_owner_id(message.strip_prefix(b"poll ")?)?))
    }
}

/// Returns the owner id in an owner value.
fn parse_owner_id(value: &[u8]) -> Option<OwnerId> {
    match LockValue::parse(value) {
        LockValue::Lease { owner, .. } => Some(owner),
        LockValue::Group | LockValue::Newer | LockValue::Foreign => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g4_only_polls_and_losses_parse_as_messages() {
        let id = OwnerId::random();
        let value = format!("fl1:{id}:0123456789abcdef:30000:a b 7");
        let parse = |text: &str| Message::parse(text.as_bytes());
        assert_eq!(parse(&format!("{value} 12")), None);
        assert_eq!(parse(&format!("lost {value}")), Some(Message::Lost(id)));
        assert_eq!(parse(&format!("poll {value}")), Some(Message::Poll(id)));
        for malformed in
            ["", " ", "lost ", "12", &value[..50], &format!("{value} -1"), "lost x", "x 12"]
        {
            assert_eq!(parse(malformed), None, "{malformed:?}");
        }
        assert_eq!(Message::parse(b"\xff 1"), None);
    }

    fn reply(kind: &str, numbers: &[i64]) -> Value {
        let mut fields = vec![Value::BulkString(kind.into())];
        fields.extend(numbers.iter().map(|&n| Value::Int(n)));
        Value::Array(fields)
    }

    #[test]
    fn g1_malformed_replies_are_not_grants() {
        let token = Token::new(7).unwrap();
        let text = |text: &str| Value::BulkString(text.into());
        let granted = parse_acquire_reply(&text("0000000000000007"));
        assert_eq!(
            granted,
            Some(AcquireScriptReply::Reply(AcquireReply::Granted(token, Validity::FullTtl)))
        );
        assert_eq!(
            parse_acquire_reply(&reply("granted", &[7])),
            Some(AcquireScriptReply::AlreadyGranted(token))
        );
        for malformed in ["", "0", "-1", "7 H 6", "granted"] {
            assert_eq!(parse_acquire_reply(&text(malformed)), None, "{malformed:?}");
        }
        for (kind, numbers) in [
            ("granted", &[0][..]),
            ("granted", &[-1]),
            ("granted", &[7, 1]),
            ("queued", &[1, 2, 3]),
            ("queued", &[1, 2, 0, 2]),
            ("busy", &[1]),
            ("", &[]),
        ] {
            assert_eq!(parse_acquire_reply(&reply(kind, numbers)), None, "{kind} {numbers:?}");
        }
        assert_eq!(parse_acquire_reply(&Value::Nil), None);
        assert_eq!(parse_release_reply(&Value::Okay), None);
        assert_eq!(parse_renew_reply(&Value::Int(4)), None);
    }

    #[test]
    fn g4_a_key_without_expiry_differs_from_an_expired_key() {
        let queued = |pttl| match parse_acquire_reply(&reply("queued", &[pttl, 9, 1, 0])) {
            Some(AcquireScriptReply::Queued(queued, _)) => queued.remaining,
            other => panic!("{other:?}"),
        };
        assert_eq!(queued(-1), None);
        assert_eq!(queued(-2), Some(Duration::ZERO));
        assert_eq!(queued(1500), Some(Duration::from_millis(1500)));
    }
}
