//! The value of the option `replicas` that is in force.

use std::sync::Arc;

use crate::backend::EventSink;
use crate::backend::redis::deployment::DeploymentKind;
use crate::backend::redis::fallback::Fallback;
use crate::config::replicas::Replicas;
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::error::Error;
use crate::mutex::Mutex;

/// The user's value, or else the safest one that the deployment supports.
pub(crate) struct ReplicaMode {
    wanted: Replicas,
    is_default: bool,
    /// Active while the default is 0.
    pub(crate) fallback: Fallback,
    /// The reason for the last fallback.
    obstacle: Mutex<String>,
}

impl ReplicaMode {
    /// Other URLs than those of Sentinel and Cluster often lead to a proxy without WAIT or ROLE.
    pub(crate) fn new(
        option: Option<Replicas>,
        kind: &DeploymentKind,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let has_failovers = matches!(kind, DeploymentKind::Sentinel(_) | DeploymentKind::Cluster);
        let default = if has_failovers { Replicas::Auto } else { Replicas::NONE };
        let wanted = option.unwrap_or(default);
        let fallback = Fallback::new("WAIT and ROLE", Protection::Failover, events);
        ReplicaMode { wanted, is_default: option.is_none(), fallback, obstacle: Mutex::default() }
    }

    pub(crate) fn get(&self) -> Replicas {
        if self.fallback.is_active() { Replicas::NONE } else { self.wanted }
    }

    pub(crate) fn obstacle(&self) -> Option<String> {
        let obstacle = self.obstacle.lock();
        self.fallback.is_active().then(|| obstacle.clone())
    }

    /// Stops waiting for replicas because of `error`, or returns that error if the user has asked
    /// for the wait.
    pub(crate) fn give_up(&self, error: Error) -> Result<(), Error> {
        if !self.is_default {
            return Err(error);
        }
        *self.obstacle.lock() = error.to_string();
        if self.fallback.begin() {
            tracing::warn!(
                target: ADVICE,
                %error,
                "locks cannot wait for a replica, so a Redis failover can lose the newest ones"
            );
        }
        Ok(())
    }
}
