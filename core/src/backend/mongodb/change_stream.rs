//! The change stream that notifies a client of handovers and losses. One stream serves all its locks.
//!
//! Events only save time, because the [`LockMonitor`] finds each handover too. This module sends
//! `getMore` itself, because the driver's cursor wouldn't notice a connection that died silently.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use mongodb::ClientSession;
use mongodb::bson::{Bson, Document, RawDocumentBuf, Timestamp, rawdoc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::error::RequestError;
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
/// The time that an unread stream stays open. A new stream skips the backlog of a longer pause.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between two streams.
const REOPEN_DELAY: Duration = Duration::from_millis(250);
/// The further delay after a failure while only holders want events, which spares a slow server.
const HOLDERS_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps a stream open while waiters or holders want events, until `closed` is cancelled.
///
/// Don't drop this future. Only the server's reply names a new cursor, and a cursor that isn't
/// killed occupies megabytes on the server for ten minutes.
pub(super) async fn run(monitor: &LockMonitor, closed: &CancellationToken) {
    let fallbacks = [Protection::Handover, Protection::Notice]
        .map(|protection| Fallback::new("changeStream", protection, monitor.events.clone()));
    let [handover, notice] = &fallbacks;
    while closed.run_until_cancelled(monitor.events_wanted()).await.is_some() {
        let mut delay = REOPEN_DELAY;
        if let Err(cause) = open_and_read(monitor, closed, &fallbacks).await {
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
    kill_cursor(monitor, open(monitor).await?.cursor).await;
    Ok(())
}

async fn open(monitor: &LockMonitor) -> Result<ChangeStream<'_>, RequestError> {
    let pool = monitor.store.login.pool();
    let session = pool.database.client().start_session().causal_consistency(false).await?;
    let mut stream = ChangeStream { monitor, pool, session, cursor: 0, time: None };
    stream.fetch(open_command(monitor), monitor.request_timeout + REPLY_TIMEOUT).await?;
    Ok(stream)
}

async fn open_and_read(
    monitor: &LockMonitor,
    closed: &CancellationToken,
    fallbacks: &[Fallback],
) -> Result<(), RequestError> {
    let mut stream = open(monitor).await?;
    fallbacks.iter().for_each(Fallback::end);
    monitor.waiters().has_stream = true;
    monitor.holders.names().iter().for_each(|name| monitor.holders.mark_changed(name));
    let result = stream.read_events(closed).await;
    monitor.waiters().has_stream = false;
    kill_cursor(monitor, stream.cursor).await;
    result
}

struct ChangeStream<'a> {
    monitor: &'a LockMonitor,
    pool: Arc<Pool>,
    /// A cursor can only be read in the session that opened it.
    session: ClientSession,
    /// The cursor's id, or 0 if the server has ended the stream.
    cursor: i64,
    /// The time of the server's last write, according to its last reply.
    time: Option<Timestamp>,
}

impl ChangeStream<'_> {
    async fn read_events(&mut self, closed: &CancellationToken) -> Result<(), RequestError> {
        let (monitor, cursor) = (self.monitor, self.cursor);
        let wanted = || closed.run_until_cancelled(timeout(IDLE_TIMEOUT, monitor.events_wanted()));
        let mut time_before = self.time;
        while self.cursor != 0 && wanted().await == Some(Ok(())) {
            let is_busy = std::mem::replace(&mut time_before, self.time) != self.time;
            let has_paused =
                is_busy && timeout(BUSY_SERVER_PAUSE, monitor.handovers_wanted()).await.is_err();
            let command = rawdoc! {
                "getMore": cursor,
                "collection": monitor.store.collection.as_str(),
                "maxTimeMS": if has_paused { 1 } else { to_millis(MAX_AWAIT_TIME) },
            };
            let mut request = pin!(self.fetch(command, REPLY_TIMEOUT));
            match closed.run_until_cancelled(&mut request).await {
                Some(result) => result?,
                // Killing the cursor ends the request.
                None => drop(join(kill_cursor(monitor, cursor), request).await),
            }
        }
        Ok(())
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
        self.cursor = cursor.get_i64("id").unwrap_or(0);
        self.time = reply.get_timestamp("operationTime").ok();
        let events = cursor.get_array("nextBatch").or_else(|_| cursor.get_array("firstBatch"));
        for event in events.into_iter().flatten().filter_map(Bson::as_document) {
            if let Ok(name) = Name::new(event.get_str("name").unwrap_or_default()) {
                self.monitor.on_event(&name, event);
            }
        }
        Ok(())
    }
}

async fn kill_cursor(monitor: &LockMonitor, cursor: i64) {
    let store = &monitor.store;
    let command = rawdoc! { "killCursors": store.collection.as_str(), "cursors": [cursor] };
    let _ = timeout(monitor.request_timeout, store.run_command(command)).await;
}

/// Returns the command that opens the stream. Its filter matches this client and all deletions.
fn open_command(monitor: &LockMonitor) -> RawDocumentBuf {
    let mentions_client = || rawdoc! { "$regex": format!(" {}:", monitor.client) };
    rawdoc! {
        "aggregate": monitor.store.collection.as_str(),
        "pipeline": [
            { "$changeStream": {} },
            { "$match": { "$or": [
                { "updateDescription.updatedFields.w": mentions_client() },
                { "operationType": "delete" },
                // The server may report a pipeline update as a replacement.
                {
                    "operationType": { "$in": ["replace", "insert"] },
                    "fullDocument.w": mentions_client(),
                },
            ] } },
            { "$project": {
                "name": "$documentKey._id",
                "w": { "$ifNull": ["$updateDescription.updatedFields.w", "$fullDocument.w"] },
            } },
        ],
        "cursor": {},
        "maxTimeMS": to_millis(monitor.request_timeout).max(1),
    }
}
