//! The releases that a thread started by dropping leases. The thread waits for them when it exits.

use std::future::Future;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::engine::Engine;
use super::fork::PerProcess;

/// The longest time that an exiting thread waits for its releases.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

thread_local! {
    static PENDING: PendingReleases = const { PendingReleases(PerProcess::new()) };
}

/// The pending releases of one thread. A forked child starts with none.
struct PendingReleases(PerProcess<TaskTracker>);

/// Counts `work` as a pending release of the calling thread until it is done.
pub(super) fn tracked<F: Future>(work: F) -> impl Future<Output = F::Output> {
    // A thread that is already exiting can't track more work.
    let token = PENDING.try_with(|pending| pending.0.get().token()).ok();
    async move {
        let _token = token;
        work.await
    }
}

impl Drop for PendingReleases {
    fn drop(&mut self) {
        let Some(tasks) = self.0.existing().filter(|tasks| !tasks.is_empty()) else { return };
        let Ok(engine) = Engine::current() else { return };
        tasks.close();
        let released = tasks.clone();
        // tokio can no longer block this thread, because its thread-locals are being destroyed. So
        // another thread waits for the releases.
        let waiting = std::thread::Builder::new().spawn(move || {
            let _ = engine.block_on(async { timeout(EXIT_TIMEOUT, released.wait()).await });
        });
        // A panic here would abort the process.
        let _ = waiting.map(JoinHandle::join);
    }
}
