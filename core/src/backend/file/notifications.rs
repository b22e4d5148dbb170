//! The notifications that clients send to each other, one line each.

use crate::backend::EventSink;
use crate::protocol::owner::{ClientId, OwnerId};

/// The start of the name of each file through which a client gets its notifications.
pub(super) const INBOX_PREFIX: &str = "wake-";

pub(super) fn inbox_name(id: ClientId) -> String {
    format!("{INBOX_PREFIX}{id}")
}

pub(super) fn poll(owner: OwnerId) -> String {
    format!("{owner} poll\n")
}

pub(super) fn revocation(owner: OwnerId) -> String {
    format!("{owner} lost\n")
}

/// Passes one line, without its line break, to the waiter or lease that it names.
pub(super) fn dispatch(line: &str, events: &dyn EventSink) {
    let Some((owner, event)) = line.split_once(' ') else { return };
    let Ok(owner) = owner.parse() else { return };
    match event {
        "poll" => events.on_lock_changed(owner),
        "lost" => events.on_revoked(owner),
        _ => {}
    }
}
