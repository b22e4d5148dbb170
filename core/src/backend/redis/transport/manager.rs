//! The connection that carries all of a client's requests to one server, and its replacement.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use redis::{Cmd, Pipeline, RedisError, Value};
use tokio::sync::watch;
use tokio::time::timeout;

use super::connection::Connection;
use super::dialer::Dialer;
use crate::backend::redis::error::Fault;
use crate::backend::redis::topology::endpoint::Endpoint;
use crate::backend::redis::topology::sentinel::FRESH;
use crate::runtime::clock;
use crate::runtime::engine::Engine;

/// The pause between two attempts to connect. It doubles each time.
const BACKOFF: Duration = Duration::from_millis(20);
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

/// The connection for requests. It opens at the first request, and all requests share it. A broken
/// or silent connection is replaced. Clones share the same connection.
#[derive(Clone)]
pub(crate) struct Link {
    shared: Arc<Shared>,
    /// A second connection to the same server, for requests that wait for its replicas.
    waiting: Arc<Shared>,
}

struct Shared {
    endpoint: Endpoint,
    dialer: Dialer,
    state: Mutex<State>,
}

enum State {
    Closed(Retry),
    Opening(Outcome),
    Open(Current),
    /// Closed permanently.
    Ended,
}

/// An open connection.
#[derive(Clone)]
struct Current {
    connection: Arc<Connection>,
    /// Requests that begin later need a new answer of the sentinels.
    confirmed_until: clock::Instant,
}

/// The start time of the next attempt to connect, and the pause after it.
#[derive(Clone, Copy)]
struct Retry {
    at: Instant,
    backoff: Duration,
}

impl Retry {
    fn at_once() -> Self {
        Retry { at: Instant::now(), backoff: BACKOFF }
    }

    fn after_failure(self) -> Self {
        let backoff = (self.backoff * 2).min(LONGEST_BACKOFF);
        Retry { at: Instant::now() + self.backoff, backoff }
    }
}

/// The result of an attempt to connect, or `None` while it runs.
type Outcome = watch::Receiver<Option<Result<Current, Fault>>>;

impl Link {
    pub(crate) fn new(endpoint: Endpoint, dialer: Dialer) -> Self {
        let shared = |endpoint, dialer| {
            let state = Mutex::new(State::Closed(Retry::at_once()));
            Arc::new(Shared { endpoint, dialer, state })
        };
        let waiting = shared(endpoint.clone(), dialer.clone());
        Link { shared: shared(endpoint, dialer), waiting }
    }

    /// Returns the connection for requests that wait for the replicas. Meanwhile, the server
    /// answers nothing else on that connection, and a release must not wait.
    pub(crate) fn waiting(&self) -> Link {
        Link { shared: self.waiting.clone(), waiting: self.waiting.clone() }
    }

    /// Returns true if both handles belong to the same link.
    pub(crate) fn is(&self, other: &Link) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Sends one command, and never sends it twice. A server error becomes a fault.
    pub(crate) async fn send(&self, command: &Cmd) -> Result<Value, Fault> {
        let connection = self.shared.connection().await?;
        self.shared.judge(&connection, connection.send(command).await?)
    }

    /// Sends several commands at once, on one connection. Each reply has its own result.
    pub(crate) async fn send_all(
        &self,
        commands: &Pipeline,
    ) -> Result<Vec<Result<Value, Fault>>, Fault> {
        let connection = self.shared.connection().await?;
        let replies = connection.send_all(commands).await?;
        Ok(replies.into_iter().map(|reply| self.shared.judge(&connection, reply)).collect())
    }

    /// Closes the connections permanently.
    pub(crate) fn end(&self) {
        *self.shared.state() = State::Ended;
        *self.waiting.state() = State::Ended;
        if let Endpoint::Primary(sentinels) = &self.shared.endpoint {
            sentinels.end();
        }
    }
}

impl Shared {
    /// Turns a server error into a fault.
    fn judge(&self, connection: &Connection, reply: Value) -> Result<Value, Fault> {
        let Value::ServerError(error) = reply else { return Ok(reply) };
        let fault = Fault::from(RedisError::from(error));
        // The primary was demoted. A new connection leads to the next primary, even through a DNS
        // name or a load balancer.
        if fault.is_of_a_replica() {
            connection.distrust();
        }
        Err(fault)
    }

    /// Returns the current connection, and opens or confirms it if necessary.
    async fn connection(self: &Arc<Self>) -> Result<Arc<Connection>, Fault> {
        let begun = clock::Instant::now();
        loop {
            let mut outcome = match &mut *self.state() {
                State::Open(Current { connection, confirmed_until })
                    if begun <= *confirmed_until && connection.is_usable() =>
                {
                    return Ok(connection.clone());
                }
                State::Ended => return Err(Fault::Closed),
                // An attempt without a sender has ended with its runtime. Then the next arm starts
                // another one.
                State::Opening(outcome) if outcome.has_changed().is_ok() => outcome.clone(),
                state => self.start_opening(state),
            };
            let current = match outcome.wait_for(Option::is_some).await.as_deref() {
                Ok(Some(result)) => result.clone()?,
                _ => return Err(Fault::Interrupted),
            };
            // The attempt may be much older than this request. The next attempt can't be.
            if begun <= current.confirmed_until {
                return Ok(current.connection);
            }
        }
    }

    /// Starts a separate task, because other requests wait for it too. The time limit of one
    /// request must not end it.
    fn start_opening(self: &Arc<Self>, state: &mut State) -> Outcome {
        let (result, outcome) = watch::channel(None);
        let before = std::mem::replace(state, State::Opening(outcome.clone()));
        let work = self.clone().open(before, result);
        match (&self.endpoint, Engine::current()) {
            // Confirmations are frequent, and a caller that blocks its runtime must not stop
            // renewals.
            (Endpoint::Primary(_), Ok(engine)) => engine.spawn(work),
            _ => tokio::spawn(work),
        };
        outcome
    }

    /// Returns the old connection if it still leads to the primary, and otherwise a new one.
    async fn confirm_or_connect(&self, before: State) -> Result<Current, Fault> {
        let limit = self.dialer.limit();
        let mut confirmed_until = clock::Instant::NEVER;
        if let Endpoint::Primary(sentinels) = &self.endpoint {
            confirmed_until = clock::Instant::now().plus(FRESH);
            if let State::Open(Current { connection, .. }) = before
                && connection.is_usable()
                && connection.is_primary(sentinels, limit).await
            {
                return Ok(Current { connection, confirmed_until });
            }
        } else {
            drop(before);
        }
        let opened = timeout(limit, Connection::open(&self.endpoint, &self.dialer)).await;
        Ok(Current { connection: opened.map_err(|_| Fault::Late(limit))??, confirmed_until })
    }

    async fn open(
        self: Arc<Self>,
        before: State,
        result: watch::Sender<Option<Result<Current, Fault>>>,
    ) {
        let mut retry = Retry::at_once();
        if let State::Closed(next) = before {
            retry = next;
            tokio::time::sleep_until(retry.at.into()).await;
        }
        let opened = self.confirm_or_connect(before).await;
        let mut state = self.state();
        if !matches!(*state, State::Ended) {
            *state = match &opened {
                Ok(current) => State::Open(current.clone()),
                Err(fault) => {
                    tracing::debug!(error = fault.text(), "cannot connect to Redis");
                    State::Closed(retry.after_failure())
                }
            };
        }
        drop(state);
        result.send_replace(Some(opened));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code under this lock can panic, so the data is intact.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
