//! Queries one sentinel, and keeps its last reply.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, Value, from_redis_value};
use tokio::sync::oneshot;

use super::view::{Replies, View};
use crate::backend::redis::error::RequestError;
use crate::backend::redis::link::connector::Connector;
use crate::backend::redis::link::reconnect::Link;
use crate::mutex::Mutex;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::engine::Engine;

/// The time after a failure in which a confirmation doesn't wait for the sentinel. It is short,
/// because the remaining sentinels may be a minority with a stale view.
const SKIP_TIME: Duration = Duration::from_millis(500);
/// An announced address that has never worked is skipped longer after each failure, up to this factor.
const MAX_SKIP_FACTOR: u32 = 20;
/// The time after which a query asks for the lists again, and repeats the rejected commands.
const FULL_QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The outcome of a query, or `None` if it has timed out.
pub(super) type Reply = Option<Result<Arc<View>, RequestError>>;

/// A sentinel of the URL, or one that another sentinel has announced.
pub(super) struct Member {
    service: Arc<str>,
    pub(super) address: ConnectionAddr,
    /// The id under which the sentinel was announced, or `None` if the URL has its address.
    pub(super) announced_id: Option<String>,
    pub(super) link: Arc<Link<ConnectionAddr>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    view: Option<Arc<View>>,
    skipped_until: Instant,
    failures: u32,
}

impl Member {
    pub(super) fn new(
        service: &Arc<str>,
        address: ConnectionAddr,
        announced_id: Option<String>,
        connector: &Connector,
    ) -> Arc<Self> {
        let link = Link::new(address.clone(), connector.clone());
        let (service, state) = (service.clone(), Mutex::default());
        Arc::new(Member { service, address, announced_id, link, state })
    }

    pub(super) fn view(&self) -> Option<Arc<View>> {
        self.state.lock().view.clone()
    }

    /// Returns false for an announced address that has never worked, as behind NAT.
    pub(super) fn has_vote(&self) -> bool {
        self.announced_id.is_none() || self.view().is_some()
    }

    /// Returns true unless this sentinel is known to have another id, or has failed at another address.
    pub(super) fn may_be(&self, id: &str, address: &ConnectionAddr) -> bool {
        let state = self.state.lock();
        let known = state.view.as_ref().and_then(|view| view.id.as_deref());
        self.address == *address || state.failures == 0 && known.is_none_or(|known| known == id)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state.lock().failures > 0
    }

    pub(super) fn has_just_failed(&self) -> bool {
        Instant::now() < self.state.lock().skipped_until
    }

    /// Queries the sentinel in its own task, so that the outcome is recorded even if the caller
    /// stops waiting.
    pub(super) fn spawn_query(
        self: Arc<Self>,
        engine: &Engine,
        limit: Duration,
    ) -> impl Future<Output = Reply> + use<> {
        let (result, outcome) = oneshot::channel();
        engine.spawn(async move {
            let reply = with_timeout(limit, self.query()).await;
            let (has_vote, mut state) = (self.has_vote(), self.state.lock());
            if let Some(Ok(view)) = &reply {
                // Queries that have waited for one connection can end in any order.
                let newer = state.view.take().filter(|it| it.asked_at > view.asked_at);
                *state = State { view: newer.or(Some(view.clone())), ..State::default() };
            } else {
                state.failures = if has_vote { 1 } else { MAX_SKIP_FACTOR.min(state.failures + 1) };
                state.skipped_until = Instant::now().plus(SKIP_TIME * state.failures);
            }
            drop(state);
            let _ = result.send(reply);
        });
        async { outcome.await.ok().flatten() }
    }

    async fn query(&self) -> Result<Arc<View>, RequestError> {
        let sent = Instant::now();
        let known = self.view().filter(|it| it.listed_at.until(sent) < FULL_QUERY_INTERVAL);
        let questions = [
            ("MYID", known.as_ref().is_none_or(|view| view.id.is_some())),
            ("MASTER", known.as_ref().is_none_or(|view| view.has_state())),
            ("SENTINELS", known.is_none()),
            ("REPLICAS", known.is_none()),
            ("GET-MASTER-ADDR-BY-NAME", true),
        ];
        let mut commands = redis::pipe();
        for (name, _) in questions.into_iter().filter(|(_, is_asked)| *is_asked) {
            commands.cmd("SENTINEL").arg(name).arg((name != "MYID").then_some(&*self.service));
        }
        let explain = |error| match error {
            // A proxy in front of a dead sentinel closes the connection. That is an outage, not a
            // TLS mismatch.
            RequestError::ClosedByServer(error) => RequestError::Redis(error),
            other => other.with_sentinel_hint(),
        };
        let connection = self.link.session().await.map_err(explain)?;
        let mut replies = connection.request(&commands).await.map_err(explain)?;
        let address = replies.pop().unwrap_or(Ok(Value::Nil)).map_err(explain)?;
        let address: Option<(String, u16)> = from_redis_value(address)
            .map_err(|_| RequestError::no_primary("one sent an unexpected reply"))?;
        let (host, port) = address.ok_or_else(|| RequestError::Sentinel {
            is_auth_failure: false,
            text: format!("the sentinels don't monitor the service {:?}", self.service).into(),
        })?;
        let mut replies = replies.into_iter();
        let [id, state, peers, replicas, _] =
            questions.map(|(_, is_asked)| is_asked.then(|| replies.next()?.ok()).flatten());
        let replies = Replies { id, state, lists: known.is_none().then_some([peers, replicas]) };
        let (primary, previous) = (ConnectionAddr::Tcp(host, port), self.view());
        let view = View::new(self.address.clone(), sent, primary, replies, previous.as_deref());
        // On the client's network, an announced address may belong to another sentinel.
        if self.announced_id.is_some() && self.announced_id != view.id {
            return Err(RequestError::no_primary("one has another id than it has announced"));
        }
        Ok(Arc::new(view))
    }
}
