//! Acquires are cancelled after their create request was sent, and before its reply. The client
//! doesn't know the names of these nodes, but must remove them while its session continues.

use anyhow::Result;
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use tokio::task::block_in_place;
use zookeeper_client as zk;

use crate::outcome::Outcome;
use crate::scenarios::leftovers::{self, PLACEHOLDER_NODE};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of acquires to cancel
    #[arg(long, default_value_t = 40)]
    cancels: u32,
}

/// The delay in each direction.
const NETWORK_DELAY_MS: u64 = 80;

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let server = block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    let session = zk::Client::connect(&server.host()).await?;
    let client = Client::connect(&format!("zookeeper://{}/", proxy.host())).await?;
    let names: Vec<_> = (0..10).map(|i| format!("name-{i}")).collect();
    let lock = |name| client.lock_with(name, LockOptions::new().ttl(ms(10_000)));

    // After one lease of a name, the create is the client's first request. The placeholder keeps
    // the server from removing the lock's node.
    for name in &names {
        let lease = lock(name)?.acquire().await?;
        let mode = zk::CreateMode::Ephemeral.with_acls(zk::Acls::anyone_all());
        session.create(&format!("/fencelock/{name}/{PLACEHOLDER_NODE}"), b"", &mode).await?;
        lease.release().await?;
    }
    proxy.delay(ms(NETWORK_DELAY_MS));
    let created_before = children_ever_created(&session, &names).await?;
    let mut cancelled = 0;
    for name in names.iter().cycle().take(options.cancels as usize) {
        // The reply takes twice the network delay.
        let delay = ms(fastrand::u64(5..NETWORK_DELAY_MS * 2 - 20));
        cancelled += u32::from(tokio::time::timeout(delay, lock(name)?.acquire()).await.is_err());
    }

    let mut outcome = Outcome::default();
    leftovers::check_zookeeper(&session, &names, &mut outcome).await?;
    let created = children_ever_created(&session, &names).await?.saturating_sub(created_before);
    outcome.report("cancelled before the reply, nodes created", format!("{cancelled}, {created}"));
    outcome.check(created.min(cancelled) >= options.cancels.min(20), || {
        "too few acquires were cancelled with the create in flight".into()
    });
    let lease = lock(&names[0])?.acquire().await;
    outcome.check(lease.is_ok(), || format!("the client no longer works: {lease:?}"));
    Ok(outcome)
}

async fn children_ever_created(session: &zk::Client, names: &[String]) -> Result<u32> {
    let mut count = 0;
    for name in names {
        let stat = session.check_stat(&format!("/fencelock/{name}")).await?;
        // Each create and each delete adds one to `cversion`.
        count += stat.map_or(0, |stat| (stat.cversion / 2) as u32);
    }
    Ok(count)
}
