//! Turns the core's warnings into lines of text.

use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::field::{Field, Visit};
use tracing::span;
use tracing::subscriber::{Interest, Subscriber};
use tracing::{Event, Level, Metadata};

/// The severity of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Something that an operator may want to know.
    Warning,
    /// A bug in fencelock.
    Error,
}

/// Passes each warning to `sink`, on the thread that raises it. `sink` must not block.
pub fn install(sink: fn(Severity, String)) {
    // This fails only if a Rust host has set its own subscriber, which then shows the warnings.
    let _ = tracing::subscriber::set_global_default(WarningSubscriber(sink));
}

static HIDES_ADVICE: AtomicBool = AtomicBool::new(false);

/// Drops the core's advice about settings from now on, which has the target `fencelock::advice`.
pub fn hide_advice() {
    HIDES_ADVICE.store(true, Ordering::Relaxed);
}

/// A minimal subscriber. It writes fencelock's warnings and errors as one line each, and ignores
/// spans.
struct WarningSubscriber(fn(Severity, String));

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
        if event.metadata().target() == "fencelock::advice" && HIDES_ADVICE.load(Ordering::Relaxed)
        {
            return;
        }
        let severity = match *event.metadata().level() {
            Level::ERROR => Severity::Error,
            _ => Severity::Warning,
        };
        let mut line = LineFormatter::default();
        event.record(&mut line);
        self.0(severity, line.finish());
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
