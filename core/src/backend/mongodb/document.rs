//! The document of a lock name, and the functions that read answers from it.
//!
//! | field | content |
//! |---|---|
//! | `_id` | the name |
//! | `v` | the layout, 1 |
//! | `t` | the last token given; 0 = none yet |
//! | `l` | the newest token known to have ended without a release |
//! | `h` | the holders: `o<owner>` → client `c`, `ttl`, granted at `a`, metadata `m`, limit `n`, token `t`, until `u`; `k` is `hand` until the holder confirms a handover, else `own`. A released lease that still rests is `r<owner>` |
//! | `u` | when the first of these leases ends; 1970 if there are none |
//! | `q` | the queue, in the order of service: `o<owner>` → client `c`, `ttl`, last sign of life `s`, enqueued at `e`, metadata `m`, limit `n`. It is not an array, because removing the head of an array rewrites all entries behind it |
//! | `d` | when the first waiter counts as dead, if only its own limit keeps the queue waiting; else the year 9999 |
//! | `n` | `client:owner` of the first waiter in the queue |
//! | `w` | ` client:owner:token` of each waiter that the last handover let in |
//! | `x` | the tombstones: owner ids that must not join the queue again, each for two minutes. A token `t` is the receipt for the release of a lease older than `l` |
//! | `z` | when a step last changed the document |
//! | `purge` | when the server may delete the document |

use std::time::Duration;

use mongodb::bson::{Bson, Document, RawDocumentBuf, rawdoc};

use super::pipeline;
use crate::error::{Error, ErrorKind, Result};
use crate::protocol::messages::{AcquireMode, AcquireReply, LockRequest, Queued, ReleaseReply};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The version of the layout.
pub(super) const LAYOUT: i32 = 1;

/// The result of a look, and the time until the next one is worthwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Looked {
    pub(super) look: AcquireReply,
    /// The time until another look may find something new.
    pub(super) left: Duration,
}

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub(super) verdict: ReleaseReply,
    /// The lock is free and has no waiters.
    pub(super) uncontended: bool,
}

/// Returns the fields that the answer to a look needs. Of the holders and the queue, it needs only
/// this owner's entry.
pub(super) fn look_fields(owner: OwnerId) -> RawDocumentBuf {
    let mut fields = rawdoc! { "v": 1, "t": 1, "u": 1, "d": 1, "z": 1, "n": 1 };
    for entries in ["h", "q"] {
        let own = format!("{entries}.{}", pipeline::key(owner));
        if let Ok(path) = mongodb::bson::raw::CString::try_from(own) {
            fields.append(path, 1);
        }
    }
    fields
}

pub(super) fn release_fields(token: Option<Token>) -> RawDocumentBuf {
    let receipt = rawdoc! { "$elemMatch": { "t": token.map_or(0, Token::get) as i64 } };
    // No entry has the key `none`. So the answer shows that `h` and `q` exist, but not their
    // entries.
    rawdoc! { "v": 1, "t": 1, "l": 1, "u": 1, "n": 1, "h.none": 1, "q.none": 1, "x": receipt }
}

pub(super) fn looked(
    answer: Option<&Document>,
    waiter: &LockRequest,
    client: ClientId,
    mode: AcquireMode,
) -> Result<Looked> {
    let without_a_place = match mode {
        AcquireMode::Try => AcquireReply::Busy,
        AcquireMode::Poll => AcquireReply::Gone,
        // A newcomer can't have lost a place. So the queue is full, or the newcomer has a
        // tombstone.
        AcquireMode::Enqueue => AcquireReply::Full,
    };
    let Some(document) = answer else {
        return Ok(Looked { look: without_a_place, left: Duration::ZERO });
    };
    check(document, waiter.name.as_str())?;
    parse_looked(document, waiter, client, without_a_place).ok_or_else(foreign)
}

fn parse_looked(
    document: &Document,
    waiter: &LockRequest,
    client: ClientId,
    without_a_place: AcquireReply,
) -> Option<Looked> {
    let token = u64::try_from(document.get_i64("t").ok()?).ok()?;
    let first = document.get_str("n").ok()?;
    let time = |field| document.get_datetime(field).ok().map(|at| at.timestamp_millis());
    let left = time("u")?.min(time("d")?).saturating_sub(time("z")?);
    let left = Duration::from_millis(u64::try_from(left).unwrap_or(0));
    let key = pipeline::key(waiter.owner);
    let look = if let Ok(lease) = document.get_document("h").ok()?.get_document(&key) {
        let token = u64::try_from(lease.get_i64("t").ok()?).ok()?;
        AcquireReply::Granted(Token::new(token)?, Validity::FullTtl)
    } else if document.get_document("q").ok()?.contains_key(&key) {
        AcquireReply::Queued(Queued {
            // The backend watches the holder's time with reads, because a look is a write.
            remaining: None,
            min_token: token + 1,
            first: first == format!("{client}:{}", waiter.owner),
            foreign: false,
        })
    } else {
        without_a_place
    };
    Some(Looked { look, left })
}

/// Returns the result of releasing the lease with this token. The document after the release
/// decides, so a repeated release gets the same answer.
pub(super) fn ended(answer: Option<&Document>, name: &str, token: Option<Token>) -> Result<Ended> {
    let Some(document) = answer else {
        return Ok(Ended { verdict: ReleaseReply::Unknown, uncontended: false });
    };
    check(document, name)?;
    parse_ended(document, token.map_or(0, Token::get)).ok_or_else(foreign)
}

fn parse_ended(document: &Document, token: u64) -> Option<Ended> {
    let last = u64::try_from(document.get_i64("t").ok()?).ok()?;
    let lost = u64::try_from(document.get_i64("l").ok()?).ok()?;
    document.get_document("h").ok()?;
    document.get_document("q").ok()?;
    let ends = document.get_datetime("u").ok()?.timestamp_millis();
    let has_receipt = document.get_array("x").is_ok_and(|found| !found.is_empty());
    let verdict = if last == 0 || token > last {
        ReleaseReply::Unknown
    } else {
        match token.cmp(&lost) {
            std::cmp::Ordering::Greater => ReleaseReply::Released,
            std::cmp::Ordering::Equal => ReleaseReply::Lost,
            std::cmp::Ordering::Less if has_receipt => ReleaseReply::Released,
            std::cmp::Ordering::Less => ReleaseReply::Unknown,
        }
    };
    let uncontended = ends == 0 && document.get_str("n").is_ok_and(str::is_empty);
    Some(Ended { verdict, uncontended })
}

/// Checks that the document is a lock of this layout and has exactly this name.
pub(super) fn check(document: &Document, name: &str) -> Result<()> {
    match document.get("v").and_then(number) {
        Some(version) if version == f64::from(LAYOUT) => {}
        Some(version) if version > f64::from(LAYOUT) && version.fract() == 0.0 => {
            return Err(newer_layout());
        }
        _ => return Err(foreign()),
    }
    if document.get_str("_id").is_ok_and(|id| id == name) {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::Conflict,
        "the collection has a collation for which this name is another one; give locks a collection without collation",
    ))
}

/// Checks a complete document. It must also have each field that a step relies on.
pub(super) fn check_whole(document: &Document, name: &str) -> Result<()> {
    check(document, name)?;
    let has_its_shape = document.get_i64("t").is_ok()
        && document.get_datetime("u").is_ok()
        && document.get_document("h").is_ok()
        && document.get_document("q").is_ok()
        && document.get_array("x").is_ok();
    if has_its_shape { Ok(()) } else { Err(foreign()) }
}

pub(super) fn newer_layout() -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "a newer version of fencelock, with another layout, uses this name; update this one",
    )
}

pub(super) fn foreign() -> Error {
    Error::new(
        ErrorKind::Conflict,
        "a document that is no lock of this library stands under this name; it was left untouched",
    )
}

fn number(value: &Bson) -> Option<f64> {
    match *value {
        Bson::Int32(number) => Some(f64::from(number)),
        Bson::Int64(number) => Some(number as f64),
        Bson::Double(number) => Some(number),
        _ => None,
    }
}

/// Parses `client:owner` or `client:owner:token`. Returns `None` if the text is malformed or names
/// another client.
pub(super) fn word(text: &str, client: ClientId) -> Option<(OwnerId, Option<u64>)> {
    let mut parts = text.split(':');
    if parts.next()? != client.to_string() {
        return None;
    }
    let owner = parts.next()?.parse().ok()?;
    match parts.next() {
        None => Some((owner, None)),
        Some(token) => Some((owner, Some(token.parse().ok()?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g5_a_word_for_another_client_is_not_for_us() {
        let (client, owner) = (ClientId::random(), OwnerId::random());
        assert_eq!(word(&format!("{client}:{owner}:7"), client), Some((owner, Some(7))));
        assert_eq!(word(&format!("{client}:{owner}"), client), Some((owner, None)));
        assert_eq!(word(&format!("{client}:{owner}:7"), ClientId::random()), None);
    }
}
