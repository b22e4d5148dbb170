//! The settings and the knowledge that all nodes of one client share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::probes::ProbedSlots;
use super::replica_mode::ReplicaMode;
use super::run::Runs;
use super::tracking::Tracking;
use crate::backend::EventSink;
use crate::backend::redis::deployment::{Deployment, DeploymentKind};
use crate::backend::redis::error::{RequestError, ServerName};
use crate::backend::redis::fallback::Fallback;
use crate::backend::redis::keys::Prefix;
use crate::backend::redis::link::connector::Connector;
use crate::backend::redis::owner_value::owner_value;
use crate::config::settings::Settings;
use crate::diagnostics::stats::Protection;
use crate::error::{Error, Result};
use crate::protocol::messages::LockRequest;
use crate::protocol::owner::ClientId;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// Does the work for a node that needs the other nodes too. The servers of a quorum have none.
pub(crate) trait Supervisor: Send + Sync {
    /// Asks for the run that serves `key`, whose connection has ended. Returns true if a server has
    /// replied, or never will.
    fn ask_for_run(self: Arc<Self>, key: String) -> BoxFuture<'static, bool>;

    /// Called when a connection leads to another run, or the run has another eviction policy.
    fn on_new_run(self: Arc<Self>);

    /// Called when a probe has no reply, so that another node may have taken over.
    fn on_silence(&self);
}

pub(crate) struct Context {
    pub(crate) kind: DeploymentKind,
    pub(crate) server: ServerName,
    pub(crate) prefix: Prefix,
    /// The prefix of all pub/sub channel names. The client id follows it.
    pub(crate) channel_prefix: String,
    pub(crate) client: ClientId,
    pub(crate) connector: Connector,
    pub(crate) request_timeout: Duration,
    pub(crate) events: Arc<dyn EventSink>,
    pub(crate) supervisor: OnceLock<Weak<dyn Supervisor>>,
    pub(crate) runs: Runs,
    pub(crate) replicas: ReplicaMode,
    pub(crate) probed: ProbedSlots,
    pub(crate) tracking: Tracking,
    /// Active while scripts can't publish, so that waiters poll.
    pub(crate) publish_fallback: Fallback,
    /// The highest token that this client has seen. Acquires send it as a lower bound, so that
    /// tokens keep rising after a failover. The new primary may have missed the last grants, and
    /// its clock may be behind.
    pub(crate) highest_token: AtomicU64,
    /// The time for which a replica counts as a failover, if this client has never seen a primary.
    failover_time: Duration,
    pub(crate) first_met_replica: OnceLock<Instant>,
}

impl Context {
    pub(crate) fn new(
        deployment: &Deployment,
        server: ServerName,
        connector: Connector,
        client: ClientId,
        settings: &Settings,
        events: &Arc<dyn EventSink>,
    ) -> Result<Arc<Self>> {
        let (prefix, kind) = (Prefix::new(&settings.prefix)?, &deployment.kind);
        // The servers of a quorum have no replicas.
        let has_failovers = *kind != DeploymentKind::Quorum;
        Ok(Arc::new(Context {
            kind: kind.clone(),
            server,
            channel_prefix: prefix.channel_prefix(),
            prefix,
            client,
            connector,
            request_timeout: settings.request_timeout,
            events: events.clone(),
            supervisor: OnceLock::new(),
            runs: Runs::new(settings.restart_grace, events.clone()),
            replicas: ReplicaMode::new(settings.replicas, kind, events.clone()),
            probed: ProbedSlots::default(),
            tracking: Tracking::new(events.clone()),
            publish_fallback: Fallback::new("PUBLISH", Protection::Handover, events.clone()),
            highest_token: AtomicU64::new(0),
            failover_time: if has_failovers { settings.connect_timeout } else { Duration::ZERO },
            first_met_replica: OnceLock::new(),
        }))
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.kind == DeploymentKind::Cluster
    }

    /// Returns false for a quorum, whose scripts can't survive an eviction.
    pub(crate) fn can_keep_deadlines(&self) -> bool {
        self.kind != DeploymentKind::Quorum
    }

    pub(crate) fn owner_value(&self, waiter: &LockRequest) -> String {
        owner_value(waiter, self.client)
    }

    /// Returns the name of this client's pub/sub channel.
    pub(crate) fn channel(&self) -> String {
        self.prefix.channel(self.client)
    }

    pub(super) fn supervisor(&self) -> Option<Arc<dyn Supervisor>> {
        self.supervisor.get()?.upgrade()
    }

    /// Updates `highest_token` if `token` is higher. All names continue from that token, so this
    /// ignores a damaged one that would leave them no room to rise. A clock reaches half of the
    /// limit in the year 2112.
    pub(crate) fn observe_token(&self, token: u64) {
        if token < Token::LIMIT / 2 {
            self.highest_token.fetch_max(token, Ordering::Relaxed);
        }
    }

    pub(crate) fn translate_write_error(&self, error: &RequestError) -> Error {
        if !error.is_rejected_by_replica() {
            return self.server.translate_error(error);
        }
        // A token shows that the server was once a primary. If it is a replica now, the cause is a
        // failover. Without a token, only time tells a failover from a wrong URL.
        let since = self.first_met_replica.get_or_init(Instant::now);
        if self.highest_token.load(Ordering::Relaxed) > 0 {
            self.server.primary_demoted_error()
        } else if since.until(Instant::now()) < self.failover_time {
            self.server.replica_error()
        } else {
            self.server.translate_error(error)
        }
    }
}
