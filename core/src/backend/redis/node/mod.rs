//! One primary, with its connections and its tasks.
//!
//! A single server, a service under Sentinel, a shard of a cluster and a server of a quorum are all
//! a [`Node`]. They only differ in their [`Endpoint`], and in the way that a call finds them.

use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use futures_util::future::{select_ok, try_join};
use redis::{Cmd, Pipeline, Value};
use tokio::sync::mpsc;

use self::context::Context;
use self::session::{Endpoint, Session};
use self::tracked::TrackedConnection;
use super::error::RequestError;
use super::link::connection::Replies;
use super::link::reconnect::Link;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::link::{PRIMARY_CONNECT_TIMEOUT, STAND_IN_DELAY};
use crate::runtime::clock::sleep;
use crate::runtime::task::OwnedTask;

pub(super) mod context;
pub(super) mod handshake;
pub(super) mod primary;
pub(super) mod probes;
pub(super) mod proof;
mod replica_mode;
pub(super) mod run;
pub(super) mod send;
pub(super) mod session;
mod tracked;
pub(super) mod tracking;
mod watch_list;

/// The most calls in one pipeline. Larger pipelines save round trips, but delay other requests.
pub(super) const MAX_BATCH_SIZE: usize = 500;

pub(crate) struct Node {
    context: Arc<Context>,
    pub(crate) endpoint: Endpoint,
    main: Arc<Link<Endpoint>>,
    /// The connection for requests with WAIT, which would delay the releases on the main one.
    waits: Arc<Link<Endpoint>>,
    /// The connection that tracks keys, while it is open.
    tracked: Mutex<Weak<TrackedConnection>>,
    /// `None` once the node is closed, or its owner has dropped it.
    tasks: Mutex<Option<Tasks>>,
}

#[derive(Default)]
struct Tasks {
    /// The probes, and the slot whose key they use.
    probes: Option<(u16, OwnedTask)>,
    /// The tracking, and the queue of the names that it must read.
    tracking: Option<(mpsc::UnboundedSender<Name>, OwnedTask)>,
}

/// The connection that a request prefers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    Main,
    Waits,
}

/// Owns a node. Dropping it ends the node's tasks, and the connections close after their last request.
pub(crate) struct OwnedNode(Arc<Node>);

impl OwnedNode {
    pub(crate) fn new(context: &Arc<Context>, endpoint: Endpoint) -> Self {
        let connector = match endpoint {
            Endpoint::Fixed(_) => context.connector.clone(),
            Endpoint::Primary(_) => context.connector.with_max_timeout(PRIMARY_CONNECT_TIMEOUT),
        };
        let [main, waits] = [(); 2].map(|()| Link::new(endpoint.clone(), connector.clone()));
        let (tracked, tasks) = (Mutex::default(), Mutex::new(Some(Tasks::default())));
        OwnedNode(Arc::new(Node {
            context: context.clone(),
            endpoint,
            main,
            waits,
            tracked,
            tasks,
        }))
    }
}

impl Deref for OwnedNode {
    type Target = Arc<Node>;

    fn deref(&self) -> &Arc<Node> {
        &self.0
    }
}

impl Drop for OwnedNode {
    fn drop(&mut self) {
        *self.tasks.lock() = None;
    }
}

impl Node {
    /// Returns the main connection.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, RequestError> {
        self.session_for(Lane::Main).await
    }

    /// Sends a command that has no key, and never sends it twice. An error reply becomes an `Err`.
    pub(crate) async fn command(&self, command: Cmd) -> Result<Value, RequestError> {
        let session = self.session().await?;
        session.request(redis::pipe().add_command(command)).await?.pop().unwrap_or(Ok(Value::Nil))
    }

    /// Sends a command that locks don't need. Returns `None` if the server rejects it.
    ///
    /// The command gets its own connection, because some proxies reject by closing the connection.
    /// A restart closes it too, so that only counts if it happens twice.
    pub(crate) async fn send_optional(&self, command: &Cmd) -> Result<Option<Value>, RequestError> {
        for _ in 0..2 {
            if let Ok(reply) = self.open_another().await?.send(command).await {
                return Ok(reply.extract_error().ok());
            }
        }
        Ok(None)
    }

    /// Opens a connection that the requests don't use.
    pub(crate) async fn open_another(&self) -> Result<Arc<Session>, RequestError> {
        self.main.open_another().await
    }

    /// Gives up the connection for WAIT, because it may lead to an earlier run.
    pub(crate) fn reconnect_waits(&self) {
        self.waits.replace(None);
    }

    /// Ends the tasks, and closes the connections permanently.
    pub(crate) fn close(&self) {
        *self.tasks.lock() = None;
        self.main.close();
        self.waits.close();
        self.endpoint.sentinels().inspect(|sentinels| sentinels.close());
    }

    /// Returns the link of this lane, and then the other one.
    fn links(&self, lane: Lane) -> [&Arc<Link<Endpoint>>; 2] {
        if lane == Lane::Main { [&self.main, &self.waits] } else { [&self.waits, &self.main] }
    }

    /// Returns the connection of a lane.
    ///
    /// A slow server may never finish a handshake in time, although it still replies on the other
    /// connection. That connection then stands in, or a lease could be granted but not released.
    async fn session_for(&self, lane: Lane) -> Result<Arc<Session>, RequestError> {
        let [own, other] = self.links(lane);
        if own.has_timed_out.load(Ordering::Relaxed) && other.is_connected.load(Ordering::Relaxed) {
            return Ok(select_ok([own, other].map(|link| Box::pin(link.session()))).await?.0);
        }
        if lane == Lane::Main {
            return own.session().await;
        }
        let stand_in = async {
            sleep(STAND_IN_DELAY).await;
            other.session().await
        };
        tokio::select! {
            biased;
            own = own.session() => own,
            Ok(session) = Box::pin(stand_in) => Ok(session),
        }
    }

    /// Returns an open connection without waiting for the sentinels, if the node has any. With
    /// `even_if_failed`, that includes a connection which they have failed to confirm.
    fn unconfirmed_session(&self, lane: Lane, even_if_failed: bool) -> Option<Arc<Session>> {
        let links = self.endpoint.sentinels().map(|_| self.links(lane))?;
        let failed =
            links.iter().filter(|_| even_if_failed).filter_map(|it| it.unconfirmed.lock().clone());
        links[0].current().into_iter().chain(failed).find(|it| links[0].may_use(it))
    }

    /// Sends commands, and asks the sentinels meanwhile. If they don't confirm the server, its
    /// replies count as lost.
    async fn send_and_confirm(
        &self,
        lane: Lane,
        session: &Session,
        commands: &Pipeline,
    ) -> Result<Replies, RequestError> {
        let Some(sentinels) = self.endpoint.sentinels() else {
            return session.request(commands).await;
        };
        // A rejected script has written nothing, so its retry needs no confirmation.
        let replies = async {
            let all = session.request(commands).await?;
            match all.first() {
                Some(Err(error)) if error.is_retryable() => Err(error.clone()),
                _ => Ok(all),
            }
        };
        let both = Box::pin(try_join(self.session_for(lane).map(Ok), replies));
        let cause = tokio::select! {
            biased;
            () = sentinels.wait_until_replaced(session.address()) => RequestError::replaced_primary(),
            both = both => match both? {
                (Ok(current), replies) if current.address() == session.address() => return Ok(replies),
                (current, _) => current.err().unwrap_or_else(RequestError::replaced_primary),
            },
        };
        Err(RequestError::Unconfirmed(Box::new(cause)))
    }
}
