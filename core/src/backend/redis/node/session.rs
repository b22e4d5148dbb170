//! The server that a node connects to, and the facts that it keeps about each connection.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use redis::{ConnectionAddr, Pipeline};

use super::primary::Primary;
use super::proof::SharedWait;
use super::run::SharedQuestion;
use crate::backend::redis::error::{Redirection, RequestError};
use crate::backend::redis::link::connection::{Connection, Replies};
use crate::backend::redis::link::connector::Connector;
use crate::backend::redis::link::reconnect::Target;
use crate::backend::redis::script::Script;
use crate::backend::redis::sentinel::{PRIMARY_CACHE_TTL, Sentinels};
use crate::mutex::Mutex;
use crate::runtime::clock::Instant;

/// The server to connect to. Each new connection resolves its address again.
#[derive(Clone)]
pub(crate) enum Endpoint {
    Fixed(ConnectionAddr),
    /// The current primary, as reported by the sentinels.
    Primary(Arc<Sentinels>),
}

impl Endpoint {
    pub(crate) fn sentinels(&self) -> Option<&Sentinels> {
        if let Endpoint::Primary(sentinels) = self { Some(sentinels) } else { None }
    }

    pub(crate) async fn address(&self) -> Result<ConnectionAddr, RequestError> {
        match self {
            Endpoint::Fixed(address) => Ok(address.clone()),
            Endpoint::Primary(sentinels) => sentinels.primary().await,
        }
    }

    /// Waits until a failover has replaced the server at this address.
    pub(crate) async fn wait_until_replaced(&self, address: &ConnectionAddr) {
        match self {
            Endpoint::Fixed(_) => std::future::pending().await,
            Endpoint::Primary(sentinels) => sentinels.wait_until_replaced(address).await,
        }
    }
}

impl Target for Endpoint {
    type Session = Session;

    async fn open(&self, connector: &Connector) -> Result<Session, RequestError> {
        let (connection, replicas) = match self {
            Endpoint::Fixed(address) => {
                (Box::pin(Connection::open(address.clone(), connector)).await?, 0)
            }
            Endpoint::Primary(sentinels) => sentinels.open_primary(connector).await?,
        };
        Ok(Session { initial_replicas: replicas, ..Session::new(connection) })
    }

    fn confirmation_ttl(&self) -> Option<Duration> {
        self.sentinels().map(|_| PRIMARY_CACHE_TTL)
    }

    async fn confirm(&self, session: &Session) -> bool {
        let Some(sentinels) = self.sentinels() else { return true };
        sentinels.is_primary(session, session.initial_replicas).await
    }

    fn has_left(&self, address: &ConnectionAddr) -> bool {
        self.sentinels().is_some_and(|sentinels| sentinels.has_replaced(address))
    }
}

/// A connection to a node.
pub(crate) struct Session {
    connection: Connection,
    /// The number of the primary's replicas when the connection was opened, under Sentinel.
    initial_replicas: usize,
    /// The server's run, once a request has asked for it.
    pub(crate) primary: Mutex<Option<Arc<Primary>>>,
    /// True if the client finds out when this connection ends.
    pub(super) is_watched: AtomicBool,
    pub(super) question: SharedQuestion,
    pub(super) shared_wait: SharedWait,
    /// The time at which a call last sent each script's source.
    sources: Mutex<BTreeMap<&'static str, Instant>>,
}

impl Deref for Session {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl Session {
    pub(super) fn new(connection: Connection) -> Self {
        let (initial_replicas, primary, is_watched, question, shared_wait, sources) =
            Default::default();
        Session {
            connection,
            initial_replicas,
            primary,
            is_watched,
            question,
            shared_wait,
            sources,
        }
    }

    pub(crate) fn primary(&self) -> Option<Arc<Primary>> {
        self.primary.lock().clone()
    }

    /// Sends several commands at once. Each reply has its own result.
    pub(super) async fn request(&self, commands: &Pipeline) -> Result<Replies, RequestError> {
        let replies = self.connection.request(commands).await?;
        replies.iter().filter_map(|it| it.as_ref().err()).for_each(|it| self.observe_rejection(it));
        Ok(replies)
    }

    /// Takes note of an error with which this connection's server has replied.
    pub(super) fn observe_rejection(&self, error: &RequestError) {
        self.connection.observe_rejection(error);
        // The node may have become a replica, and would begin a new run with its next promotion.
        if matches!(error.redirection(), Some(Redirection::Moved(..))) {
            *self.primary.lock() = None;
        }
    }

    /// Returns true if a call that was `sent` then, and has met NOSCRIPT, must send the source.
    /// Otherwise, another call has done so since, and the retry follows it on this connection.
    pub(super) fn claim_source(&self, script: &'static Script, sent: Instant) -> bool {
        let mut sources = self.sources.lock();
        let is_first = sources.get(&*script.id).is_none_or(|last| *last <= sent);
        sources.extend(is_first.then(|| (&*script.id, Instant::now())));
        is_first
    }
}
