//! Parsers for the answers of the scripts. `None` means an answer that no script gives.

use std::time::Duration;

use redis::Value;

use crate::error::{Error, ErrorKind};
use crate::protocol::messages::{AcquireReply, Queued, ReleaseReply, RenewReply};
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The result of a look.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Contend {
    AcquireReply(AcquireReply),
    /// An earlier call granted the lock. A message about it should have come before.
    GrantedBefore(Token),
    NewerLayout,
}

pub(super) fn contend(reply: &Value) -> Option<Contend> {
    if let Some(token) = bytes(reply) {
        let token = Token::new(std::str::from_utf8(token).ok()?.parse().ok()?)?;
        return Some(Contend::AcquireReply(AcquireReply::Granted(token, Validity::FullTtl)));
    }
    let Value::Array(fields) = reply else {
        return None;
    };
    let (what, fields) = fields.split_first()?;
    let look = match (bytes(what)?, fields) {
        (b"granted", [token]) => {
            return Some(Contend::GrantedBefore(Token::new(unsigned(token)?)?));
        }
        (b"queued", [remaining, min_token, first, foreign]) => AcquireReply::Queued(Queued {
            remaining: remaining_time(remaining)?,
            min_token: unsigned(min_token)?,
            first: flag(first)?,
            foreign: flag(foreign)?,
        }),
        (b"busy", []) => AcquireReply::Busy,
        (b"gone", []) => AcquireReply::Gone,
        (b"newer", []) => return Some(Contend::NewerLayout),
        _ => return None,
    };
    Some(Contend::AcquireReply(look))
}

pub(super) fn verdict(reply: &Value) -> Option<ReleaseReply> {
    match bytes(reply)? {
        b"released" => Some(ReleaseReply::Released),
        b"lost" => Some(ReleaseReply::Lost),
        b"unknown" => Some(ReleaseReply::Unknown),
        _ => None,
    }
}

pub(super) fn renewed(reply: &Value) -> Option<RenewReply> {
    flag(reply)
        .map(|ours| if ours { RenewReply::Renewed(Validity::FullTtl) } else { RenewReply::Lost })
}

pub(super) fn newer_layout() -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "a newer version of fencelock, with another layout, holds it; update this one",
    )
}

/// Parses the answer to PTTL: -1 means no expiry, and -2 means no such key.
pub(super) fn remaining_time(reply: &Value) -> Option<Option<Duration>> {
    match reply {
        Value::Int(-1) => Some(None),
        Value::Int(-2) => Some(Some(Duration::ZERO)),
        other => Some(Some(Duration::from_millis(unsigned(other)?))),
    }
}

pub(super) fn bytes(reply: &Value) -> Option<&[u8]> {
    match reply {
        Value::BulkString(bytes) => Some(bytes),
        Value::SimpleString(text) => Some(text.as_bytes()),
        _ => None,
    }
}

pub(super) fn unsigned(reply: &Value) -> Option<u64> {
    match reply {
        Value::Int(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn flag(reply: &Value) -> Option<bool> {
    match reply {
        Value::Int(0) => Some(false),
        Value::Int(1) => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(what: &str, numbers: &[i64]) -> Value {
        let mut fields = vec![Value::BulkString(what.into())];
        fields.extend(numbers.iter().map(|&n| Value::Int(n)));
        Value::Array(fields)
    }

    #[test]
    fn g1_answers_of_an_unknown_shape_are_no_grants() {
        let token = Token::new(7).unwrap();
        let text = |text: &str| Value::BulkString(text.into());
        let granted = contend(&text("0000000000000007"));
        assert_eq!(
            granted,
            Some(Contend::AcquireReply(AcquireReply::Granted(token, Validity::FullTtl)))
        );
        assert_eq!(contend(&reply("granted", &[7])), Some(Contend::GrantedBefore(token)));
        for malformed in ["", "0", "-1", "7 H 6", "granted"] {
            assert_eq!(contend(&text(malformed)), None, "{malformed:?}");
        }
        for (what, numbers) in [
            ("granted", &[0][..]),
            ("granted", &[-1]),
            ("granted", &[7, 1]),
            ("queued", &[1, 2, 3]),
            ("queued", &[1, 2, 0, 2]),
            ("busy", &[1]),
            ("", &[]),
        ] {
            assert_eq!(contend(&reply(what, numbers)), None, "{what} {numbers:?}");
        }
        assert_eq!(contend(&Value::Nil), None);
        assert_eq!(verdict(&Value::Okay), None);
        assert_eq!(renewed(&Value::Int(2)), None);
    }

    #[test]
    fn g4_a_holder_without_a_limit_is_told_from_one_whose_time_is_over() {
        let queued = |pttl| match contend(&reply("queued", &[pttl, 9, 1, 0])) {
            Some(Contend::AcquireReply(AcquireReply::Queued(queued))) => queued.remaining,
            other => panic!("{other:?}"),
        };
        assert_eq!(queued(-1), None);
        assert_eq!(queued(-2), Some(Duration::ZERO));
        assert_eq!(queued(1500), Some(Duration::from_millis(1500)));
    }
}
