//! The connection that carries all of a client's requests to one server, and its replacement.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use redis::{Cmd, Pipeline, RedisError, Value};
use tokio::sync::watch;
use tokio::time::timeout;

use super::connection::Connection;
use super::dial::{Dialer, Endpoint};
use super::fault::Fault;

/// The pause between two attempts to connect. It doubles each time.
const BACKOFF: Duration = Duration::from_millis(20);
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

/// The connection for requests. It opens at the first request, and all requests share it. A broken
/// or silent connection is replaced. Clones share the same connection.
#[derive(Clone)]
pub(super) struct Link {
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
    Open(Arc<Connection>),
    /// Closed permanently.
    Ended,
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
type Outcome = watch::Receiver<Option<Result<Arc<Connection>, Fault>>>;

impl Link {
    pub(super) fn new(endpoint: Endpoint, dialer: Dialer) -> Self {
        let shared = |endpoint, dialer| {
            let state = Mutex::new(State::Closed(Retry::at_once()));
            Arc::new(Shared { endpoint, dialer, state })
        };
        let waiting = shared(endpoint.clone(), dialer.clone());
        Link { shared: shared(endpoint, dialer), waiting }
    }

    /// Returns the connection for requests that wait for the replicas. Meanwhile, the server
    /// answers nothing else on that connection, and a release must not wait.
    pub(super) fn waiting(&self) -> Link {
        Link { shared: self.waiting.clone(), waiting: self.waiting.clone() }
    }

    /// Returns true if both handles belong to the same link.
    pub(super) fn is(&self, other: &Link) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Sends one command, and never sends it twice. A server error becomes a fault.
    pub(super) async fn send(&self, command: &Cmd) -> Result<Value, Fault> {
        let connection = self.shared.connection().await?;
        self.shared.judge(&connection, connection.send(command).await?)
    }

    /// Sends several commands at once, on one connection. Each reply has its own result.
    pub(super) async fn send_all(
        &self,
        commands: &Pipeline,
    ) -> Result<Vec<Result<Value, Fault>>, Fault> {
        let connection = self.shared.connection().await?;
        let replies = connection.send_all(commands).await?;
        Ok(replies.into_iter().map(|reply| self.shared.judge(&connection, reply)).collect())
    }

    /// Closes the connections permanently.
    pub(super) fn end(&self) {
        *self.shared.state() = State::Ended;
        *self.waiting.state() = State::Ended;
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

    /// Returns the current connection, and opens one if necessary.
    async fn connection(self: &Arc<Self>) -> Result<Arc<Connection>, Fault> {
        let mut outcome = match &mut *self.state() {
            State::Open(connection) if connection.is_usable() => {
                return Ok(connection.clone());
            }
            State::Ended => return Err(Fault::Closed),
            // An attempt without a sender has ended with its runtime. Then the next arm starts
            // another one.
            State::Opening(outcome) if outcome.has_changed().is_ok() => outcome.clone(),
            state => {
                let retry =
                    if let State::Closed(retry) = state { *retry } else { Retry::at_once() };
                let (result, outcome) = watch::channel(None);
                *state = State::Opening(outcome.clone());
                // A separate task, because other requests wait for it too. The time limit of one
                // request must not end it.
                tokio::spawn(self.clone().open(retry, result));
                outcome
            }
        };
        match outcome.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(result)) => Ok(result.clone()?),
            _ => Err(Fault::Interrupted),
        }
    }

    async fn open(
        self: Arc<Self>,
        retry: Retry,
        result: watch::Sender<Option<Result<Arc<Connection>, Fault>>>,
    ) {
        tokio::time::sleep_until(retry.at.into()).await;
        let limit = self.dialer.limit();
        let opened = match timeout(limit, Connection::open(&self.endpoint, &self.dialer)).await {
            Ok(opened) => opened,
            Err(_) => Err(Fault::Late(limit)),
        };
        let mut state = self.state();
        if !matches!(*state, State::Ended) {
            *state = match &opened {
                Ok(connection) => State::Open(connection.clone()),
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
