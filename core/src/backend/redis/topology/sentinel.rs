//! Redis Sentinel: finds the primary of a service.
//!
//! After a failover, the old primary accepts writes until Sentinel demotes it, about ten seconds
//! later. So a request is sent only if the sentinels confirmed the primary within
//! `PRIMARY_CACHE_TTL`. fencelock queries them instead of subscribing to `+switch-master`, because
//! a client can miss that message without noticing.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redis::{ConnectionAddr, Value, from_redis_value};
use tokio::sync::{Notify, oneshot};

use super::endpoint::Endpoint;
use super::sentinel_view::{self, View};
use crate::backend::redis::error::RequestError;
use crate::backend::redis::transport::connector::Connector;
use crate::backend::redis::transport::manager::ConnectionManager;
use crate::protocol::replicas::Backing;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::engine::Engine;

/// The timeout for one sentinel's reply.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for confirming that an open connection still leads to the primary. It is shorter
/// than `REPLY_TIMEOUT`, so that an exiting process still has time to release its locks.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a confirmation of the primary stays valid, measured from the start of the query.
pub(crate) const PRIMARY_CACHE_TTL: Duration = Duration::from_millis(100);

/// The sentinels that monitor one service.
pub(crate) struct Sentinels {
    members: Vec<Arc<Sentinel>>,
    /// The timeout for one sentinel's reply.
    reply_timeout: Duration,
    /// The primary's address from the last successful query.
    last_primary: Mutex<Option<ConnectionAddr>>,
    /// Signals that query. tokio's `watch` would wake its receivers in an order that no seed decides.
    named: Notify,
}

struct Sentinel {
    service: String,
    manager: ConnectionManager,
    /// After this sentinel fails, `confirm_primary` doesn't wait for it until this time, in
    /// [`Instant`] nanoseconds. The period is short, because the remaining sentinels may be a
    /// minority with a stale view.
    skipped_until: AtomicU64,
    /// True if grants wait for replicas, and this sentinel hasn't rejected SENTINEL MASTER.
    asks_for_state: AtomicBool,
    last_view: Mutex<Option<View>>,
}

impl Sentinels {
    pub(crate) fn new(
        service: &str,
        addresses: Vec<ConnectionAddr>,
        connector: &Connector,
        asks_for_state: bool,
    ) -> Self {
        let sentinel = |address| {
            let manager = ConnectionManager::new(Endpoint::Fixed(address), connector.clone());
            Arc::new(Sentinel {
                service: service.to_owned(),
                manager,
                skipped_until: 0.into(),
                asks_for_state: asks_for_state.into(),
                last_view: Mutex::default(),
            })
        };
        Sentinels {
            members: addresses.into_iter().map(sentinel).collect(),
            reply_timeout: REPLY_TIMEOUT.min(connector.timeout() / 2),
            last_primary: Mutex::default(),
            named: Notify::new(),
        }
    }

    /// Returns the primary's address, as reported by a majority of the sentinels. Without a
    /// majority, all sentinels that reply in time must agree. Conflicting replies are then an
    /// error, because any of them may come from a partitioned sentinel that still reports the old
    /// primary.
    pub(crate) async fn primary(&self) -> Result<ConnectionAddr, RequestError> {
        self.query_all(self.reply_timeout, |_| true).await
    }

    /// Works like [`primary`](Self::primary), but doesn't wait for sentinels that have just failed.
    pub(crate) async fn confirm_primary(&self) -> Result<ConnectionAddr, RequestError> {
        let is_awaited = |sentinel: &Sentinel| {
            sentinel.skipped_until.load(Ordering::Relaxed) <= Instant::now().as_nanos()
        };
        self.query_all(self.reply_timeout.min(CONFIRMATION_TIMEOUT), is_awaited).await
    }

    /// Returns the sentinels' opinion of `primary`, for a request that began at `started`. This
    /// sends no query itself.
    pub(crate) fn backing(&self, primary: &ConnectionAddr, started: Instant) -> Backing {
        let views = self.members.iter().map(|sentinel| {
            sentinel.last_view.lock().unwrap_or_else(PoisonError::into_inner).clone()
        });
        sentinel_view::backing(&views.collect::<Vec<_>>(), primary, started)
    }

    /// Waits until a query to the sentinels returns an address other than `primary`. This sends no
    /// query itself.
    pub(crate) async fn wait_until_replaced(&self, primary: &ConnectionAddr) {
        while let named = self.named.notified()
            && self.last_primary().as_ref() == Some(primary)
        {
            named.await;
        }
    }

    /// Queries the sentinels until they name another server, and returns the error for that case.
    pub(crate) async fn poll_until_replaced(&self, primary: &ConnectionAddr) -> RequestError {
        loop {
            sleep(PRIMARY_CACHE_TTL / 2).await;
            if self.primary().await.is_ok_and(|named| named != *primary) {
                let text = "the sentinels have just named a new primary".into();
                return RequestError::Sentinel { is_auth_failure: false, text };
            }
        }
    }

    pub(crate) fn has_named_primary(&self) -> bool {
        self.last_primary().is_some()
    }

    fn last_primary(&self) -> MutexGuard<'_, Option<ConnectionAddr>> {
        self.last_primary.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connections permanently.
    pub(crate) fn close(&self) {
        self.members.iter().for_each(|sentinel| sentinel.manager.close());
    }

    async fn query_all(
        &self,
        limit: Duration,
        waits_for: fn(&Sentinel) -> bool,
    ) -> Result<ConnectionAddr, RequestError> {
        let engine = Engine::current().map_err(|_| RequestError::RuntimeShutDown)?;
        let (mut replies, mut awaited) = (FuturesUnordered::new(), 0);
        for sentinel in &self.members {
            let is_awaited = waits_for(sentinel);
            awaited += usize::from(is_awaited);
            let reply = sentinel.clone().spawn_query(engine, limit);
            replies.push(reply.map(move |reply| (is_awaited, reply.ok().flatten())));
        }
        let mut votes = Vec::new();
        let (mut last_error, mut has_timed_out) = (None, false);
        while awaited > 0
            && let Some((is_awaited, reply)) = replies.next().await
        {
            awaited -= usize::from(is_awaited);
            let address = match reply {
                Some(Ok(address)) => address,
                Some(Err(error)) => {
                    last_error = Some(error);
                    continue;
                }
                None => {
                    has_timed_out = true;
                    continue;
                }
            };
            votes.push(address.clone());
            if votes.iter().filter(|vote| **vote == address).count() * 2 > self.members.len() {
                votes = vec![address];
                break;
            }
        }
        match votes.pop() {
            // The sentinels disagree, and fencelock can't tell which of them missed a failover.
            Some(address) if votes.iter().any(|vote| *vote != address) => {
                Err(RequestError::SentinelsDisagree)
            }
            Some(address) => {
                *self.last_primary() = Some(address.clone());
                self.named.notify_waiters();
                Ok(address)
            }
            None => Err(match last_error {
                Some(error @ (RequestError::Certificate(_) | RequestError::Sentinel { .. })) => {
                    error
                }
                Some(error) if !has_timed_out || !error.is_outage() => {
                    primary_not_found_error(&format!("none can be reached ({})", error.text()))
                }
                _ => RequestError::TimedOut(limit),
            }),
        }
    }
}

impl Sentinel {
    /// Queries the sentinel in its own task, so that a failure is recorded even if the caller stops
    /// waiting.
    fn spawn_query(
        self: Arc<Self>,
        engine: &Engine,
        limit: Duration,
    ) -> oneshot::Receiver<Option<Result<ConnectionAddr, RequestError>>> {
        let (result, outcome) = oneshot::channel();
        engine.spawn(async move {
            let reply = with_timeout(limit, self.query()).await;
            let has_failed = !matches!(reply, Some(Ok(_)));
            let until = if has_failed { Instant::now().plus(REPLY_TIMEOUT).as_nanos() } else { 0 };
            self.skipped_until.store(until, Ordering::Relaxed);
            let _ = result.send(reply);
        });
        outcome
    }

    async fn query(&self) -> Result<ConnectionAddr, RequestError> {
        let mut commands = redis::pipe();
        if self.asks_for_state.load(Ordering::Relaxed) {
            commands.cmd("SENTINEL").arg("MASTER").arg(&self.service);
        }
        commands.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.service);
        let (sent, mut state) = (Instant::now(), None);
        let reply = self.manager.send_all(&commands).await.and_then(|mut replies| {
            let reply = replies.pop().unwrap_or(Ok(Value::Nil));
            state = replies.pop();
            reply
        });
        let reply = reply.map_err(|error| match error {
            // A proxy in front of a dead sentinel closes the connection. That is an outage, not a
            // TLS mismatch.
            RequestError::ClosedByServer(error) => RequestError::Redis(error),
            other => other.with_sentinel_hint(),
        })?;
        let address: Option<(String, u16)> = from_redis_value(reply)
            .map_err(|_| primary_not_found_error("one sent an unexpected reply"))?;
        match address {
            Some((host, port)) => {
                let address = ConnectionAddr::Tcp(host, port);
                let state = state.and_then(Result::ok);
                self.asks_for_state.store(state.is_some(), Ordering::Relaxed);
                let mut view = self.last_view.lock().unwrap_or_else(PoisonError::into_inner);
                *view = Some(View::new(sent, address.clone(), state, view.take()));
                Ok(address)
            }
            None => Err(RequestError::Sentinel {
                is_auth_failure: false,
                text: format!("the sentinels don't monitor the service {:?}", self.service).into(),
            }),
        }
    }
}

fn primary_not_found_error(reason: &str) -> RequestError {
    RequestError::Sentinel {
        is_auth_failure: false,
        text: Arc::from(format!("no sentinel reported the primary's address: {reason}")),
    }
}
