//! Delivery of the core's warnings to `process.emitWarning`.

use std::sync::{Mutex, PoisonError, Weak};

use fencelock_shared::log::Severity;

use crate::bridge::CompletionQueue;

/// The environments of this process, oldest first: the main thread, then workers.
static LISTENERS: Mutex<Vec<Weak<CompletionQueue>>> = Mutex::new(Vec::new());

pub(crate) fn listen(queue: Weak<CompletionQueue>) {
    let mut listeners = LISTENERS.lock().unwrap_or_else(PoisonError::into_inner);
    listeners.retain(|listener| listener.strong_count() > 0);
    listeners.push(queue);
}

/// Gives a warning to the oldest environment that accepts it. This runs on the log's own thread.
pub(crate) fn deliver(severity: Severity, message: &str) {
    let listeners = LISTENERS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let is_bug = severity == Severity::Error;
    for listener in listeners.iter().filter_map(Weak::upgrade) {
        if listener.warn(is_bug, message) {
            return;
        }
    }
}
