//! Keeps one connection for requests open, and replaces it when it breaks or goes silent.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use redis::ConnectionAddr;
use tokio::sync::oneshot;

use super::connection::Connection;
use super::connector::Connector;
use crate::backend::redis::error::RequestError;
use crate::mutex::Mutex;
use crate::protocol::link::{Backoff, RECOVERY_CHECK_INTERVAL};
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::engine::Engine;
use crate::runtime::task::spawn;

/// The server that a [`Link`] connects to. The default methods suit an address that never moves.
pub(crate) trait Target: Send + Sync + 'static {
    /// A connection, with the facts that its users have found out about it.
    type Session: Deref<Target = Connection> + Send + Sync;

    fn open(
        &self,
        connector: &Connector,
    ) -> impl Future<Output = Result<Self::Session, RequestError>> + Send;

    /// Returns the time after which an open connection needs another [`confirm`](Self::confirm).
    fn confirmation_ttl(&self) -> Option<Duration> {
        None
    }

    /// Finds out if the target is still the server of this connection.
    fn confirm(&self, _session: &Self::Session) -> impl Future<Output = bool> + Send {
        std::future::ready(true)
    }

    /// Returns true if the target is known to have left this address.
    fn has_left(&self, _address: &ConnectionAddr) -> bool {
        false
    }
}

impl Target for ConnectionAddr {
    type Session = Box<Connection>;

    async fn open(&self, connector: &Connector) -> Result<Self::Session, RequestError> {
        Box::pin(Connection::open(self.clone(), connector)).await.map(Box::new)
    }
}

/// The connection that all requests to a target share. It opens at the first request.
pub(crate) struct Link<T: Target> {
    target: T,
    connector: Connector,
    state: Mutex<State<T::Session>>,
    /// True if the last attempt to connect has left a connection, which may have broken since.
    pub(crate) is_connected: AtomicBool,
    /// True if the last attempt to connect has timed out, and has left no connection.
    pub(crate) has_timed_out: AtomicBool,
    /// The connection whose confirmation has failed, until there is another one.
    pub(crate) unconfirmed: Mutex<Option<Arc<T::Session>>>,
}

enum State<S> {
    /// Holds the time of the next attempt, and the delay after that attempt.
    Disconnected(Instant, Backoff),
    /// Also holds the previous connection, which may only need a confirmation.
    Connecting(Attempt<S>, Option<Arc<S>>),
    Connected(Confirmed<S>),
    Closed,
}

/// A connection, and the time after which a new request needs another confirmation.
type Confirmed<S> = (Arc<S>, Instant);
/// The result of an attempt to connect, which all waiting requests share.
type Attempt<S> = Shared<oneshot::Receiver<Result<Confirmed<S>, RequestError>>>;

impl<S> State<S> {
    fn disconnected() -> Self {
        State::Disconnected(Instant::now(), Backoff::REQUESTS)
    }

    fn session(&self) -> Option<Arc<S>> {
        match self {
            State::Connected((session, _)) => Some(session.clone()),
            State::Connecting(_, previous) => previous.clone(),
            State::Disconnected(..) | State::Closed => None,
        }
    }
}

impl<T: Target> Link<T> {
    pub(crate) fn new(target: T, connector: Connector) -> Arc<Self> {
        let state = Mutex::new(State::disconnected());
        let (is_connected, has_timed_out, unconfirmed) = Default::default();
        Arc::new(Link { target, connector, state, is_connected, has_timed_out, unconfirmed })
    }

    /// Returns a usable connection. If necessary, this first reconnects or renews the confirmation.
    pub(crate) async fn session(self: &Arc<Self>) -> Result<Arc<T::Session>, RequestError> {
        let started = Instant::now();
        loop {
            let attempt = match &mut *self.state.lock() {
                State::Connected((session, until))
                    if started <= *until && self.may_use(session) =>
                {
                    return Ok(session.clone());
                }
                State::Closed => return Err(RequestError::Closed),
                // Join the attempt in progress, unless the shutdown of its runtime has ended it.
                State::Connecting(attempt, _) if attempt.clone().now_or_never().is_none() => {
                    attempt.clone()
                }
                state => self.start_connecting(state),
            };
            let (session, until) = attempt.await.map_err(|_| RequestError::RuntimeShutDown)??;
            // If another request began the attempt, its confirmation may be too old for this one.
            if started <= until {
                return Ok(session);
            }
        }
    }

    /// Returns the open connection, which may be neither usable nor confirmed.
    pub(crate) fn current(&self) -> Option<Arc<T::Session>> {
        self.state.lock().session()
    }

    pub(crate) fn may_use(&self, connection: &Connection) -> bool {
        connection.is_usable() && !self.target.has_left(connection.address())
    }

    pub(crate) fn is_connecting(&self) -> bool {
        matches!(*self.state.lock(), State::Connecting(..))
    }

    /// Opens a connection that the requests don't use.
    pub(crate) async fn open_another(&self) -> Result<Arc<T::Session>, RequestError> {
        if matches!(*self.state.lock(), State::Closed) {
            return Err(RequestError::Closed);
        }
        self.open().await
    }

    /// Makes the next requests use this connection, or else a new one. Earlier requests keep theirs.
    pub(crate) fn replace(&self, session: Option<Arc<T::Session>>) {
        let until = self.target.confirmation_ttl().map_or(Instant::NEVER, |_| Instant::default());
        let mut state = self.state.lock();
        if !matches!(*state, State::Closed) {
            self.is_connected.store(session.is_some(), Ordering::Relaxed);
            self.has_timed_out.store(false, Ordering::Relaxed);
            *state = session.map_or_else(State::disconnected, |it| State::Connected((it, until)));
        }
    }

    /// Closes the connection permanently.
    pub(crate) fn close(&self) {
        *self.state.lock() = State::Closed;
        *self.unconfirmed.lock() = None;
    }

    /// Connects in a separate task, so that one request's timeout can't cancel an attempt that
    /// other requests are waiting for.
    fn start_connecting(self: &Arc<Self>, state: &mut State<T::Session>) -> Attempt<T::Session> {
        let (result, attempt) = oneshot::channel();
        let attempt = attempt.shared();
        let connecting = State::Connecting(attempt.clone(), state.session());
        let (link, previous, own) =
            (self.clone(), std::mem::replace(state, connecting), attempt.clone());
        let task = async move { drop(result.send(link.run_attempt(previous, own).await)) };
        match (self.target.confirmation_ttl(), Engine::current()) {
            // Renewals often wait for a confirmation, so it must continue even if the application
            // blocks its own runtime.
            (Some(_), Ok(engine)) => engine.spawn(task),
            _ => spawn(task),
        }
        attempt
    }

    async fn run_attempt(
        &self,
        previous: State<T::Session>,
        own: Attempt<T::Session>,
    ) -> Result<Confirmed<T::Session>, RequestError> {
        let mut backoff = Backoff::REQUESTS;
        if let State::Disconnected(due, next) = previous {
            backoff = next;
            sleep(Instant::now().until(due)).await;
        }
        let ttl = self.target.confirmation_ttl();
        let old = previous.session().filter(|_| ttl.is_some());
        let open = if let State::Connected(open) = previous { Some(open) } else { None };
        let silent = open.clone().filter(|(session, _)| !session.is_usable());
        let until = ttl.map_or(Instant::NEVER, |ttl| Instant::now().plus(ttl));
        let opened = self.confirm_or_reconnect(open.map(|it| it.0)).await.map(|it| (it, until));
        let mut state = self.state.lock();
        if matches!(&*state, State::Connecting(current, _) if current.ptr_eq(&own)) {
            if opened.is_ok() || old.is_some() {
                *self.unconfirmed.lock() = old.filter(|_| opened.is_err());
            }
            *state = match (&opened, silent) {
                (Ok(current), _) => State::Connected(current.clone()),
                // A slow server may still reply, because the connect timeout can be short.
                (Err(RequestError::TimedOut(_)), Some(old)) if !old.0.is_down() => {
                    State::Connected(old)
                }
                (Err(error), _) => {
                    let error = self.connector.passwords().hide(&error.text());
                    tracing::debug!(error, "cannot connect to Redis");
                    State::Disconnected(Instant::now().plus(backoff.delay), backoff.after_failure())
                }
            };
        }
        let is_connected = matches!(*state, State::Connected(_));
        let has_timed_out = !is_connected && matches!(opened, Err(RequestError::TimedOut(_)));
        self.is_connected.store(is_connected, Ordering::Relaxed);
        self.has_timed_out.store(has_timed_out, Ordering::Relaxed);
        opened
    }

    /// Returns the old connection if it still leads to the target, and otherwise a new one.
    ///
    /// A silent connection stays if it replies before the new one is open. Its server is then only
    /// slow, and a handshake with several round trips might never beat the connect timeout.
    async fn confirm_or_reconnect(
        &self,
        old: Option<Arc<T::Session>>,
    ) -> Result<Arc<T::Session>, RequestError> {
        if let Some(session) = old.filter(|it| !it.is_down()) {
            let recovered = async {
                while !session.is_usable() {
                    sleep(RECOVERY_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = recovered => {}
                new = self.open() => if new.is_ok() || !session.is_usable() {
                    return new;
                },
            }
            if self.target.confirm(&session).await {
                return Ok(session);
            }
        }
        self.open().await
    }

    async fn open(&self) -> Result<Arc<T::Session>, RequestError> {
        let limit = self.connector.timeout();
        let opened = with_timeout(limit, self.target.open(&self.connector)).await;
        opened.ok_or(RequestError::TimedOut(limit))?.map(Arc::new)
    }
}
