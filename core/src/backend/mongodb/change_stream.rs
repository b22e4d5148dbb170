//! The change stream that notifies a client of handovers. One stream serves all the client's locks.
//!
//! A change stream shows only majority-committed changes, so a handover event is a valid grant.
//! This module sends `getMore` itself, because the driver's cursor wouldn't notice a connection
//! that died silently.

use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join;
use mongodb::ClientSession;
use mongodb::bson::{Bson, DateTime, Document, RawDocumentBuf, rawdoc};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::admission::Rejections;
use super::document;
use super::error::RequestError;
use super::monitor::LockMonitor;
use crate::runtime::clock::Instant;

/// The time that the server waits for events before it replies to `getMore`.
const MAX_AWAIT_TIME: Duration = Duration::from_millis(2_500);
/// The extra time to wait for a reply beyond [`MAX_AWAIT_TIME`], before treating the connection as
/// dead.
const REPLY_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// The time that the stream stays open after the last waiter has left.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after the first failed attempt to open the stream. It doubles each time.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The delay before trying again after the server has rejected the change stream.
const REJECTED_STREAM_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The interval at which the client checks if it still has waiters, while the stream is down.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A client's change stream. It opens when the first waiter is queued, and closes after
/// [`IDLE_TIMEOUT`] without waiters. Next to a crowd it closes at once, because each write on the
/// server wakes every open stream.
pub(super) struct ChangeStream {
    listener: Arc<StreamListener>,
}

/// The state of the background task that reads the change stream and runs the [`LockMonitor`].
struct StreamListener {
    monitor: LockMonitor,
    rejections: Arc<Rejections>,
    /// Interrupts a `getMore` when the stream is no longer wanted.
    unwanted: Notify,
    state: Mutex<ListenerState>,
    /// The cursor id of the open stream, or 0 if there is none.
    cursor_id: AtomicI64,
}

#[derive(Default)]
struct ListenerState {
    task: Option<AbortHandle>,
    closed: bool,
}

impl ChangeStream {
    pub(super) fn new(monitor: LockMonitor, rejections: Arc<Rejections>) -> Self {
        ChangeStream {
            listener: Arc::new(StreamListener {
                monitor,
                rejections,
                unwanted: Notify::new(),
                state: Mutex::default(),
                cursor_id: AtomicI64::new(0),
            }),
        }
    }

    /// Starts the listener task, unless it is running. Call this after inserting a waiter into the
    /// [`WaiterTable`](super::waiters::WaiterTable).
    pub(super) fn start(&self) {
        let mut state = self.listener.state();
        if state.closed {
            return;
        }
        // `task` stays set if the task panicked or was cancelled, so check that it is still
        // running.
        if state.task.as_ref().is_some_and(|task| !task.is_finished()) {
            self.listener.monitor.reschedule();
            return;
        }
        let listener = self.listener.clone();
        state.task = Some(tokio::spawn(async move { listener.run().await }).abort_handle());
    }

    /// Closes the stream if the client has no waiters, and a crowded queue has rejected it.
    pub(super) fn close_if_unwanted(&self) {
        if self.listener.is_unwanted() {
            self.listener.unwanted.notify_waiters();
        }
    }

    /// Stops the listener task permanently. The returned future closes the cursor on the server.
    pub(super) fn close(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut state = self.listener.state();
        state.closed = true;
        if let Some(task) = state.task.take() {
            task.abort();
        }
        let listener = self.listener.clone();
        async move { listener.close_stream().await }
    }
}

impl StreamListener {
    async fn run(&self) {
        loop {
            tokio::select! {
                () = self.keep_stream_open() => {}
                () = self.monitor.run() => {}
            }
            if self.stop_if_idle() {
                return;
            }
        }
    }

    /// If there are no waiters, marks the listener task as stopped and returns true. The next
    /// waiter then starts a new task.
    fn stop_if_idle(&self) -> bool {
        let mut state = self.state();
        let is_idle = self.monitor.waiters.is_empty();
        if is_idle {
            state.task = None;
        }
        is_idle
    }

    fn state(&self) -> MutexGuard<'_, ListenerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the stream and reopens it after failures, until it is no longer needed.
    async fn keep_stream_open(&self) {
        let mut idle = IdleTimer::default();
        let mut backoff = MIN_BACKOFF;
        loop {
            let delay = match timeout(self.monitor.request_timeout, self.open_stream()).await {
                Ok(Ok(session)) => {
                    self.monitor.is_stream_rejected.store(false, Ordering::Release);
                    // The stream misses handovers that happened before it opened, so read the locks
                    // to find them.
                    self.monitor.request_read_of_all_locks();
                    if self.read_events(session, &mut idle).await {
                        return;
                    }
                    tracing::debug!("the change stream ended; opening another");
                    backoff = MIN_BACKOFF;
                    continue;
                }
                Ok(Err(error)) if error.is_change_stream_rejected() => {
                    self.log_stream_rejection(&error);
                    self.monitor.is_stream_rejected.store(true, Ordering::Release);
                    self.monitor.request_read_of_all_locks();
                    REJECTED_STREAM_RETRY_DELAY
                }
                Ok(Err(error)) => {
                    let error = self.monitor.store.translate_error(&error);
                    tracing::debug!(%error, "no change stream");
                    backoff
                }
                Err(_) => backoff,
            };
            backoff = (backoff * 2).min(MAX_BACKOFF);
            let until = Instant::now().plus(delay);
            while Instant::now() < until {
                sleep(Instant::now().until(until).min(IDLE_CHECK_INTERVAL)).await;
                if self.should_close(&mut idle) {
                    return;
                }
            }
        }
    }

    /// Warns that the server rejected the stream. Skips the warning for a standalone server, which
    /// never supports change streams.
    fn log_stream_rejection(&self, error: &RequestError) {
        if !error.is_standalone_server() {
            let error = self.monitor.store.translate_error(error);
            tracing::warn!(%error, "cannot watch the collection; waiters poll it instead");
        }
    }

    fn is_unwanted(&self) -> bool {
        !self.rejections.is_empty(Instant::now()) && self.monitor.waiters.is_empty()
    }

    fn should_close(&self, idle: &mut IdleTimer) -> bool {
        let monitor = &self.monitor;
        monitor.waiters.retain(|owner| monitor.events.is_waiting(owner));
        idle.has_expired(monitor.waiters.is_empty(), Instant::now()) || self.is_unwanted()
    }

    async fn open_stream(&self) -> Result<ClientSession, RequestError> {
        let store = &self.monitor.store;
        let client = store.database().client().clone();
        let mut session = client.start_session().causal_consistency(false).await?;
        let command = self.open_stream_command();
        let reply = store.run_in_session(&mut session, command).await?;
        self.handle_batch(&reply, "firstBatch");
        Ok(session)
    }

    /// Kills the stream's cursor, which would otherwise occupy megabytes of server memory until it
    /// times out.
    async fn close_stream(&self) {
        let cursor = self.cursor_id.load(Ordering::Acquire);
        if cursor == 0 {
            return;
        }
        let store = &self.monitor.store;
        let command = rawdoc! { "killCursors": store.collection.as_str(), "cursors": [cursor] };
        let _ = timeout(self.monitor.request_timeout, store.run_command(command)).await;
        self.cursor_id.store(0, Ordering::Release);
    }

    /// Returns the command that opens the stream. Its filter matches only waiters of this client.
    fn open_stream_command(&self) -> RawDocumentBuf {
        let client = self.monitor.client;
        let of_client = || rawdoc! { "$gte": format!("{client}:"), "$lt": format!("{client};") };
        let mentions_client = || rawdoc! { "$regex": format!(" {client}:") };
        // Servers before 5.0 report a pipeline update as a `replace` event.
        let replacement = rawdoc! {
            "operationType": { "$in": ["replace", "insert"] },
            "$or": [{ "fullDocument.w": mentions_client() }, { "fullDocument.n": of_client() }],
        };
        let field = |name: &str| {
            rawdoc! { "$ifNull": [
                format!("$updateDescription.updatedFields.{name}"),
                format!("$fullDocument.{name}"),
            ] }
        };
        rawdoc! {
            "aggregate": self.monitor.store.collection.as_str(),
            "pipeline": [
                { "$changeStream": {} },
                { "$match": { "$or": [
                    { "updateDescription.updatedFields.w": mentions_client() },
                    { "updateDescription.updatedFields.n": of_client() },
                    replacement,
                ] } },
                { "$project": {
                    "w": field("w"), "n": field("n"), "u": field("u"), "z": field("z"),
                } },
            ],
            "cursor": {},
            "maxTimeMS": super::pipeline::to_millis(self.monitor.request_timeout).max(1),
        }
    }

    /// Handles events until the stream is no longer needed, and then returns true. Returns false if
    /// the stream ends or fails first.
    async fn read_events(&self, mut session: ClientSession, idle: &mut IdleTimer) -> bool {
        loop {
            let cursor = self.cursor_id.load(Ordering::Acquire);
            if cursor == 0 {
                return false;
            }
            let command = rawdoc! {
                "getMore": cursor,
                "collection": self.monitor.store.collection.as_str(),
                "maxTimeMS": super::pipeline::to_millis(MAX_AWAIT_TIME),
            };
            let request = self.monitor.store.run_in_session(&mut session, command);
            let mut request = pin!(timeout(MAX_AWAIT_TIME + REPLY_GRACE_PERIOD, request));
            let reply = tokio::select! {
                reply = &mut request => reply,
                () = self.unwanted.notified() => {
                    // Killing the cursor ends the request. Dropping it would close a connection.
                    let _ = join(self.close_stream(), request).await;
                    return true;
                }
            };
            match reply {
                Ok(Ok(reply)) => self.handle_batch(&reply, "nextBatch"),
                Ok(Err(error)) => {
                    tracing::debug!(error = %self.monitor.store.translate_error(&error), "no more events");
                    return false;
                }
                // The timeout drops the request, which closes the connection. So the next stream
                // won't reuse a dead connection.
                Err(_) => {
                    tracing::debug!("the change stream has gone silent");
                    return false;
                }
            }
            if self.should_close(idle) {
                self.close_stream().await;
                return true;
            }
        }
    }

    fn handle_batch(&self, reply: &Document, batch: &str) {
        let Ok(cursor) = reply.get_document("cursor") else {
            self.cursor_id.store(0, Ordering::Release);
            return;
        };
        self.cursor_id.store(cursor.get_i64("id").unwrap_or(0), Ordering::Release);
        for event in cursor.get_array(batch).into_iter().flatten() {
            if let Bson::Document(event) = event {
                self.handle_event(event);
            }
        }
    }

    fn handle_event(&self, event: &Document) {
        let monitor = &self.monitor;
        let waiter_refs = |field: &str| event.get_str(field).unwrap_or_default().split(' ');
        for waiter_ref in waiter_refs("w") {
            match document::parse_waiter_reference(waiter_ref, monitor.client) {
                Some((owner, Some(token))) => {
                    monitor.waiters.remove_if_granted(owner, token);
                    monitor.events.on_granted(owner, token);
                }
                Some((owner, None)) => monitor.events.on_lock_changed(owner),
                None => {}
            }
        }
        if let Some((owner, None)) =
            waiter_refs("n").find_map(|n| document::parse_waiter_reference(n, monitor.client))
        {
            let at = |field: &str| {
                event.get_datetime(field).ok().map(|at: &DateTime| at.timestamp_millis())
            };
            let left = at("u").zip(at("z")).map(|(until, changed)| {
                Duration::from_millis(u64::try_from(until - changed).unwrap_or(0))
            });
            monitor.waiters.mark_first_in_queue(owner, left, Instant::now());
            monitor.reschedule();
        }
    }
}

/// Measures how long the client has had no waiters.
#[derive(Default)]
struct IdleTimer {
    idle_since: Option<Instant>,
}

impl IdleTimer {
    fn has_expired(&mut self, idle: bool, now: Instant) -> bool {
        if !idle {
            self.idle_since = None;
            return false;
        }
        self.idle_since.get_or_insert(now).until(now) >= IDLE_TIMEOUT
    }
}
