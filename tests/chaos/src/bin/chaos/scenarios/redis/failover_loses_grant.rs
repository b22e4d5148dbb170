//! The replication link is cut, the primary is killed and the replica promoted, again and again.
//! Clients reach the primary at one address that follows it, like a virtual IP.
//!
//! With a disconnected replica, most rounds take the lock after the cut, so the grant is lost with
//! its server. Some take it before the cut, so the new primary knows the grant and the holder
//! continues. The others take it at the moment of the cut.
//!
//! A lagging replica stays connected until the acquire has returned, and the cut follows at once.
//!
//! The holder of a lost grant must find out before the next holder enters, with each setting.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use fencelock::{Client, ErrorKind, Lease, Lock, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_shared::unless_taken;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisServer, wait_for_replicas};

use crate::errors;
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Rounds that take the lock after the cut, for each setting of `fl.replicas`. A fifth as many
    /// take it before the cut, and a fifth during the cut. A lagging replica gets the same total
    #[arg(long, default_value_t = 50)]
    rounds: u32,
}

/// The state of the replica when the primary dies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replica {
    Lagging,
    Disconnected,
}

impl Replica {
    fn describe(self) -> String {
        match self {
            Replica::Lagging => format!("a replica that lags by {} ms", LAG.as_millis()),
            Replica::Disconnected => "a disconnected replica".to_owned(),
        }
    }

    /// Returns true if the new primary must have every grant with this value of `fl.replicas`.
    fn is_awaited_with(self, replicas: &str) -> bool {
        replicas == "1" || (replicas == "auto" && self == Replica::Lagging)
    }
}

/// The moment at which the lock is taken, relative to the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AcquireTiming {
    After,
    Before,
    During,
    /// Just before the cut, while the link is slow.
    WhileLagging,
}

impl AcquireTiming {
    fn in_round(round: u32, replica: Replica) -> Self {
        match round % 7 {
            _ if replica == Replica::Lagging => AcquireTiming::WhileLagging,
            5 => AcquireTiming::Before,
            6 => AcquireTiming::During,
            _ => AcquireTiming::After,
        }
    }
}

/// The delay of a slow link in each direction.
const LAG: Duration = Duration::from_millis(100);
/// Longer than any round, so that no lease expires by itself.
const TTL: Duration = Duration::from_secs(60);
/// Longer than any step of this scenario takes.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    // The series run at the same time, because each mostly waits for its replicas.
    let rounds = options.rounds * 7 / 5;
    let series = [Replica::Lagging, Replica::Disconnected].map(|replica| {
        ["0", "auto", "1"].map(|replicas| {
            let run = async move { Series::new(replica, replicas).await?.run(rounds).await };
            (replica, replicas, tokio::spawn(run))
        })
    });
    for (replica, replicas, tally) in series.into_iter().flatten() {
        let fault = format!("Redis: {} takes over, `replicas = {replicas}`", replica.describe());
        outcome.report(&fault, "");
        let tally = tally.await??;
        for (label, count) in [
            ("primaries killed", tally.killed),
            ("grants with distinct tokens", tally.tokens as u32),
            ("acquires rejected for lack of a replica", tally.rejected),
            ("grants that the new primary had", tally.kept),
            ("grants lost", tally.lost),
            ("overlaps", tally.overlaps),
        ] {
            outcome.report(format!("  {label}"), count);
        }
        let is_awaited = replica.is_awaited_with(replicas);
        for _ in 0..tally.overlaps {
            outcome.violations.push(format!("{fault}: a second holder entered"));
        }
        // Without a loss there were no faults, and the figures above would mean nothing.
        let expected = options.rounds;
        let affected = match replica {
            _ if !is_awaited => tally.lost,
            Replica::Lagging => tally.kept,
            Replica::Disconnected => tally.rejected,
        };
        outcome.check(affected >= expected, || {
            format!("{fault}: only {affected} of {expected} failovers had the staged effect")
        });
        outcome.violations.extend(tally.violations);
        let fault = format!("{fault}, and {} grants are lost", tally.lost);
        outcome.publish(&fault, tally.killed, tally.tokens, None);
    }
    Ok(outcome)
}

/// The counts of a series of failovers.
#[derive(Default)]
struct Tally {
    killed: u32,
    tokens: usize,
    rejected: u32,
    kept: u32,
    lost: u32,
    overlaps: u32,
    violations: Vec<String>,
}

/// A series of failovers with one setting of `fl.replicas`.
struct Series {
    primary: RedisServer,
    /// The address that clients use.
    address: Proxy,
    replica: Replica,
    replicas: &'static str,
    holder: Lock,
    other: Lock,
}

impl Series {
    async fn new(replica: Replica, replicas: &'static str) -> Result<Self> {
        let primary = RedisServer::start();
        let address = Proxy::to(primary.port());
        let url = format!("{}?fl.replicas={replicas}", address.redis_url());
        let options = LockOptions::new().ttl(TTL);
        let holder = Client::connect(&url).await?.lock_with("a", options.clone())?;
        let other = Client::connect(&url).await?.lock_with("a", options)?;
        Ok(Series { primary, address, replica, replicas, holder, other })
    }

    async fn run(mut self, rounds: u32) -> Result<Tally> {
        let mut tally = Tally::default();
        let mut tokens = BTreeSet::new();
        let mut record_grant = |lease: &Lease, tally: &mut Tally| {
            let token = lease.token().get();
            if tokens.last().is_some_and(|last| token <= *last) {
                tally.violations.push(format!("token {token} after {:?}", tokens.last()));
            }
            tokens.insert(token);
            tally.tokens = tokens.len();
        };
        for round in 0..rounds {
            let (replica, link) = self.start_replica().await?;
            let timing = AcquireTiming::in_round(round, self.replica);
            let held = match timing {
                AcquireTiming::Before => {
                    let lease = self.acquire(&self.holder).await?;
                    wait_until_replicated(&self.primary).await?;
                    link.cut();
                    Some(lease)
                }
                AcquireTiming::WhileLagging => {
                    link.delay(LAG);
                    let lease = self.acquire(&self.holder).await?;
                    link.cut();
                    Some(lease)
                }
                AcquireTiming::After => {
                    link.cut();
                    wait_until_no_replica(&self.primary).await?;
                    self.try_once(&mut tally).await?
                }
                AcquireTiming::During => {
                    let pause = Duration::from_micros(fastrand::u64(0..3_000));
                    let link = &link;
                    let cut = async move {
                        tokio::time::sleep(pause).await;
                        link.cut();
                    };
                    let (held, ()) = tokio::join!(self.try_once(&mut tally), cut);
                    held?
                }
            };
            if let Some(lease) = &held {
                record_grant(lease, &mut tally);
            }
            // Dropping the old primary kills it.
            self.primary = replica;
            tally.killed += 1;
            command(&self.primary, &["REPLICAOF", "NO", "ONE"]).await?;
            if held.is_none() && timing == AcquireTiming::During {
                // The cut may have lost only the acknowledgement. The replica then has the rejected
                // grant without its withdrawal, and this round would have to wait for the ttl.
                command(&self.primary, &["DEL", "fencelock:a"]).await?;
            }
            // Once the holder can reach the new primary, it restores a key that is missing.
            let kept = match &held {
                Some(lease) => holder_at(&self.primary).await?.contains(&lease.owner()),
                None => false,
            };
            self.address.redirect(self.primary.port());
            self.address.close_connections();
            if held.is_some()
                && !kept
                && (timing == AcquireTiming::Before || self.replica.is_awaited_with(self.replicas))
            {
                tally
                    .violations
                    .push(format!("round {round}: a grant that the replica had is gone"));
            }
            // The next grant needs a replica that acknowledges it.
            let (_replica, _link) = self.start_replica().await?;
            self.check_after_failover(held, kept, &mut tally, &mut record_grant).await?;
        }
        Ok(tally)
    }

    /// Compares the old lease and the next one with the data of the new primary.
    async fn check_after_failover(
        &self,
        held: Option<Lease>,
        kept: bool,
        tally: &mut Tally,
        record_grant: &mut impl FnMut(&Lease, &mut Tally),
    ) -> Result<()> {
        if kept && let Some(lease) = &held {
            // Other clients see that the lock is held, and its holder can still renew it.
            let attempt = || async { unless_taken(self.other.try_acquire().await) };
            if retry_while_unavailable(attempt).await?.is_some() {
                tally.overlaps += u32::from(lease.is_held());
                tally
                    .violations
                    .push("a second lease next to one that the new primary has".to_owned());
            }
            retry_while_unavailable(|| lease.renew()).await?;
            tally.kept += 1;
            retry_while_unavailable(|| lease.release()).await?;
        }
        let stop = async {
            // A lost lease keeps its lock until its holder releases it.
            if let Some(lease) = held.as_ref().filter(|_| !kept) {
                lease.lost().await;
                let _ = lease.release().await;
            }
            std::future::pending().await
        };
        let next = tokio::select! {
            next = self.acquire(&self.other) => next?,
            never = stop => never,
        };
        record_grant(&next, tally);
        if !kept && let Some(lease) = &held {
            tally.overlaps += u32::from(lease.is_held());
            tally.lost += 1;
            let error = renew_error(lease).await?;
            if error != Some(ErrorKind::Lost) {
                tally.violations.push(format!("a lost lease got {error:?} instead of LOST"));
            }
        }
        if let Err(error) = next.check() {
            tally.violations.push(format!("the next lease was disturbed: {error}"));
        }
        retry_while_unavailable(|| next.release()).await
    }

    /// Starts a replica behind a link that can be cut, and waits until it has all data.
    async fn start_replica(&self) -> Result<(RedisServer, Proxy)> {
        let link = Proxy::to(self.primary.port());
        let replica = RedisServer::start();
        let port = link.port().to_string();
        command(&self.primary, &["CONFIG", "SET", "repl-diskless-sync-delay", "0"]).await?;
        command(&replica, &["REPLICAOF", "127.0.0.1", &port]).await?;
        wait_until_replicated(&self.primary).await?;
        Ok((replica, link))
    }

    /// Waits for the lock, even through a failover.
    async fn acquire(&self, lock: &Lock) -> Result<Lease> {
        retry_while_unavailable(|| lock.acquire_timeout(HANG_TIMEOUT)).await
    }

    /// Tries once to take the lock, and counts a rejection for lack of a replica.
    async fn try_once(&self, tally: &mut Tally) -> Result<Option<Lease>> {
        match unless_taken(self.holder.try_acquire().await) {
            Ok(lease) => {
                ensure!(lease.is_some(), "the lock is not free");
                Ok(lease)
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                errors::record("try_acquire", error);
                tally.rejected += 1;
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Repeats a request until the server replies.
async fn retry_while_unavailable<T, F>(mut request: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T, fencelock::Error>>,
{
    let start = Instant::now();
    loop {
        match request().await.inspect_err(|error| errors::record("a request", error)) {
            Ok(reply) => return Ok(reply),
            Err(error) if error.kind() != ErrorKind::Unavailable => return Err(error.into()),
            Err(error) if start.elapsed() > HANG_TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(ms(5)).await,
        }
    }
}

/// Returns the error that the holder of a forgotten lease gets, or `None` if it can still renew.
async fn renew_error(lease: &Lease) -> Result<Option<ErrorKind>> {
    let start = Instant::now();
    while start.elapsed() < HANG_TIMEOUT {
        match lease.renew().await.inspect_err(|error| errors::record("renew", error)) {
            Ok(()) => return Ok(None),
            Err(error) if error.kind() != ErrorKind::Unavailable => return Ok(Some(error.kind())),
            Err(_) => tokio::time::sleep(ms(5)).await,
        }
    }
    bail!("the server never replied")
}

/// Returns the value of the lock's key on this server.
async fn holder_at(server: &RedisServer) -> Result<String> {
    let mut connection = server.connection().await?;
    let value: Option<String> =
        redis::cmd("GET").arg("fencelock:a").query_async(&mut connection).await?;
    Ok(value.unwrap_or_default())
}

async fn command(server: &RedisServer, words: &[&str]) -> Result<()> {
    let mut connection = server.connection().await?;
    redis::Cmd::new().arg(words).query_async::<redis::Value>(&mut connection).await?;
    Ok(())
}

/// Waits until the replica has all data of the primary.
async fn wait_until_replicated(primary: &RedisServer) -> Result<()> {
    let mut connection = primary.blocking_connection();
    let wait = move || wait_for_replicas(&mut connection, "replication-marker", 1);
    Ok(tokio::task::spawn_blocking(wait).await?)
}

/// Waits until the primary has noticed that it has no replica.
async fn wait_until_no_replica(primary: &RedisServer) -> Result<()> {
    let mut connection = primary.connection().await?;
    let start = Instant::now();
    while start.elapsed() < HANG_TIMEOUT {
        let info: String =
            redis::cmd("INFO").arg("replication").query_async(&mut connection).await?;
        if info.contains("connected_slaves:0") {
            return Ok(());
        }
        tokio::time::sleep(ms(5)).await;
    }
    bail!("the replica is still connected")
}
