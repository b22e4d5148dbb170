//! A slow handler gets each warning, or else the number of those that it has missed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use fencelock_shared::log::{self, Severity};
use fencelock_shared::{Runtime, runtime};

/// The numbers of warnings that have arrived, and that were reported as dropped.
static COUNTS: Mutex<(usize, usize)> = Mutex::new((0, 0));
static CHANGED: Condvar = Condvar::new();
static PAUSE_MS: AtomicU64 = AtomicU64::new(0);

fn handler(_: Severity, message: &str) {
    std::thread::sleep(Duration::from_millis(PAUSE_MS.load(Ordering::Relaxed)));
    let mut counts = COUNTS.lock().expect("no panic");
    match message.strip_suffix(')').and_then(|it| it.rsplit_once("dropped=")) {
        Some((_, count)) => counts.1 += count.parse::<usize>().expect("a number"),
        None => counts.0 += 1,
    }
    CHANGED.notify_all();
}

/// Warns while the handler is blocked, and then runs `next`. Returns the [`COUNTS`].
fn warn(count: usize, length: usize, next: impl FnOnce()) -> (usize, usize) {
    let (blocked, lock) = (COUNTS.lock().expect("no panic"), "x".repeat(length));
    (0..count).for_each(|_| tracing::warn!(target: "fencelock", %lock, "lease lost"));
    drop(blocked);
    next();
    let (counts, limit) = (COUNTS.lock().expect("no panic"), Duration::from_secs(30));
    let waited = CHANGED.wait_timeout_while(counts, limit, |it| it.0 + it.1 < count);
    std::mem::take(&mut *waited.expect("no panic").0)
}

#[test]
fn each_warning_arrives_or_is_counted() {
    log::install(handler);
    Runtime::current().unwrap();
    assert_eq!(warn(10_000, 200, || ()), (10_000, 0));

    let (arrived, dropped) = warn(10_000, 4_000, || ());
    assert!(dropped > 0 && arrived + dropped == 10_000, "{arrived} and {dropped}");

    // The exit doesn't wait for a long backlog.
    PAUSE_MS.store(1, Ordering::Relaxed);
    let (arrived, dropped) = warn(10_000, 10, runtime::begin_exit);
    assert!(dropped > 0 && arrived + dropped == 10_000, "{arrived} and {dropped}");
}
