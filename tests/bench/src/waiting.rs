//! Waiters that wait for a lock that stays held.

use std::time::Duration;

use anyhow::Result;
use fencelock::{Client, Lease, LockOptions};
use fencelock_test_support::agent::Agent;
use fencelock_test_support::clock::ms;
use fencelock_test_support::racer;

pub(crate) const WAITERS: usize = 8;

/// A lock that its holder keeps for a long time.
pub(crate) struct Held {
    client: Client,
    lease: Lease,
    url: String,
}

impl Held {
    pub(crate) async fn new(url: &str, name: &str) -> Result<Self> {
        let client = Client::connect(url).await?;
        // The ttl is so long that the holder's own renewal doesn't count.
        let patient = LockOptions::new().ttl(Duration::from_secs(120));
        let lease = client.lock_with(name, patient)?.acquire().await?;
        client.inspect(name).await?;
        Ok(Held { client, lease, url: url.to_owned() })
    }

    /// Starts the waiters in one other process, through one client, with the default ttl.
    pub(crate) async fn waiters(self) -> Result<Waiting> {
        let name = self.lease.name();
        let mut agent = racer::agent(&self.url, name).await?;
        racer::start(&mut agent, WAITERS as u32, None).await?;
        while self.client.inspect(name).await?.queue.len() < WAITERS {
            tokio::time::sleep(ms(5)).await;
        }
        Ok(Waiting { held: self, agent })
    }
}

/// The waiting waiters and the lock that they wait for.
pub(crate) struct Waiting {
    held: Held,
    agent: Agent,
}

impl Waiting {
    /// Returns the process id of the waiters.
    pub(crate) fn pid(&self) -> u32 {
        self.agent.pid()
    }

    pub(crate) async fn end(self) -> Result<()> {
        self.held.lease.release().await?;
        racer::finish(&mut [self.agent]).await?;
        self.held.client.close().await;
        Ok(())
    }
}

/// Converts the events of all waiters into a rate for each.
pub(crate) fn per_waiter(events: u64, seconds: u64) -> f64 {
    events as f64 / seconds as f64 / WAITERS as f64
}
