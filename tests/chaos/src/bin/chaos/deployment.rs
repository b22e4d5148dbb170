//! The differences between the backends, for scenarios that take the backend as a parameter.

use std::time::Duration;

use anyhow::{Result, bail};
use fencelock_testkit::mongodb::MongoReplicaSet;
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;
use tokio::task::block_in_place;

/// The time that G4 adds to each of its limits.
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Backend {
    Redis,
    Mongodb,
    Zookeeper,
}

impl Backend {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Backend::Redis => "Redis",
            Backend::Mongodb => "MongoDB",
            Backend::Zookeeper => "ZooKeeper",
        }
    }

    /// Returns the longest time without a holder that one crashed process may cause.
    pub(crate) fn max_gap_after_crash(self, ttl: Duration) -> Duration {
        match self {
            Backend::Redis | Backend::Mongodb => ttl + MARGIN,
            Backend::Zookeeper => ttl * 2 + MARGIN,
        }
    }

    /// Returns the longest time without a holder after any number of processes crashed together.
    pub(crate) fn max_gap_after_many_crashes(self, ttl: Duration) -> Duration {
        match self {
            // The sum of the waiter ttl, one claim window and one poll interval. All three shrink
            // with the ttl.
            Backend::Redis | Backend::Mongodb => ttl * 2 + ttl / 3 + MARGIN,
            // The sessions expire together.
            Backend::Zookeeper => self.max_gap_after_crash(ttl),
        }
    }

    /// Returns the longest time from the end of an election to the next grant.
    pub(crate) fn max_gap_after_election(self, ttl: Duration) -> Duration {
        match self {
            // The old primary's last lease must expire, and a waiter notices at its next poll.
            Backend::Redis | Backend::Mongodb => ttl + ttl / 3 + MARGIN,
            // The new leader gives every session its full timeout again.
            Backend::Zookeeper => ttl * 2 + MARGIN,
        }
    }
}

/// The servers of one scenario: one Redis server, or three members that elect a leader.
pub(crate) enum Deployment {
    Redis(Box<RedisServer>),
    Mongodb(MongoReplicaSet),
    Zookeeper(ZooKeeperEnsemble),
}

impl Deployment {
    pub(crate) fn start(backend: Backend) -> Self {
        block_in_place(|| match backend {
            Backend::Redis => Deployment::Redis(Box::new(RedisServer::start())),
            Backend::Mongodb => Deployment::Mongodb(MongoReplicaSet::start()),
            Backend::Zookeeper => Deployment::Zookeeper(ZooKeeperEnsemble::start()),
        })
    }

    pub(crate) fn url(&self) -> String {
        match self {
            Deployment::Redis(server) => server.url(),
            Deployment::Mongodb(set) => set.url(),
            Deployment::Zookeeper(ensemble) => ensemble.url(),
        }
    }

    /// Waits until the deployment has a leader, and returns its index.
    pub(crate) fn leader(&self) -> usize {
        block_in_place(|| match self {
            Deployment::Redis(_) => 0,
            Deployment::Mongodb(set) => set.primary(),
            Deployment::Zookeeper(ensemble) => ensemble.leader(),
        })
    }

    /// Kills the leader, which has this index, and waits until another member has taken over.
    pub(crate) fn fail_over(&mut self, leader: usize) -> Result<()> {
        block_in_place(|| {
            match self {
                Deployment::Redis(_) => bail!("a single Redis server can't fail over"),
                Deployment::Mongodb(set) => {
                    set.members[leader].kill();
                    set.primary_after(leader);
                }
                Deployment::Zookeeper(ensemble) => {
                    ensemble.members[leader].kill();
                    ensemble.leader_after(leader);
                }
            }
            Ok(())
        })
    }

    /// Restarts a member, and waits until all members are healthy.
    pub(crate) fn restart(&mut self, member: usize) {
        block_in_place(|| match self {
            Deployment::Redis(server) => server.restart(),
            Deployment::Mongodb(set) => {
                set.members[member].restart();
                set.wait_until_healthy();
            }
            Deployment::Zookeeper(ensemble) => {
                ensemble.members[member].restart();
                ensemble.wait_until_healthy();
            }
        });
    }
}
