//! Clients take overlapping carts of names, and cancel some calls, while their connections break,
//! stall and truncate requests and replies.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock::{Client, ErrorKind, Lease, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::mongodb::MongoReplicaSet;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use futures_util::future::try_join_all;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::inject_faults;
use crate::deployment::Backend;
use crate::errors;
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    backend: Backend,
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Number of clients, each with its own proxy and three tasks
    #[arg(long, default_value_t = 3)]
    clients: u32,
    #[arg(long, default_value_t = 200)]
    names: usize,
}

/// A name that a call has left behind outlasts the run, so the last check finds it.
const TTL: Duration = Duration::from_secs(600);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Ledger {
    newest: HashMap<String, (u64, Arc<Lease>)>,
    grants: usize,
    violations: Vec<String>,
}

impl Ledger {
    fn enter(&mut self, lease: &Arc<Lease>) {
        self.grants += 1;
        for (name, token) in lease.tokens() {
            let old = self.newest.insert(name.to_owned(), (token.get(), lease.clone()));
            if let Some((old_token, old)) = old
                && (old.is_held() || old_token >= token.get())
                && lease.is_held()
            {
                self.violations.push(format!("{name}: token {token} of {lease:?} follows {old:?}"));
            }
        }
    }
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let (port, _server): (u16, Box<dyn Send>) = block_in_place(|| match options.backend {
        Backend::Redis => with_port(RedisServer::start(), RedisServer::port),
        Backend::Mongodb => with_port(MongoReplicaSet::start_stable(1), |it| it.members[0].port()),
        Backend::Zookeeper => with_port(ZooKeeperServer::start(), ZooKeeperServer::port),
    });
    let url = |port: u16| match options.backend {
        Backend::Redis => format!("redis://127.0.0.1:{port}/"),
        Backend::Mongodb => format!("mongodb://127.0.0.1:{port}/?directConnection=true"),
        Backend::Zookeeper => format!("zookeeper://127.0.0.1:{port}/"),
    };
    let (ledger, stop) = (Arc::<Mutex<Ledger>>::default(), Arc::new(AtomicBool::new(false)));
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let (mut clients, mut shopping, mut injecting) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..options.clients {
        let proxy = Arc::new(Proxy::to(port));
        let client = Client::connect(&url(proxy.port())).await?;
        let task = |_| tokio::spawn(shop(client.clone(), options.names, ledger.clone(), end));
        shopping.extend((0..3).map(task));
        injecting.push(tokio::spawn(inject_faults(proxy.clone(), stop.clone())));
        // The clients stay connected during the checks, so that they can clean up.
        clients.push((client, proxy));
    }
    try_join_all(shopping).await?.into_iter().collect::<Result<()>>()?;
    stop.store(true, Ordering::Relaxed);
    let faults: u32 = try_join_all(injecting).await?.into_iter().sum();

    let (observer, start) = (Client::connect(&url(port)).await?, Instant::now());
    while !observer.list().await?.is_empty() && start.elapsed() < CLEANUP_TIMEOUT {
        sleep(ms(50)).await;
    }
    let leftovers = observer.list().await?;
    let Ledger { grants, violations, .. } =
        std::mem::take(&mut *ledger.lock().unwrap_or_else(PoisonError::into_inner));
    let mut outcome = Outcome::default();
    outcome.violations = violations;
    outcome.report("faults / carts", format!("{faults} / {grants}"));
    outcome.check(leftovers.is_empty(), || format!("left on the server: {leftovers:?}"));
    outcome.check(grants > 20, || "too few carts for a meaningful check".into());
    let fault = format!("{}: connections break during `lock_all`", options.backend.name());
    outcome.publish(&fault, faults, grants, None);
    Ok(outcome)
}

fn with_port<T: Send + 'static>(server: T, port: impl FnOnce(&T) -> u16) -> (u16, Box<dyn Send>) {
    (port(&server), Box::new(server))
}

async fn shop(
    client: Client,
    stock: usize,
    ledger: Arc<Mutex<Ledger>>,
    end: Instant,
) -> Result<()> {
    while Instant::now() < end {
        let size = if fastrand::bool() { fastrand::usize(2..6) } else { fastrand::usize(6..40) };
        let names = (0..size).map(|_| format!("product/{}", fastrand::usize(..stock)));
        let lock = client.lock_all_with(names, LockOptions::new().ttl(TTL))?;
        let wait = if fastrand::u32(0..4) == 0 { Duration::ZERO } else { ms(3_000) };
        // Some calls are dropped, with a request in flight.
        let patience = if fastrand::u32(0..5) == 0 { ms(fastrand::u64(0..10)) } else { TTL };
        let result = match timeout(patience, lock.acquire_timeout(wait)).await {
            Ok(Ok(lease)) => {
                let lease = Arc::new(lease);
                ledger.lock().unwrap_or_else(PoisonError::into_inner).enter(&lease);
                sleep(ms(fastrand::u64(0..5))).await;
                lease.release().await
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Ok(()),
        };
        match result.inspect_err(|error| errors::record("a cart", error)) {
            Err(error) if !matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable) => {
                return Err(error.into());
            }
            _ => sleep(ms(fastrand::u64(0..10))).await,
        }
    }
    Ok(())
}
