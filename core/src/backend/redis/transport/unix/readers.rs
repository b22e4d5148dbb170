//! Decides which thread or task reads the replies of a connection.
//!
//! One blocked thread reads for itself. Each runtime with waiting callers has one task that reads,
//! because it wakes them faster than the engine's thread could. An event loop of Node or Python
//! reads for its own calls. The engine reads for all others: renewals, background releases, and
//! further blocked threads.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::shared_socket::FALLBACK_POLL_INTERVAL;
use crate::backend::redis::transport::connection::Connection;
use crate::runtime::engine::{Executor, ExecutorId, caller_executor};
use crate::runtime::unix::blocked::{DirectRead, ReadSource};
use crate::runtime::unix::event_loop::SocketRegistration;

/// A reader stops after this many wake-ups in a row without a waiting caller of its own.
const MAX_IDLE_WAKEUPS: u32 = 16;

/// The readers of one connection.
#[derive(Default)]
pub(crate) struct Readers {
    readers: Mutex<Vec<Reader>>,
    /// A blocked thread is reading. Only one may do so, because otherwise each reply would wake all
    /// of them.
    has_reading_thread: AtomicBool,
}

struct Reader {
    /// The executor whose callers this reader serves.
    executor: ExecutorId,
    /// The number of callers that wait for a reply.
    callers: usize,
    /// The number of wake-ups in a row without a waiting caller.
    idle_wakeups: u32,
    handle: ReaderHandle,
}

enum ReaderHandle {
    Task(AbortHandle),
    EventLoop(SocketRegistration),
}

impl ReaderHandle {
    fn has_ended(&self) -> bool {
        match self {
            ReaderHandle::Task(task) => task.is_finished(),
            ReaderHandle::EventLoop(socket_registration) => socket_registration.has_ended(),
        }
    }
}

impl Drop for ReaderHandle {
    fn drop(&mut self) {
        // Aborts the task, because it would keep the socket open.
        if let ReaderHandle::Task(task) = self {
            task.abort();
        }
    }
}

/// Keeps a reader active while a caller waits for a reply.
pub(crate) struct ReaderRegistration<'a> {
    readers: &'a Readers,
    read_by: ReadBy,
}

enum ReadBy {
    Executor(ExecutorId),
    Thread(DirectRead),
}

impl Readers {
    /// Makes sure that a thread or a task reads for the caller.
    pub(crate) fn register<'a>(
        &'a self,
        connection: &Arc<Connection>,
        registration: &mut Option<ReaderRegistration<'a>>,
    ) {
        if let Some(ReaderRegistration { read_by: ReadBy::Thread(direct_read), .. }) = registration
        {
            if direct_read.is_current_thread() {
                return;
            }
            // The caller has moved to another thread, so it must register again.
            *registration = None;
        }
        if registration.is_none()
            && !self.has_reading_thread.load(Ordering::Relaxed)
            && let Some(direct_read) = DirectRead::try_start(|| connection.clone())
            && !self.has_reading_thread.swap(true, Ordering::AcqRel)
        {
            *registration =
                Some(ReaderRegistration { readers: self, read_by: ReadBy::Thread(direct_read) });
            return;
        }
        let executor = caller_executor();
        let id = executor.id();
        if let Some(ReaderRegistration { read_by: ReadBy::Executor(current), .. }) = registration
            && *current == id
        {
            return;
        }
        let mut readers = self.lock();
        readers.retain(|reader| !reader.handle.has_ended());
        match readers.iter_mut().find(|reader| reader.executor == id) {
            Some(reader) => reader.callers += 1,
            None => {
                let handle = start_reader(executor, connection);
                readers.push(Reader { executor: id, callers: 1, idle_wakeups: 0, handle });
            }
        }
        drop(readers);
        *registration = Some(ReaderRegistration { readers: self, read_by: ReadBy::Executor(id) });
    }

    /// Removes the executor's reader if it has been idle for too long. Returns true if the reader
    /// stays.
    fn retain_if_needed(&self, executor: ExecutorId) -> bool {
        let mut readers = self.lock();
        let Some(index) = readers.iter().position(|reader| reader.executor == executor) else {
            return false;
        };
        let reader = &mut readers[index];
        reader.idle_wakeups = if reader.callers > 0 { 0 } else { reader.idle_wakeups + 1 };
        let needed = reader.idle_wakeups < MAX_IDLE_WAKEUPS;
        if !needed {
            readers.swap_remove(index);
        }
        needed
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Reader>> {
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ReaderRegistration<'_> {
    fn drop(&mut self) {
        match &self.read_by {
            ReadBy::Thread(_) => self.readers.has_reading_thread.store(false, Ordering::Release),
            ReadBy::Executor(executor) => {
                let mut readers = self.readers.lock();
                if let Some(reader) = readers.iter_mut().find(|reader| reader.executor == *executor)
                {
                    reader.callers = reader.callers.saturating_sub(1);
                }
            }
        }
    }
}

impl ReadSource for Connection {
    fn socket(&self) -> BorrowedFd<'_> {
        self.shared_socket().fd()
    }

    fn read(self: Arc<Self>) {
        self.drive(true);
    }
}

fn start_reader(executor: Executor, connection: &Arc<Connection>) -> ReaderHandle {
    let id = executor.id();
    let runtime = match executor {
        Executor::Runtime(runtime) => runtime,
        Executor::Loop(event_loop) => {
            let weak = Arc::downgrade(connection);
            let read = move || weak.upgrade().is_some_and(|connection| read(&connection, id));
            match event_loop.watch(connection.shared_socket().fd(), Arc::new(read)) {
                Ok(socket_registration) => return ReaderHandle::EventLoop(socket_registration),
                Err(_) => Handle::current(),
            }
        }
    };
    let register = |runtime: &Handle| {
        let _guard = runtime.enter();
        connection.shared_socket().register()
    };
    // tokio panics if the caller's runtime was built without I/O. Then the engine reads.
    let (runtime, socket) = match catch_unwind(AssertUnwindSafe(|| register(&runtime))) {
        Ok(Ok(socket)) => (runtime, Some(socket)),
        _ => (Handle::current(), register(&Handle::current()).ok()),
    };
    ReaderHandle::Task(
        runtime.spawn(keep_reading(socket, Arc::downgrade(connection), id)).abort_handle(),
    )
}

/// Reads the replies that have arrived. Returns false if this executor no longer needs a reader.
fn read(connection: &Arc<Connection>, executor: ExecutorId) -> bool {
    connection.drive(true) && connection.readers.retain_if_needed(executor)
}

/// Reads for the callers of a runtime. `socket` is `None` if the process has no free descriptor.
/// Then this reads at intervals, so that no lease is lost.
async fn keep_reading(
    socket: Option<AsyncFd<OwnedFd>>,
    connection: Weak<Connection>,
    executor: ExecutorId,
) {
    loop {
        match &socket {
            Some(socket) => match socket.readable().await {
                // This comes before the read, so that later bytes make the socket ready again.
                Ok(mut ready) => ready.clear_ready(),
                Err(_) => return,
            },
            None => sleep(FALLBACK_POLL_INTERVAL).await,
        }
        let Some(connection) = connection.upgrade() else { return };
        if !read(&connection, executor) {
            return;
        }
    }
}
