//! The change stream of a client. One stream serves all its locks.
//!
//! A change stream shows only changes that a majority has, so an event about a handover is the
//! grant. Plain commands read the stream. The driver's own cursor wouldn't notice a connection that
//! died silently.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mongodb::ClientSession;
use mongodb::bson::{Bson, DateTime, Document, RawDocumentBuf, rawdoc};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::document;
use super::error::Fault;
use super::monitor::Peeker;
use crate::runtime::clock::Instant;

/// The time that the server waits for events before it answers `getMore`.
const AWAIT: Duration = Duration::from_millis(2_500);
/// The extra time for an answer after [`AWAIT`]. After that, the connection counts as dead.
const GRACE: Duration = Duration::from_millis(500);
/// The time that the stream stays open after the last waiter has left.
const KEPT: Duration = Duration::from_secs(30);
/// The pause after the first failed attempt to open the stream. It doubles each time.
const BACKOFF: Duration = Duration::from_millis(20);
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);
/// The pause after the server has rejected the stream.
const AFTER_REFUSAL: Duration = Duration::from_secs(60);
/// The time between two checks for waiters while the client has no stream.
const CHECK: Duration = Duration::from_secs(1);

/// The change stream of a client. It opens for the first waiting waiter, and closes some time
/// after the last one has left.
pub(super) struct Watch {
    watcher: Arc<Watcher>,
}

struct Watcher {
    peeker: Peeker,
    state: Mutex<State>,
    /// The server's number of the open stream. 0 if there is none.
    cursor: AtomicI64,
}

#[derive(Default)]
struct State {
    task: Option<AbortHandle>,
    ended: bool,
}

impl Watch {
    pub(super) fn new(peeker: Peeker) -> Self {
        Watch {
            watcher: Arc::new(Watcher {
                peeker,
                state: Mutex::default(),
                cursor: AtomicI64::new(0),
            }),
        }
    }

    /// Starts the task that listens, unless it runs. Call this after a waiter was entered in
    /// [`Waiting`](super::waiters::Waiting).
    pub(super) fn start(&self) {
        let mut state = self.watcher.state();
        if state.ended {
            return;
        }
        // A task that panicked, or that was cancelled before its first step, has finished too.
        if state.task.as_ref().is_some_and(|task| !task.is_finished()) {
            self.watcher.peeker.reschedule();
            return;
        }
        let watcher = self.watcher.clone();
        state.task = Some(tokio::spawn(async move { watcher.run().await }).abort_handle());
    }

    /// Stops listening for good. The future then closes the stream on the server.
    pub(super) fn end(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut state = self.watcher.state();
        state.ended = true;
        if let Some(task) = state.task.take() {
            task.abort();
        }
        let watcher = self.watcher.clone();
        async move { watcher.close_stream().await }
    }
}

impl Watcher {
    async fn run(&self) {
        loop {
            tokio::select! {
                () = self.watch() => {}
                () = self.peeker.run() => {}
            }
            if self.stops() {
                return;
            }
        }
    }

    /// Returns true if the task may end. A waiter that begins to wait later starts another one.
    fn stops(&self) -> bool {
        let mut state = self.state();
        let stops = self.peeker.waiting.is_empty();
        if stops {
            state.task = None;
        }
        stops
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a stream open. Returns when the client has had no waiters for some time.
    async fn watch(&self) {
        let mut idle = Idle::default();
        let mut backoff = BACKOFF;
        loop {
            let again = match timeout(self.peeker.limit, self.open()).await {
                Ok(Ok(session)) => {
                    self.peeker.polling.store(false, Ordering::Release);
                    // Finds the handovers from before the stream was open.
                    self.peeker.peek_all();
                    if self.listen(session, &mut idle).await {
                        return;
                    }
                    tracing::debug!("the change stream ended; opening another");
                    backoff = BACKOFF;
                    continue;
                }
                Ok(Err(fault)) if fault.is_refusal_to_watch() => {
                    self.report(&fault);
                    self.peeker.polling.store(true, Ordering::Release);
                    self.peeker.peek_all();
                    AFTER_REFUSAL
                }
                Ok(Err(fault)) => {
                    tracing::debug!(error = %self.peeker.store.explain(&fault), "no change stream");
                    backoff
                }
                Err(_) => backoff,
            };
            backoff = (backoff * 2).min(LONGEST_BACKOFF);
            let until = Instant::now().plus(again);
            while Instant::now() < until {
                sleep(Instant::now().until(until).min(CHECK)).await;
                if self.is_idle(&mut idle) {
                    return;
                }
            }
        }
    }

    /// Logs why the server rejects the stream. A standalone server has none, and reads suffice
    /// there.
    fn report(&self, fault: &Fault) {
        if !fault.is_of_a_standalone() {
            let error = self.peeker.store.explain(fault);
            tracing::warn!(%error, "cannot watch the collection; waiters read it in turns instead");
        }
    }

    fn is_idle(&self, idle: &mut Idle) -> bool {
        let peeker = &self.peeker;
        peeker.waiting.sweep(|owner| peeker.events.is_waiting(owner));
        idle.is_over(peeker.waiting.is_empty(), Instant::now())
    }

    async fn open(&self) -> Result<ClientSession, Fault> {
        let store = &self.peeker.store;
        let client = store.database.client();
        let mut session = client.start_session().causal_consistency(false).await?;
        let command = self.opening();
        let answer = store.run_in(&mut session, command).await?;
        self.take_batch(&answer, "firstBatch");
        Ok(session)
    }

    /// Closes the stream on the server, which would keep it for minutes, with megabytes of memory.
    async fn close_stream(&self) {
        let cursor = self.cursor.swap(0, Ordering::AcqRel);
        if cursor == 0 {
            return;
        }
        let store = &self.peeker.store;
        let command = rawdoc! { "killCursors": store.collection.as_str(), "cursors": [cursor] };
        let _ = timeout(self.peeker.limit, store.run(command)).await;
    }

    /// Returns the command that opens the stream. Its filter matches only waiters of this
    /// client.
    fn opening(&self) -> RawDocumentBuf {
        let client = self.peeker.client;
        let of_client = || rawdoc! { "$gte": format!("{client}:"), "$lt": format!("{client};") };
        let names_client = || rawdoc! { "$regex": format!(" {client}:") };
        // Servers before 5.0 report an update by pipeline as a replacement.
        let whole = rawdoc! {
            "operationType": { "$in": ["replace", "insert"] },
            "$or": [{ "fullDocument.w": names_client() }, { "fullDocument.n": of_client() }],
        };
        let field = |name: &str| {
            rawdoc! { "$ifNull": [
                format!("$updateDescription.updatedFields.{name}"),
                format!("$fullDocument.{name}"),
            ] }
        };
        rawdoc! {
            "aggregate": self.peeker.store.collection.as_str(),
            "pipeline": [
                { "$changeStream": {} },
                { "$match": { "$or": [
                    { "updateDescription.updatedFields.w": names_client() },
                    { "updateDescription.updatedFields.n": of_client() },
                    whole,
                ] } },
                { "$project": {
                    "w": field("w"), "n": field("n"), "u": field("u"), "z": field("z"),
                } },
            ],
            "cursor": {},
            "maxTimeMS": super::pipeline::millis(self.peeker.limit).max(1),
        }
    }

    /// Reads the stream. Returns true when the client has had no waiters for some time, and
    /// false when the stream has ended.
    async fn listen(&self, mut session: ClientSession, idle: &mut Idle) -> bool {
        loop {
            let cursor = self.cursor.load(Ordering::Acquire);
            if cursor == 0 {
                return false;
            }
            let command = rawdoc! {
                "getMore": cursor,
                "collection": self.peeker.store.collection.as_str(),
                "maxTimeMS": super::pipeline::millis(AWAIT),
            };
            let asked = self.peeker.store.run_in(&mut session, command);
            match timeout(AWAIT + GRACE, asked).await {
                Ok(Ok(answer)) => self.take_batch(&answer, "nextBatch"),
                Ok(Err(fault)) => {
                    tracing::debug!(error = %self.peeker.store.explain(&fault), "no more events");
                    return false;
                }
                // This closes the connection, so the next stream gets another one.
                Err(_) => {
                    tracing::debug!("the change stream has gone silent");
                    return false;
                }
            }
            if self.is_idle(idle) {
                self.close_stream().await;
                return true;
            }
        }
    }

    fn take_batch(&self, answer: &Document, batch: &str) {
        let Ok(cursor) = answer.get_document("cursor") else {
            self.cursor.store(0, Ordering::Release);
            return;
        };
        self.cursor.store(cursor.get_i64("id").unwrap_or(0), Ordering::Release);
        for event in cursor.get_array(batch).into_iter().flatten() {
            if let Bson::Document(event) = event {
                self.deliver(event);
            }
        }
    }

    fn deliver(&self, event: &Document) {
        let peeker = &self.peeker;
        let words = |field: &str| event.get_str(field).unwrap_or_default().split(' ');
        for word in words("w") {
            if let Some((owner, Some(token))) = document::word(word, peeker.client) {
                peeker.waiting.granted(owner, token);
                peeker.events.granted(owner, token);
            }
        }
        if let Some((owner, None)) = words("n").find_map(|n| document::word(n, peeker.client)) {
            let at = |field: &str| {
                event.get_datetime(field).ok().map(|at: &DateTime| at.timestamp_millis())
            };
            let left = at("u").zip(at("z")).map(|(until, changed)| {
                Duration::from_millis(u64::try_from(until - changed).unwrap_or(0))
            });
            peeker.waiting.first_now(owner, left, Instant::now());
            peeker.reschedule();
        }
    }
}

/// Measures the time without waiters.
#[derive(Default)]
struct Idle {
    since: Option<Instant>,
}

impl Idle {
    fn is_over(&mut self, idle: bool, now: Instant) -> bool {
        if !idle {
            self.since = None;
            return false;
        }
        self.since.get_or_insert(now).until(now) >= KEPT
    }
}
