//! Waits until a replica has a grant, for `replicas=auto`.
//!
//! WAIT blocks its connection, so one WAIT for each grant would add up behind a frozen replica, and
//! all attempts would time out without a reason. Instead, the grants of a connection share one
//! short WAIT at a time, and each compares the result with its own replication offset.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use redis::{Value, from_redis_value};
use tokio::sync::oneshot;

use super::connection::Connection;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::replies::parse_unsigned;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::engine::Engine;

/// The timeout of one WAIT, during which the other attempts on its connection are delayed.
const WAIT_TIMEOUT_MS: u64 = 50;
/// The time after which an unanswered WAIT stops keeping a dead connection open.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The positions of a primary and its replicas in the replication stream, in bytes.
#[derive(Clone, Copy)]
struct Offsets {
    written: u64,
    /// The highest offset that a replica has acknowledged, or 0 if no replica counts.
    ///
    /// ROLE shows the offset 0 for a replica that is still loading a snapshot, and so can't
    /// acknowledge anything. It also shows 0 in the first seconds after a replica has connected.
    acknowledged: u64,
}

impl Offsets {
    /// Parses the reply to ROLE, which lists only online replicas. Fails unless a primary sent it.
    fn parse(role: Value) -> Option<Self> {
        let (role, written, replicas): (String, u64, Vec<Value>) = from_redis_value(role).ok()?;
        let offset = |replica| from_redis_value(replica).map_or(0, |it: (Value, Value, u64)| it.2);
        let acknowledged = replicas.into_iter().map(offset).max().unwrap_or(0);
        (role == "master").then_some(Offsets { written, acknowledged })
    }
}

/// The newest WAIT of a connection.
#[derive(Default)]
pub(super) struct SharedWait(Mutex<Option<WaitResult>>);

type WaitResult = Shared<oneshot::Receiver<Result<Option<Offsets>, RequestError>>>;

impl Connection {
    /// Waits for about `timeout_ms` until a replica has a write of this connection, unless no
    /// replica has an offset above 0. `role` is the reply to the ROLE after the write.
    pub(super) async fn wait_for_any_replica(
        self: &Arc<Self>,
        role: Value,
        timeout_ms: u64,
    ) -> Result<(), RequestError> {
        let unacknowledged = || RequestError::Unacknowledged { replicas: 1, timeout_ms };
        let grant = Offsets::parse(role).ok_or_else(unacknowledged)?;
        if grant.acknowledged == 0 {
            return Ok(());
        }
        let deadline = Instant::now().plus(Duration::from_millis(timeout_ms));
        loop {
            let result = self.join_or_send_wait()?.await;
            let offsets = result.map_err(|_| RequestError::RuntimeShutDown)??;
            let offsets = offsets.ok_or_else(unacknowledged)?;
            if offsets.acknowledged >= grant.written {
                return Ok(());
            }
            // A WAIT from before the grant says nothing about the grant.
            if offsets.written >= grant.written && Instant::now() >= deadline {
                return Err(unacknowledged());
            }
        }
    }

    /// Runs the WAIT on the engine, so that a cancelled or blocked caller doesn't delay the others.
    fn join_or_send_wait(self: &Arc<Self>) -> Result<WaitResult, RequestError> {
        let mut newest = self.shared_wait.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pending) = newest.clone().filter(|it| it.clone().now_or_never().is_none()) {
            return Ok(pending);
        }
        let (connection, (result, outcome)) = (self.clone(), oneshot::channel());
        Engine::current().map_err(|_| RequestError::RuntimeShutDown)?.spawn(async move {
            let reply = with_timeout(REPLY_TIMEOUT, connection.send_wait()).await;
            let _ = result.send(reply.unwrap_or(Err(RequestError::TimedOut(REPLY_TIMEOUT))));
        });
        Ok(newest.insert(outcome.shared()).clone())
    }

    /// Returns the offsets after one WAIT, or `None` if the server is no longer a primary.
    ///
    /// A successful WAIT covers all earlier writes of this connection. A lagging replica may never
    /// catch up with the newest write, so the offset that ROLE reports for the replica counts too.
    async fn send_wait(&self) -> Result<Option<Offsets>, RequestError> {
        let mut commands = redis::pipe();
        commands.cmd("WAIT").arg(1).arg(WAIT_TIMEOUT_MS).cmd("ROLE");
        let mut replies = self.send_all(&commands).await?;
        let (Some(mut offsets), Some(count)) =
            (replies.pop().and_then(Offsets::parse), replies.pop())
        else {
            return Ok(None);
        };
        if parse_unsigned(&count.extract_error()?) >= Some(1) {
            offsets.acknowledged = offsets.written;
        }
        Ok(Some(offsets))
    }
}
