//! Makes an exiting thread wait for the background releases of the leases that it dropped.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio_util::task::TaskTracker;

use super::fork::PerProcess;

/// The longest time that an exiting thread waits for its releases.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_micros(200);

thread_local! {
    static PENDING_RELEASES: PendingReleases = const { PendingReleases(PerProcess::new()) };
}

/// The pending releases of one thread. A forked child starts with none.
struct PendingReleases(PerProcess<TaskTracker>);

/// Counts `work` as a pending release of the calling thread until it is done.
pub(super) fn track_release<F: Future>(work: F) -> impl Future<Output = F::Output> {
    #[cfg(any(windows, target_env = "musl"))]
    register_exit_handler();
    // `try_with` fails if the thread is already exiting. The release then runs untracked.
    let token = PENDING_RELEASES.try_with(|pending| pending.0.get().token()).ok();
    async move {
        let _token = token;
        work.await
    }
}

/// Makes the thread that ends the process wait in an exit handler.
///
/// musl never runs the destructors of that thread's data, and Windows ends all other threads first.
#[cfg(any(windows, target_env = "musl"))]
#[allow(unsafe_code)]
fn register_exit_handler() {
    unsafe extern "C" {
        safe fn atexit(handler: extern "C" fn()) -> i32;
    }
    extern "C" fn wait() {
        let _ = PENDING_RELEASES.try_with(PendingReleases::wait_once);
    }
    // A `Once` could stay locked forever in a forked child.
    static IS_REGISTERED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
    if !IS_REGISTERED.swap(true, std::sync::atomic::Ordering::Relaxed) {
        atexit(wait);
    }
}

impl PendingReleases {
    /// Polls, because `block_on` needs thread-locals that may be gone. A helper thread wouldn't do
    /// either: Windows starts no thread while another one runs its destructors.
    fn wait_once(&self) {
        let Some(tasks) = self.0.existing().filter(|tasks| tasks.close()) else { return };
        let start = Instant::now();
        while !tasks.is_empty() && start.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for PendingReleases {
    fn drop(&mut self) {
        self.wait_once();
    }
}
