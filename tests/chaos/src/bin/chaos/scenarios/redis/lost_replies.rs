//! The connections of several clients break, stall and truncate replies, while their tasks contend
//! for locks. MONITOR shows the commands that the server really ran.

mod tasks;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;
use futures_util::future::try_join_all;

use self::tasks::{LeaseChecker, ReleaseResult};
use super::monitor::{Command, Monitor};
use crate::outcome::Outcome;
use crate::scenarios::{inject_faults, leftovers};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 25)]
    seconds: u64,
    /// Number of clients, each with its own proxy
    #[arg(long, default_value_t = 4)]
    clients: u32,
    /// Tasks of each client
    #[arg(long, default_value_t = 8)]
    tasks: usize,
    #[arg(long, default_value_t = 4)]
    names: u32,
}

const TTL: Duration = ms(1000);

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let server = RedisServer::start();
    let mut connection = server.connection().await?;
    let monitor = Monitor::start(server.port())?;
    let checkers: Vec<Arc<LeaseChecker>> =
        (0..options.names).map(|i| LeaseChecker::new(&format!("name-{i}"))).collect();
    let end = Instant::now() + Duration::from_secs(options.seconds);

    let stop = Arc::new(AtomicBool::new(false));
    let (mut clients, mut contending, mut injecting) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..options.clients {
        let proxy = Arc::new(Proxy::to(server.port()));
        let client = Client::connect(&proxy.redis_url()).await?;
        for checker in checkers.iter().cycle().take(options.tasks) {
            // `check_releases` needs an owner id and a release request for each lease.
            let lock = client.lock_with(&checker.name, LockOptions::new().ttl(TTL).fair(true))?;
            contending.push(tokio::spawn(tasks::contend(lock, checker.clone(), end)));
        }
        injecting.push(tokio::spawn(inject_faults(proxy.clone(), stop.clone())));
        // The clients stay connected during the checks, so that they can clean up.
        clients.push((client, proxy));
    }
    let releases: Vec<_> = try_join_all(contending).await?.into_iter().flatten().collect();
    stop.store(true, Ordering::Relaxed);
    let faults: u32 = try_join_all(injecting).await?.into_iter().sum();

    let mut outcome = Outcome::default();
    outcome.report("faults", faults);
    leftovers::check_redis(&mut connection, &mut outcome).await?;
    for checker in &checkers {
        outcome.violations.extend(checker.violations());
    }
    let released = released_owners(&monitor.flush(&mut connection).await?);
    check_releases(&releases, &released, &mut outcome);
    outcome.publish("Redis: connections break, and replies get lost", faults, releases.len(), None);
    Ok(outcome)
}

/// Returns the owner ids that deleted their lock by a release.
fn released_owners(commands: &[Command]) -> HashSet<String> {
    let mut released = HashSet::new();
    let mut releasing = None;
    for command in commands {
        if !command.in_script {
            // A release call has 12 words. The eighth is the owner value, and the eleventh is a flag.
            let value = command.words.get(7).filter(|_| command.words.len() == 12);
            let is_release = command.words.get(10).is_some_and(|flag| flag == "0" || flag == "1");
            let owner = value.and_then(|value| value.split(':').nth(1));
            releasing = owner.filter(|_| is_release).map(str::to_owned);
        } else if command.words.first().is_some_and(|word| word == "DEL") {
            released.extend(releasing.take());
        }
    }
    released
}

/// Checks that each release reported the truth.
fn check_releases(releases: &[ReleaseResult], released: &HashSet<String>, outcome: &mut Outcome) {
    let count = |code: &str| releases.iter().filter(|release| release.code == code).count();
    outcome.report(
        "releases: ok / lost / outcome unknown / no reply",
        format!(
            "{} / {} / {} / {}",
            count("OK"),
            count("LOST"),
            count("UNKNOWN"),
            count("UNAVAILABLE")
        ),
    );
    outcome.report(
        "releases that were retried",
        releases.iter().filter(|release| release.retried).count(),
    );
    outcome.check(count("OK") > 100, || "too few leases for a meaningful check".into());
    for release in releases {
        let was_released = released.contains(&release.owner);
        outcome.check(release.code != "OK" || was_released, || {
            format!("the release returned OK, but the server never released it: {release:?}")
        });
        // If the client finds its lease lost first, the cleanup may still release the lock on the
        // server.
        outcome.check(release.code != "LOST" || !release.was_held || !was_released, || {
            format!("the release returned LOST, but the server did release it: {release:?}")
        });
        let known = ["OK", "LOST", "UNKNOWN", "UNAVAILABLE"].contains(&release.code.as_str());
        outcome.check(known, || format!("an error that no fault explains: {release:?}"));
    }
}
