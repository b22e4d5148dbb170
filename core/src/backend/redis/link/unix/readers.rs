//! Decides which thread or task reads the replies of a connection.
//!
//! At most one thread in a blocking call reads its own replies. Each runtime with waiting callers
//! gets a reader task, which wakes them faster than the engine's thread could. A Node or Python
//! event loop reads the replies to its own calls. The engine reads all other replies: those for
//! renewals, background releases and any other threads in blocking calls.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, Weak};

use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::direct::DirectDriver;
use super::shared_socket::FALLBACK_POLL_INTERVAL;
use crate::mutex::Mutex;
use crate::runtime::engine::{Executor, ExecutorId, caller_executor};
use crate::runtime::unix::blocked::{DirectReadGuard, ReadSource};
use crate::runtime::unix::event_loop::SocketRegistration;

/// A reader stops after this many consecutive wake-ups during which none of its callers was
/// waiting.
const MAX_IDLE_WAKEUPS: u32 = 16;

/// The readers of one connection.
#[derive(Default)]
pub(crate) struct Readers {
    readers: Mutex<Vec<Reader>>,
    /// True while a thread in a blocking call reads the socket itself. If several threads did so,
    /// each reply would wake all of them.
    has_reading_thread: AtomicBool,
}

struct Reader {
    /// The executor whose callers this reader serves.
    executor: ExecutorId,
    /// The number of callers that are waiting for a reply.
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
        // Abort the reader task, which would otherwise keep the socket open.
        if let ReaderHandle::Task(task) = self {
            task.abort();
        }
    }
}

/// Keeps a reader active while a caller waits for a reply.
pub(crate) struct ReaderRegistration<'a> {
    readers: &'a Readers,
    reader_kind: ReaderKind,
}

enum ReaderKind {
    Executor(ExecutorId),
    Thread(DirectReadGuard),
}

impl Readers {
    /// Lets the current thread read the socket, unless it can't or another thread already does.
    fn try_become_reading_thread(&self, connection: &Arc<DirectDriver>) -> Option<DirectReadGuard> {
        // This check only saves the work below. The swap decides among threads that pass it.
        if self.has_reading_thread.load(Ordering::Relaxed) {
            return None;
        }
        let direct_read = DirectReadGuard::try_start(|| connection.clone())?;
        let was_taken = self.has_reading_thread.swap(true, Ordering::AcqRel);
        if was_taken { None } else { Some(direct_read) }
    }

    /// Ensures that a thread or a task will read the caller's reply from the socket.
    pub(crate) fn register<'a>(
        &'a self,
        connection: &Arc<DirectDriver>,
        registration: &mut Option<ReaderRegistration<'a>>,
    ) {
        if let Some(ReaderRegistration { reader_kind: ReaderKind::Thread(direct_read), .. }) =
            registration
        {
            if direct_read.is_current_thread() {
                return;
            }
            // The caller has moved to another thread, so it must register again.
            *registration = None;
        }
        if registration.is_none()
            && let Some(direct_read) = self.try_become_reading_thread(connection)
        {
            *registration = Some(ReaderRegistration {
                readers: self,
                reader_kind: ReaderKind::Thread(direct_read),
            });
            return;
        }
        let executor = caller_executor();
        let id = executor.id();
        if let Some(ReaderRegistration { reader_kind: ReaderKind::Executor(current), .. }) =
            registration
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
        *registration =
            Some(ReaderRegistration { readers: self, reader_kind: ReaderKind::Executor(id) });
    }

    /// Counts a wake-up, and removes the executor's reader after `MAX_IDLE_WAKEUPS` idle ones.
    /// Returns true if the reader remains.
    fn keep_reader_unless_idle(&self, executor: ExecutorId) -> bool {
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
        self.readers.lock()
    }
}

impl Drop for ReaderRegistration<'_> {
    fn drop(&mut self) {
        match &self.reader_kind {
            ReaderKind::Thread(_) => {
                self.readers.has_reading_thread.store(false, Ordering::Release)
            }
            ReaderKind::Executor(executor) => {
                let mut readers = self.readers.lock();
                if let Some(reader) = readers.iter_mut().find(|reader| reader.executor == *executor)
                {
                    reader.callers = reader.callers.saturating_sub(1);
                }
            }
        }
    }
}

impl ReadSource for DirectDriver {
    fn socket(&self) -> BorrowedFd<'_> {
        self.socket.fd()
    }

    fn read(self: Arc<Self>) {
        self.drive(true);
    }
}

fn start_reader(executor: Executor, connection: &Arc<DirectDriver>) -> ReaderHandle {
    let id = executor.id();
    let runtime = match executor {
        Executor::Runtime(runtime) => runtime,
        Executor::Loop(event_loop) => {
            let weak = Arc::downgrade(connection);
            let read =
                move || weak.upgrade().is_some_and(|connection| read_replies(&connection, id));
            match event_loop.watch(connection.socket.fd(), Arc::new(read)) {
                Ok(socket_registration) => return ReaderHandle::EventLoop(socket_registration),
                Err(_) => Handle::current(),
            }
        }
    };
    let register = |runtime: &Handle| {
        let _guard = runtime.enter();
        connection.socket.register()
    };
    // tokio panics if the caller's runtime was built without I/O support. In that case, run the
    // reader on the engine, which is fencelock's own runtime.
    let (runtime, socket) = match catch_unwind(AssertUnwindSafe(|| register(&runtime))) {
        Ok(Ok(socket)) => (runtime, Some(socket)),
        _ => (Handle::current(), register(&Handle::current()).ok()),
    };
    ReaderHandle::Task(
        runtime.spawn(run_reader_task(socket, Arc::downgrade(connection), id)).abort_handle(),
    )
}

/// Reads the replies that have arrived. Returns false if this executor no longer needs a reader.
fn read_replies(connection: &Arc<DirectDriver>, executor: ExecutorId) -> bool {
    connection.drive(true) && connection.readers.keep_reader_unless_idle(executor)
}

/// Reads replies for one runtime's callers. `socket` is `None` if the process has run out of file
/// descriptors. The task then reads on a timer, so that renewals still get their replies.
async fn run_reader_task(
    socket: Option<AsyncFd<OwnedFd>>,
    connection: Weak<DirectDriver>,
    executor: ExecutorId,
) {
    loop {
        match &socket {
            Some(socket) => match socket.readable().await {
                // Clear the readiness before reading, so that bytes that arrive during the read
                // cause another wake-up.
                Ok(mut ready) => ready.clear_ready(),
                Err(_) => return,
            },
            None => sleep(FALLBACK_POLL_INTERVAL).await,
        }
        let Some(connection) = connection.upgrade() else { return };
        if !read_replies(&connection, executor) {
            return;
        }
    }
}
