//! Delivery of the core's warnings to the host's log.
//!
//! The threads that raise warnings must never wait for the host, and may hold mutexes of the core.
//! So the warnings go into a queue. The first warning starts a separate thread, which passes them
//! to the host.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::time::Duration;

use crate::runtime::{Runtime, may_call_host};
pub use crate::subscriber::Severity;
use crate::{panic, signals, subscriber};

/// The length of the queue. Warnings that don't fit are dropped.
const MAX_QUEUED_WARNINGS: usize = 256;

/// A function that writes one warning to the host's log. It runs on a separate thread and may
/// block.
pub type Handler = fn(Severity, &str);

static HANDLER: OnceLock<Handler> = OnceLock::new();

/// Sends all warnings of this process to `handler`, and those of processes forked from it.
pub fn install(handler: Handler) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _ = HANDLER.set(handler);
        subscriber::install(enqueue);
    });
}

fn enqueue(severity: Severity, message: String) {
    // Without a runtime in this process, no host listens. In a forked child, this check also
    // avoids mutexes that a thread of the parent may have held.
    let Some(runtime) = Runtime::existing() else { return };
    if severity == Severity::Error && IS_LOG_THREAD.get() {
        // The handler itself caused this error. Logging it would cause the next one, forever.
        return;
    }
    runtime.log.push(severity, message);
}

/// Waits up to `limit` for a [`Handler`] that still runs after
/// [`begin_exit`](crate::runtime::begin_exit). A second call returns at once.
pub fn finish(limit: Duration) {
    let thread_exit =
        Runtime::existing().and_then(|runtime| runtime.log.queue().thread_exit.take());
    if let Some(thread_exit) = thread_exit {
        let _ = thread_exit.recv_timeout(limit);
    }
}

/// Returns the number of warnings that the [`Handler`] has got or will get. A host that counts the
/// lines it has written can use this to wait for the rest.
pub fn accepted() -> u64 {
    Runtime::existing().map_or(0, |runtime| runtime.log.queue().accepted)
}

type Record = (Severity, String);

/// The warnings of one process that wait for delivery.
#[derive(Default)]
pub(crate) struct WarningQueue(Mutex<QueueState>);

#[derive(Default)]
struct QueueState {
    sender: Option<SyncSender<Record>>,
    /// Disconnects when the thread has ended.
    thread_exit: Option<Receiver<()>>,
    closed: bool,
    accepted: u64,
}

impl WarningQueue {
    fn queue(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, severity: Severity, message: String) {
        let Some(&handler) = HANDLER.get() else { return };
        let mut queue = self.queue();
        if queue.closed {
            return;
        }
        if queue.sender.is_none() {
            let (sender, receiver) = sync_channel(MAX_QUEUED_WARNINGS);
            let (running, thread_exit) = sync_channel(0);
            let thread = std::thread::Builder::new().name("fencelock-log".to_owned());
            let work = move || {
                signals::block();
                deliver(&receiver, handler);
                drop(running);
            };
            if thread.spawn(work).is_ok() {
                queue.sender = Some(sender);
                queue.thread_exit = Some(thread_exit);
            }
        }
        if let Some(sender) = &queue.sender {
            queue.accepted += u64::from(sender.try_send((severity, message)).is_ok());
        }
    }

    /// Accepts no more warnings, and waits up to `limit` until the queued ones are delivered.
    pub(crate) fn close(&self, limit: Duration) {
        let thread_exit = {
            let mut queue = self.queue();
            queue.closed = true;
            queue.sender = None;
            queue.thread_exit.take()
        };
        if let Some(thread_exit) = thread_exit
            && thread_exit.recv_timeout(limit) == Err(RecvTimeoutError::Timeout)
        {
            self.queue().thread_exit.get_or_insert(thread_exit);
        }
    }

    pub(crate) fn reopen(&self) {
        self.queue().closed = false;
    }
}

thread_local! {
    static IS_LOG_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Returns true on the thread that calls the [`Handler`].
pub fn is_log_thread() -> bool {
    IS_LOG_THREAD.get()
}

fn deliver(queue: &Receiver<Record>, handler: Handler) {
    IS_LOG_THREAD.set(true);
    for (severity, message) in queue.iter().take_while(|_| may_call_host()) {
        // If the handler fails for one warning, the later ones must still arrive.
        let _ = panic::catch(|| {
            handler(severity, &message);
            Ok(())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    static SEEN: Mutex<Option<mpsc::Sender<(Severity, String)>>> = Mutex::new(None);

    #[test]
    fn warnings_reach_the_handler_in_one_line_each() {
        let (sender, seen) = mpsc::channel();
        *SEEN.lock().unwrap() = Some(sender);
        install(|severity, message| {
            let _ = SEEN.lock().unwrap().as_ref().unwrap().send((severity, message.to_owned()));
            assert_ne!(message, "broken");
        });
        Runtime::current().unwrap();
        tracing::warn!(lock = %"a/b", token = 7_u64, "lease lost");
        tracing::info!("not shown");
        tracing::error!("broken");
        let limit = Duration::from_secs(60);
        let (severity, message) = seen.recv_timeout(limit).unwrap();
        assert_eq!(severity, Severity::Warning);
        assert_eq!(message, "lease lost (lock=a/b, token=7)");
        // The handler panics at this event, and still gets the next one.
        assert_eq!(seen.recv_timeout(limit).unwrap(), (Severity::Error, "broken".to_owned()));
        tracing::warn!("after it");
        assert_eq!(seen.recv_timeout(limit).unwrap(), (Severity::Warning, "after it".to_owned()));
    }
}
