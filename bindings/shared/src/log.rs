//! Delivery of the core's warnings to the host's log.
//!
//! The threads that raise warnings must never wait for the host, and may hold mutexes of the core.
//! So the warnings go into a queue. The first warning starts a separate thread, which passes them
//! to the host.

use std::cell::Cell;
use std::fmt::{self, Write as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::time::Duration;

use tracing::field::{Field, Visit};
use tracing::span;
use tracing::subscriber::{Interest, Subscriber};
use tracing::{Event, Level, Metadata};

use crate::runtime::{Runtime, may_call_host};
use crate::{panic, signals};

/// The length of the queue. Warnings that don't fit are dropped.
const MAX_QUEUED_WARNINGS: usize = 256;

/// A function that writes one warning to the host's log. It runs on a separate thread and may
/// block.
pub type Handler = fn(Severity, &str);

/// The severity of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Something that an operator may want to know.
    Warning,
    /// A bug in fencelock.
    Error,
}

static HANDLER: OnceLock<Handler> = OnceLock::new();

/// Sends all warnings of this process to `handler`, and those of processes forked from it.
pub fn install(handler: Handler) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _ = HANDLER.set(handler);
        // This fails only if a Rust host has set its own subscriber, which then shows the warnings.
        let _ = tracing::subscriber::set_global_default(WarningSubscriber);
    });
}

/// Waits up to `limit` for a [`Handler`] that still runs after
/// [`close_all`](crate::runtime::close_all). A second call returns at once.
pub fn finish(limit: Duration) {
    let thread_exit =
        Runtime::existing().and_then(|runtime| runtime.log.queue().thread_exit.take());
    if let Some(thread_exit) = thread_exit {
        let _ = thread_exit.recv_timeout(limit);
    }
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
            let _ = sender.try_send((severity, message));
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

/// A minimal subscriber. It writes fencelock's warnings and errors as one line each, and ignores
/// spans.
struct WarningSubscriber;

impl Subscriber for WarningSubscriber {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= Level::WARN
            && metadata.target().starts_with("fencelock")
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::level_filters::LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        // Without a runtime in this process, no host listens. In a forked child, this check also
        // avoids mutexes that a thread of the parent may have held.
        let Some(runtime) = Runtime::existing() else { return };
        let severity = match *event.metadata().level() {
            Level::ERROR => Severity::Error,
            _ => Severity::Warning,
        };
        if severity == Severity::Error && IS_LOG_THREAD.get() {
            // The handler itself caused this error. Logging it would cause the next one, forever.
            return;
        }
        let mut line = LineFormatter::default();
        event.record(&mut line);
        runtime.log.push(severity, line.finish());
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Formats an event as `message (field=value, field=value)`.
#[derive(Default)]
struct LineFormatter {
    message: String,
    fields: String,
}

impl LineFormatter {
    fn finish(self) -> String {
        match self.fields.is_empty() {
            true => self.message,
            false => format!("{} ({})", self.message, self.fields),
        }
    }
}

impl Visit for LineFormatter {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a String cannot fail.
        let _ = if field.name() == "message" {
            write!(self.message, "{value:?}")
        } else {
            let comma = if self.fields.is_empty() { "" } else { ", " };
            write!(self.fields, "{comma}{}={value:?}", field.name())
        };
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
