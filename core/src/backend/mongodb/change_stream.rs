//! The change stream that notifies a client of handovers and losses. One stream serves all its locks.
//!
//! Events only save time, because the [`LockMonitor`] finds each handover too. This module sends
//! `getMore` itself, because the driver's cursor wouldn't notice a connection that died silently.
//!
//! A stream is a series of cursors, each of which continues where the previous one has ended. A
//! cursor ends when its filter no longer fits the watched names, and as soon as the client wants no
//! events, because the process may exit at any moment after a release.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use mongodb::ClientSession;
use mongodb::bson::{Bson, Document, RawArrayBuf, RawDocumentBuf, Timestamp, rawdoc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::error::RequestError;
use super::holders::Deletions;
use super::login::Pool;
use super::monitor::LockMonitor;
use super::pipeline::to_millis;
use crate::backend::fallback::{Fallback, RETRY_INTERVAL};
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::name::Name;

/// The time that the server waits for events before it replies to `getMore`.
const MAX_AWAIT_TIME: Duration = Duration::from_secs(1);
/// The time between two `getMore` commands that don't wait. Each write of the replica set wakes each
/// one that does, so a client without waiters only waits while the server is quiet.
const BUSY_SERVER_PAUSE: Duration = Duration::from_millis(50);
/// The time without a reply after which a connection counts as dead.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest pause between two cursors of a stream. A new stream skips the backlog of a longer one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time before a cursor is replaced for another filter, so that new watches share a cursor.
const MIN_CURSOR_AGE: Duration = Duration::from_millis(40);
/// The delay after a stream that has failed, or that the server has ended.
const REOPEN_DELAY: Duration = Duration::from_millis(250);
/// The further delay after a failure while only holders want events, which spares a slow server.
const HOLDERS_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps a stream open while waiters or holders want events, until `closed` is cancelled.
///
/// Don't drop this future. Only the server's reply names a new cursor, and a cursor that isn't
/// killed stays on the server until its session expires.
pub(super) async fn run(monitor: &LockMonitor, closed: &CancellationToken) {
    let fallbacks = [Protection::Handover, Protection::Notice]
        .map(|protection| Fallback::new("changeStream", protection, monitor.events.clone()));
    let [handover, notice] = &fallbacks;
    while closed.run_until_cancelled(monitor.events_wanted()).await.is_some() {
        let mut delay = REOPEN_DELAY;
        let end = read_stream(monitor, closed, &fallbacks).await;
        monitor.waiters().has_stream = false;
        monitor.cover(Deletions::default(), None);
        if matches!(end, Ok(End::Unwanted)) {
            continue;
        }
        if let Err(cause) = end {
            let error = monitor.store.translate_error(&cause);
            if cause.is_standalone_server() {
                return;
            }
            let has_waiters = monitor.waiters().wants_events();
            let is_rejected = cause.is_change_stream_rejected();
            if is_rejected {
                notice.begin();
            }
            if is_rejected && has_waiters {
                if handover.begin() {
                    tracing::warn!(target: ADVICE, %error, "cannot watch the collection; waiters poll it instead");
                }
                delay = RETRY_INTERVAL;
            } else {
                tracing::debug!(%error, "no change stream");
                let pause = if is_rejected { RETRY_INTERVAL } else { HOLDERS_RETRY_DELAY };
                closed.run_until_cancelled(timeout(pause, monitor.handovers_wanted())).await;
            }
        }
        closed.run_until_cancelled(sleep(delay)).await;
    }
}

/// Opens a stream and closes it again, to find out if the server offers one.
pub(super) async fn probe(monitor: &LockMonitor) -> Result<(), RequestError> {
    let mut progress = Progress::default();
    let cursor = Cursor::open(monitor, &Deletions::default(), &mut progress).await?;
    kill_cursor(monitor, cursor.id).await;
    Ok(())
}

/// The reason why a stream has ended without an error.
enum End {
    Unwanted,
    /// No cursor can continue the stream, for example because the collection was dropped.
    Invalidated,
}

/// The point up to which a stream has been read.
#[derive(Default)]
struct Progress {
    /// The time at which the next cursor starts. Without it, a cursor starts at the present.
    time: Option<Timestamp>,
    /// The id of the last event, which the next cursor may repeat.
    last_event: Option<Bson>,
}

async fn read_stream(
    monitor: &LockMonitor,
    closed: &CancellationToken,
    fallbacks: &[Fallback],
) -> Result<End, RequestError> {
    let mut progress = Progress::default();
    let wanted = || closed.run_until_cancelled(timeout(IDLE_TIMEOUT, monitor.events_wanted()));
    while wanted().await == Some(Ok(())) {
        monitor.set_has_cursor(true);
        let result = open_and_read(monitor, closed, fallbacks, &mut progress).await;
        monitor.set_has_cursor(false);
        result?;
        if progress.time.is_none() {
            return Ok(End::Invalidated);
        }
    }
    Ok(End::Unwanted)
}

async fn open_and_read(
    monitor: &LockMonitor,
    closed: &CancellationToken,
    fallbacks: &[Fallback],
    progress: &mut Progress,
) -> Result<(), RequestError> {
    // The last release may have ended just before it could see `has_cursor`.
    if !monitor.wants_events() {
        return Ok(());
    }
    let deletions = monitor.wanted_deletions();
    let mut cursor = Cursor::open(monitor, &deletions, progress).await?;
    fallbacks.iter().for_each(Fallback::end);
    monitor.waiters().has_stream = true;
    monitor.cover(deletions.clone(), cursor.cluster_time);
    let has_wrong_filter = async {
        sleep(MIN_CURSOR_AGE).await;
        monitor.wait_until(|| !deletions.can_serve_as(&monitor.wanted_deletions())).await;
    };
    let is_outdated = async {
        tokio::select! {
            () = closed.cancelled() => {}
            () = monitor.wait_until(|| !monitor.wants_events()) => {}
            () = has_wrong_filter => {}
        }
    };
    cursor.read_until(is_outdated).await
}

struct Cursor<'a> {
    monitor: &'a LockMonitor,
    progress: &'a mut Progress,
    pool: Arc<Pool>,
    /// A cursor can only be read in the session that opened it.
    session: ClientSession,
    /// The cursor's id, or 0 if the server has ended the stream.
    id: i64,
    /// The time of the server's last write, according to its last reply.
    time: Option<Timestamp>,
    /// The same time, but including the writes that no majority has acknowledged yet.
    cluster_time: Option<Timestamp>,
}

impl<'a> Cursor<'a> {
    async fn open(
        monitor: &'a LockMonitor,
        deletions: &Deletions,
        progress: &'a mut Progress,
    ) -> Result<Self, RequestError> {
        let (pool, command) =
            (monitor.store.login.pool(), open_command(monitor, deletions, progress.time));
        let session = pool.database.client().start_session().causal_consistency(false).await?;
        let mut cursor =
            Cursor { monitor, progress, pool, session, id: 0, time: None, cluster_time: None };
        cursor.fetch(command, monitor.request_timeout + REPLY_TIMEOUT).await?;
        Ok(cursor)
    }

    /// Reads events until `stop` completes or a request fails, and then kills the cursor.
    async fn read_until(&mut self, stop: impl Future<Output = ()>) -> Result<(), RequestError> {
        let (monitor, id, mut stop) = (self.monitor, self.id, pin!(stop));
        let kill = || async move {
            kill_cursor(monitor, id).await;
            // A release needn't wait for a `getMore` whose connection has died.
            monitor.set_has_cursor(false);
        };
        let (mut time_before, mut result) = (self.time, Ok(()));
        while self.id != 0 && result.is_ok() {
            let is_busy = std::mem::replace(&mut time_before, self.time) != self.time;
            let pause = async {
                is_busy && timeout(BUSY_SERVER_PAUSE, monitor.handovers_wanted()).await.is_err()
            };
            let has_paused = tokio::select! {
                biased;
                () = &mut stop => break,
                has_paused = pause => has_paused,
            };
            let command = rawdoc! {
                "getMore": id,
                "collection": monitor.store.collection.as_str(),
                "maxTimeMS": if has_paused { 1 } else { to_millis(MAX_AWAIT_TIME) },
            };
            let mut request = pin!(self.fetch(command, REPLY_TIMEOUT));
            tokio::select! {
                reply = &mut request => result = reply,
                () = &mut stop => {
                    // Killing the cursor ends the request, and the next cursor repeats its events.
                    let _ = join(kill(), request).await;
                    return Ok(());
                }
            }
        }
        kill().await;
        result
    }

    /// Sends a command that returns events, and wakes their waiters.
    async fn fetch(
        &mut self,
        command: RawDocumentBuf,
        limit: Duration,
    ) -> Result<(), RequestError> {
        let request = self.pool.database.run_raw_command(command).session(&mut self.session);
        let reply: Document = timeout(limit, self.pool.run(request.into_future())).await??;
        let cursor = reply.get_document("cursor").map_err(|_| RequestError::NoReply)?;
        self.id = cursor.get_i64("id").unwrap_or(0);
        self.time = reply.get_timestamp("operationTime").ok();
        let clock = reply.get_document("$clusterTime");
        self.cluster_time = clock.and_then(|it| it.get_timestamp("clusterTime")).ok();
        self.progress.time = resume_time(cursor).filter(|_| self.id != 0);
        let events = cursor.get_array("nextBatch").or_else(|_| cursor.get_array("firstBatch"));
        for event in events.into_iter().flatten().filter_map(Bson::as_document) {
            let previous =
                std::mem::replace(&mut self.progress.last_event, event.get("_id").cloned());
            if previous != self.progress.last_event
                && let Ok(name) = Name::new(event.get_str("name").unwrap_or_default())
            {
                self.monitor.on_event(&name, event);
            }
        }
        Ok(())
    }
}

/// Returns the time up to which a cursor has read the oplog, which is the start of its resume token.
///
/// The token itself can't start the next cursor, because the server fails if the token's event
/// doesn't match the new filter.
fn resume_time(cursor: &Document) -> Option<Timestamp> {
    let token = cursor.get_document("postBatchResumeToken").ok()?.get_str("_data").ok()?;
    // The byte 0x82 is the type of a timestamp.
    let time = u64::from_str_radix(token.strip_prefix("82")?.get(..16)?, 16).ok()?;
    Some(Timestamp { time: (time >> 32) as u32, increment: time as u32 })
}

async fn kill_cursor(monitor: &LockMonitor, cursor: i64) {
    let store = &monitor.store;
    let command = rawdoc! { "killCursors": store.collection.as_str(), "cursors": [cursor] };
    let _ = timeout(monitor.request_timeout, store.run_command(command)).await;
}

/// Returns the command that opens a cursor. Its filter matches this client and these deletions.
fn open_command(
    monitor: &LockMonitor,
    deletions: &Deletions,
    start: Option<Timestamp>,
) -> RawDocumentBuf {
    let mentions_client = || rawdoc! { "$regex": format!(" {}:", monitor.client) };
    let updates = [
        rawdoc! { "updateDescription.updatedFields.w": mentions_client() },
        // The server may report a pipeline update as a replacement.
        rawdoc! {
            "operationType": { "$in": ["replace", "insert"] },
            "fullDocument.w": mentions_client(),
        },
    ];
    let filters = RawArrayBuf::from_iter(updates.into_iter().chain(deletions.filter()));
    let options = start.map_or_else(|| rawdoc! {}, |time| rawdoc! { "startAtOperationTime": time });
    rawdoc! {
        "aggregate": monitor.store.collection.as_str(),
        "pipeline": [
            { "$changeStream": options },
            { "$match": { "$or": filters } },
            { "$project": {
                "name": "$documentKey._id",
                "w": { "$ifNull": ["$updateDescription.updatedFields.w", "$fullDocument.w"] },
            } },
        ],
        "cursor": {},
        "maxTimeMS": to_millis(monitor.request_timeout).max(1),
    }
}
