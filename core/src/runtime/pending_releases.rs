//! Makes an exiting thread wait for the background releases of the leases that it dropped.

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
    static PENDING_RELEASES: PendingReleases = const { PendingReleases(PerProcess::new()) };
}

/// The pending releases of one thread. A forked child starts with none.
struct PendingReleases(PerProcess<TaskTracker>);

/// Counts `work` as a pending release of the calling thread until it is done.
pub(super) fn track_release<F: Future>(work: F) -> impl Future<Output = F::Output> {
    // `try_with` fails if the thread is already exiting. The release then runs untracked.
    let token = PENDING_RELEASES.try_with(|pending| pending.0.get().token()).ok();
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
        // `block_on` needs thread-locals that may already be destroyed on this exiting thread. So
        // run it on a helper thread and join that.
        let waiting = std::thread::Builder::new().spawn(move || {
            let _ = engine.block_on(async { timeout(EXIT_TIMEOUT, released.wait()).await });
        });
        // Ignore errors, because a panic in a thread-local destructor would abort the process.
        let _ = waiting.map(JoinHandle::join);
    }
}
