//! Checks the output of `inspect`.

use std::collections::{HashMap, HashSet};

use fencelock::{LockInfo, Token};
use serde_json::Value;

use crate::cases::{Object, array};
use crate::values::{check_range, texts_of};

/// Returns an error that names the first difference.
pub(crate) fn check(
    shows: &Object,
    info: &LockInfo,
    tokens: &HashMap<String, Token>,
) -> Result<(), String> {
    for (key, expected) in shows {
        let matches = match key.as_str() {
            "state" => expected == info.state.as_str(),
            "owner" => match expected.as_str() {
                Some("id") => info.owner.as_deref().is_some_and(is_owner_id),
                _ => expected.as_str() == info.owner.as_deref(),
            },
            "token" => match expected.as_str() {
                Some(lease) => {
                    info.token == Some(*tokens.get(lease).ok_or(format!("no lease {lease}"))?)
                }
                None => expected.is_null() && info.token.is_none(),
            },
            "metadata" => expected.as_str() == info.metadata.as_deref(),
            "metadata_says" => {
                let found = info.metadata.as_deref().unwrap_or_default();
                texts_of(shows, key)?.iter().all(|part| found.contains(part))
            }
            "held_ms" | "ttl_left_ms" => {
                let found = if key == "held_ms" { info.held } else { info.ttl_left };
                match found {
                    Some(found) if !expected.is_null() => {
                        check_range(key, found, expected)?;
                        true
                    }
                    other => other.is_none() && expected.is_null(),
                }
            }
            "holders" => {
                let found = info.holders.iter().map(|holder| holder.token);
                array(shows, key)?
                    .iter()
                    .map(|lease| tokens.get(lease.as_str().unwrap_or_default()).copied())
                    .eq(found)
            }
            "limits" => {
                let expected = array(shows, key)?.iter().map(Value::as_u64);
                expected.eq(info.holders.iter().map(|holder| holder.limit.map(u64::from)))
            }
            "queue_length" => expected.as_u64() == Some(info.queue.len() as u64),
            "queue_metadata" => {
                let expected = array(shows, key)?.iter().map(Value::as_str);
                expected.eq(info.queue.iter().map(|waiter| waiter.metadata.as_deref()))
            }
            "queue_owners" if expected == "ids" => {
                let owners: HashSet<_> =
                    info.queue.iter().map(|w| &w.owner).chain(&info.owner).collect();
                let entries = info.queue.len() + usize::from(info.owner.is_some());
                owners.len() == entries && info.queue.iter().all(|w| is_owner_id(&w.owner))
            }
            "queue_waiting_ms" => {
                for waiter in &info.queue {
                    check_range(key, waiter.waiting, expected)?;
                }
                true
            }
            _ => return Err(format!("unknown key {key:?} or value {expected} in shows")),
        };
        if !matches {
            return Err(format!("{key} is not {expected} in {info:?}"));
        }
    }
    Ok(())
}

fn is_owner_id(owner: &str) -> bool {
    owner.len() == 32 && owner.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}
