//! After `begin_exit`, the host tears itself down. So none of its functions may start any more.

use std::cell::RefCell;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Barrier, Mutex};
use std::time::Duration;

use fencelock_shared::log::{self, Severity};
use fencelock_shared::{Runtime, runtime};

static SENDER: Mutex<Option<Sender<()>>> = Mutex::new(None);
static BARRIER: Barrier = Barrier::new(2);

thread_local! {
    /// Closes the channel when the log's thread ends.
    static LATE_WARNINGS: RefCell<Option<Sender<()>>> = const { RefCell::new(None) };
}

/// Blocks in the first warning, and reports each later one.
fn handler(_: Severity, _: &str) {
    LATE_WARNINGS.with_borrow_mut(|late| match late {
        Some(late) => late.send(()).expect("the test listens"),
        None => {
            *late = SENDER.lock().expect("no panic").take();
            BARRIER.wait();
            BARRIER.wait();
        }
    });
}

#[test]
fn g7_no_function_of_the_host_starts_after_the_exit() {
    let (sender, late) = channel();
    *SENDER.lock().unwrap() = Some(sender);
    log::install(handler);
    let runtime = Runtime::current().unwrap();
    for _ in 0..300 {
        tracing::warn!(target: "fencelock", "lease lost");
    }
    BARRIER.wait();
    runtime::begin_exit();
    BARRIER.wait();

    let (sender, called) = channel();
    runtime.call_host(move || sender.send(()).unwrap());
    let is_called = called.recv_timeout(Duration::from_millis(200)).is_ok();
    assert_eq!((late.iter().count(), is_called), (0, false));
}
