//! Decides how long an exit waits for pending releases, and makes an exiting thread of a Rust program
//! wait for the leases that it has dropped.

use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::fork::PerProcess;
use crate::mutex::Mutex;

/// The longest time that an exit waits for a failover. Docker kills a container after 10 s.
pub(crate) const MAX_FAILOVER_WAIT: Duration = Duration::from_secs(8);
/// The time that an exiting thread waits for its releases, unless a failover holds them up.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// The time that a timer has left while a client extends it.
const EXTENSION_STEP: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The clients that wait for a failover at an exit.
static EXTENSIONS: PerProcess<TaskTracker> = PerProcess::new();

thread_local! {
    static PENDING_RELEASES: PendingReleases = const { PendingReleases(PerProcess::new()) };
}

/// Extends each [`ExitTimer`] until the result is dropped.
pub(crate) fn extend() -> TaskTrackerToken {
    EXTENSIONS.get().token()
}

/// The time limit of an exit. It is short, so that a stuck engine can't hold the process up, unless a
/// client reports that it waits for a failover.
#[derive(Debug)]
pub struct ExitTimer {
    deadline: Instant,
    latest: Instant,
}

impl ExitTimer {
    /// Starts a timer that only runs past its limit while a client waits for a failover.
    pub fn new(limit: Duration) -> Self {
        let deadline = Instant::now() + limit;
        ExitTimer { deadline, latest: deadline + MAX_FAILOVER_WAIT }
    }

    /// Returns the time that is left for now. Call this again before you give up.
    pub fn left(&mut self) -> Duration {
        let now = Instant::now();
        if EXTENSIONS.existing().is_some_and(|clients| !clients.is_empty()) {
            self.deadline = self.deadline.max(now + EXTENSION_STEP).min(self.latest);
        }
        self.deadline.saturating_duration_since(now)
    }
}

/// A client that releases leases in the background.
pub(crate) trait Releaser: Send + Sync {
    /// Calls [`extend`] in the background if a failover holds the releases up.
    fn on_thread_exit(self: Arc<Self>);
}

type Clients = Mutex<Vec<Weak<dyn Releaser>>>;

/// The pending releases of one thread, and their clients. A forked child starts with none.
struct PendingReleases(PerProcess<(TaskTracker, Clients)>);

/// Counts `work` as a pending release of the calling thread until it is done.
pub(super) fn track_release<F: Future>(
    client: Weak<dyn Releaser>,
    work: F,
) -> impl Future<Output = F::Output> {
    #[cfg(any(windows, target_env = "musl"))]
    register_exit_handler();
    // `try_with` fails if the thread is already exiting. The release then runs untracked.
    let token = PENDING_RELEASES.try_with(|pending| pending.add(client)).ok();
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
    fn add(&self, client: Weak<dyn Releaser>) -> TaskTrackerToken {
        let (tasks, clients) = self.0.get();
        let mut clients = clients.lock();
        clients.retain(|it| it.strong_count() > 0 && !it.ptr_eq(&client));
        clients.push(client);
        tasks.token()
    }

    /// Polls, because `block_on` needs thread-locals that may be gone. A helper thread wouldn't do
    /// either: Windows starts no thread while another one runs its destructors.
    fn wait_once(&self) {
        let is_pending = |tasks: &TaskTracker| tasks.close() && !tasks.is_empty();
        let Some((tasks, clients)) = self.0.existing().filter(|it| is_pending(&it.0)) else {
            return;
        };
        let clients = std::mem::take(&mut *clients.lock());
        clients.iter().filter_map(Weak::upgrade).for_each(Releaser::on_thread_exit);
        let mut timer = ExitTimer::new(EXIT_TIMEOUT);
        while !tasks.is_empty() && !timer.left().is_zero() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for PendingReleases {
    fn drop(&mut self) {
        self.wait_once();
    }
}
