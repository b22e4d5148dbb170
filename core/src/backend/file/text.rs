//! The format of a lock file: one line of space-separated fields.
//!
//! The line begins with `fencelock 1 <name>`. Eight fields follow for each holder and each
//! waiter: token (0 for a waiter), since, until, owner id, client id, ttl, limit, metadata.
//! A `?` follows the token of a reservation, and a `+` the ttl of a waiter that has missed a claim.
//!
//! The line ends with a [`Timestamp`], which a reader must not require:
//! `<boot id>/<uptime>/<microseconds since 1970>`.
//!
//! Other times are in nanoseconds. Spaces, percent signs and control characters in the name and
//! metadata are percent-encoded.

use std::time::Duration;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::stamp::Timestamp;
use crate::protocol::table::{Holder, LockRecord, Owner, QueueEntry};
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The file format version. Files with a newer version are rejected.
const LAYOUT_VERSION: &str = "1";
const FIELDS_PER_OWNER: usize = 8;
const ESCAPED_BYTES: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The result of parsing a file.
pub(super) enum FileContent {
    /// The name of the lock, and its record.
    Record(String, LockRecord),
    NewerLayout,
    Invalid,
}

pub(super) fn format_line(name: &str, record: &LockRecord, now: Timestamp) -> String {
    let holders = record.holders.iter().map(|h| {
        let mark = if h.is_reserved { "?" } else { "" };
        (&h.owner, format!("{}{mark}", h.token), h.since, h.until)
    });
    let queue = record.queue.iter().map(|w| (&w.owner, "0".to_owned(), w.since, w.alive_until));
    let mut line =
        format!("fencelock {LAYOUT_VERSION} {}", utf8_percent_encode(name, ESCAPED_BYTES));
    for (owner, token, since, until) in holders.chain(queue) {
        let Owner { id, client, ttl, limit, metadata, missed_claim } = owner;
        let mark = if *missed_claim { "+" } else { "" };
        let (since, until, ttl) = (since.as_nanos(), until.as_nanos(), ttl.as_nanos());
        let metadata = metadata.to_string();
        let metadata = utf8_percent_encode(&metadata, ESCAPED_BYTES);
        line += &format!(" {token} {since} {until} {id} {client} {ttl}{mark} {limit} {metadata}");
    }
    line + &format!(" {}/{}/{}", now.boot, now.uptime.as_nanos(), now.unix_micros)
}

/// Parses the line of a lock file, and converts its times to the clock of `now`.
pub(super) fn parse_line(line: &str, now: Timestamp) -> FileContent {
    let fields: Vec<&str> = line.split(' ').collect();
    match fields.as_slice() {
        ["fencelock", LAYOUT_VERSION, name, rest @ ..] => {
            let read = || Some((unescape(name)?, parse_record(rest, now)?));
            read().map_or(FileContent::Invalid, |(name, record)| FileContent::Record(name, record))
        }
        ["fencelock", layout, ..] if layout.parse::<u32>().is_ok() => FileContent::NewerLayout,
        _ => FileContent::Invalid,
    }
}

fn parse_record(fields: &[&str], now: Timestamp) -> Option<LockRecord> {
    let mut record = LockRecord::default();
    let (owners, rest) = fields.as_chunks::<FIELDS_PER_OWNER>();
    for [token, since, until, id, client, ttl, limit, metadata] in owners {
        let owner = Owner {
            id: id.parse().ok()?,
            client: client.parse().ok()?,
            ttl: Duration::from_nanos(ttl.trim_end_matches('+').parse().ok()?),
            limit: limit.parse().ok()?,
            metadata: unescape(metadata)?.as_str().into(),
            missed_claim: ttl.ends_with('+'),
        };
        let since = Instant::from_nanos(since.parse().ok()?);
        let until = Instant::from_nanos(until.parse().ok()?);
        let is_reserved = token.ends_with('?');
        match Token::new(token.trim_end_matches('?').parse().ok()?) {
            Some(token) => record.holders.push(Holder { owner, token, since, until, is_reserved }),
            None => record.queue.push_back(QueueEntry { owner, since, alive_until: until }),
        }
    }
    let written = match rest {
        [field] => parse_timestamp(field)?,
        // The line doesn't record when it was written. Assume the current time or the time of its
        // last grant, whichever is later.
        [] => {
            let grants = record.holders.iter().map(|holder| holder.since);
            Timestamp { uptime: grants.fold(now.uptime, Instant::max), ..now }
        }
        _ => return None,
    };
    now.rebase(&mut record, written);
    Some(record)
}

fn parse_timestamp(field: &str) -> Option<Timestamp> {
    let mut numbers = field.splitn(3, '/');
    let mut next = || numbers.next()?.parse().ok();
    Some(Timestamp { boot: next()?, uptime: Instant::from_nanos(next()?), unix_micros: next()? })
}

fn unescape(field: &str) -> Option<String> {
    Some(percent_decode_str(field).decode_utf8().ok()?.into_owned())
}
