//! The readers of a connection.
//!
//! One blocked thread reads for itself. Each runtime with waiting callers has one task that reads,
//! because it wakes them faster than the engine's thread could. An event loop of a host reads for its
//! own calls. The engine reads for all others: renewals, background releases, and further blocked
//! threads.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::shared_socket::UNWATCHED;
use crate::backend::redis::transport::connection::Connection;
use crate::runtime::engine::{Executor, ExecutorId, caller_executor};
use crate::runtime::unix::blocked::{DirectRead, ReadSource};
use crate::runtime::unix::event_loop::SocketRegistration;

/// A reader ends after this many wake-ups in a row that only brought answers for others.
const NEEDLESS: u32 = 16;

/// The readers of one connection.
#[derive(Default)]
pub(crate) struct Readers {
    places: Mutex<Vec<Reader>>,
    /// A blocked thread reads. Only one may do so, because otherwise each answer would wake all of
    /// them.
    has_thread: AtomicBool,
}

struct Reader {
    /// The place of the callers that this reader serves.
    place: ExecutorId,
    /// The number of callers that wait for an answer.
    waiting: usize,
    /// The number of wake-ups in a row that only brought answers for others.
    needless: u32,
    work: Work,
}

enum Work {
    Task(AbortHandle),
    Watched(SocketRegistration),
}

impl Work {
    fn has_ended(&self) -> bool {
        match self {
            Work::Task(task) => task.is_finished(),
            Work::Watched(watching) => watching.has_ended(),
        }
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        // The task would keep the socket open.
        if let Work::Task(task) = self {
            task.abort();
        }
    }
}

/// A caller that waits for an answer.
pub(crate) struct Waiting<'a> {
    readers: &'a Readers,
    by: By,
}

enum By {
    Executor(ExecutorId),
    Thread(DirectRead),
}

impl Readers {
    /// Makes sure that a thread or a task reads for the caller.
    pub(crate) fn wait<'a>(
        &'a self,
        connection: &Arc<Connection>,
        waiting: &mut Option<Waiting<'a>>,
    ) {
        if let Some(Waiting { by: By::Thread(reading), .. }) = waiting {
            if reading.is_here() {
                return;
            }
            // The call continues on another thread.
            *waiting = None;
        }
        if waiting.is_none()
            && !self.has_thread.load(Ordering::Relaxed)
            && let Some(reading) = DirectRead::begin(|| connection.clone())
            && !self.has_thread.swap(true, Ordering::AcqRel)
        {
            *waiting = Some(Waiting { readers: self, by: By::Thread(reading) });
            return;
        }
        let place = caller_executor();
        let id = place.id();
        if matches!(waiting, Some(Waiting { by: By::Executor(known), .. }) if *known == id) {
            return;
        }
        let mut readers = self.lock();
        readers.retain(|reader| !reader.work.has_ended());
        match readers.iter_mut().find(|reader| reader.place == id) {
            Some(reader) => reader.waiting += 1,
            None => {
                let work = start(place, connection);
                readers.push(Reader { place: id, waiting: 1, needless: 0, work });
            }
        }
        drop(readers);
        *waiting = Some(Waiting { readers: self, by: By::Executor(id) });
    }

    /// Returns true if the reader is still needed. If not, this removes it.
    fn needs(&self, place: ExecutorId) -> bool {
        let mut readers = self.lock();
        let Some(at) = readers.iter().position(|reader| reader.place == place) else {
            return false;
        };
        let reader = &mut readers[at];
        reader.needless = if reader.waiting > 0 { 0 } else { reader.needless + 1 };
        let needed = reader.needless < NEEDLESS;
        if !needed {
            readers.swap_remove(at);
        }
        needed
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Reader>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        match &self.by {
            By::Thread(_) => self.readers.has_thread.store(false, Ordering::Release),
            By::Executor(place) => {
                let mut readers = self.readers.lock();
                if let Some(reader) = readers.iter_mut().find(|reader| reader.place == *place) {
                    reader.waiting = reader.waiting.saturating_sub(1);
                }
            }
        }
    }
}

impl ReadSource for Connection {
    fn socket(&self) -> BorrowedFd<'_> {
        self.wire().socket()
    }

    fn read(self: Arc<Self>) {
        self.drive(true);
    }
}

fn start(place: Executor, connection: &Arc<Connection>) -> Work {
    let id = place.id();
    let runtime = match place {
        Executor::Runtime(runtime) => runtime,
        Executor::Loop(event_loop) => {
            let connection_of = Arc::downgrade(connection);
            let read =
                move || connection_of.upgrade().is_some_and(|connection| read(&connection, id));
            match event_loop.watch(connection.wire().socket(), Arc::new(read)) {
                Ok(watching) => return Work::Watched(watching),
                Err(_) => Handle::current(),
            }
        }
    };
    let watched = |runtime: &Handle| {
        let _inside = runtime.enter();
        connection.wire().watched()
    };
    // tokio panics if the caller's runtime was built without I/O. Then the engine reads.
    let (runtime, socket) = match catch_unwind(AssertUnwindSafe(|| watched(&runtime))) {
        Ok(Ok(socket)) => (runtime, Some(socket)),
        _ => (Handle::current(), watched(&Handle::current()).ok()),
    };
    Work::Task(runtime.spawn(keep_reading(socket, Arc::downgrade(connection), id)).abort_handle())
}

/// Reads the answers that have arrived. Returns false if this place has no more use for a reader.
fn read(connection: &Arc<Connection>, place: ExecutorId) -> bool {
    connection.drive(true) && connection.readers.needs(place)
}

/// Reads for the callers of a runtime. `socket` is `None` if the process has no free descriptor.
/// Then this reads at intervals, so that no lease is lost.
async fn keep_reading(
    socket: Option<AsyncFd<OwnedFd>>,
    connection: Weak<Connection>,
    place: ExecutorId,
) {
    loop {
        match &socket {
            Some(socket) => match socket.readable().await {
                // This comes before the read, so that later bytes make the socket ready again.
                Ok(mut ready) => ready.clear_ready(),
                Err(_) => return,
            },
            None => sleep(UNWATCHED).await,
        }
        let Some(connection) = connection.upgrade() else { return };
        if !read(&connection, place) {
            return;
        }
    }
}
