//! The replication link is cut, the primary is killed and the replica promoted, again and again.
//! Clients reach the primary at one address that follows it, like a virtual IP.
//!
//! Most rounds take the lock after the cut, so the grant is lost with its server. Some take it
//! before the cut, so the new primary knows the grant and the holder continues. The others take it
//! at the moment of the cut.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use fencelock::{Client, ErrorKind, Lease, Lock, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;

use crate::outcome::{Outcome, TableRow};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Rounds that take the lock after the cut, for each setting of `fl.replicas`. A fifth as many
    /// take it before the cut, and a fifth during the cut
    #[arg(long, default_value_t = 50)]
    rounds: u32,
}

/// The moment at which the lock is taken, relative to the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AcquireTiming {
    After,
    Before,
    During,
}

impl AcquireTiming {
    fn in_round(round: u32) -> Self {
        match round % 7 {
            5 => AcquireTiming::Before,
            6 => AcquireTiming::During,
            _ => AcquireTiming::After,
        }
    }
}

/// The setting that loses no grant. `auto` does, because the cut disconnects the only replica.
const STRICT: &str = "1";
/// Longer than any round, so that no lease expires by itself.
const TTL: Duration = Duration::from_secs(60);
/// Longer than any step of this scenario takes.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    // The series run at the same time, because each mostly waits for its replicas.
    let rounds = options.rounds * 7 / 5;
    let series = ["0", "auto", STRICT].map(|replicas| {
        (replicas, tokio::spawn(async move { Series::new(replicas).await?.run(rounds).await }))
    });
    for (replicas, tally) in series {
        let tally = tally.await??;
        for (label, count) in [
            ("primaries killed", tally.killed),
            ("grants with distinct tokens", tally.tokens as u32),
            ("acquires rejected for lack of a replica", tally.rejected),
            ("grants that the new primary had", tally.kept),
            ("grants lost", tally.lost),
            ("overlaps", tally.overlaps),
        ] {
            outcome.report(format!("replicas = {replicas}: {label}"), count);
        }
        outcome.check(replicas != STRICT || tally.overlaps == 0, || {
            format!("{} overlaps although the replica had acknowledged", tally.overlaps)
        });
        // Without a loss there were no faults, and the figures above would mean nothing.
        let expected = options.rounds;
        let forgotten = if replicas == STRICT { tally.rejected } else { tally.lost };
        outcome.check(forgotten >= expected, || {
            format!("only {forgotten} of {expected} failovers lost anything")
        });
        outcome.violations.extend(tally.violations);
        let fault =
            format!("Redis: a replica without the newest lock takes over, `replicas = {replicas}`");
        outcome.rows.push(TableRow {
            fault,
            times: tally.killed,
            grants: tally.tokens,
            allowed_overlaps: tally.overlaps,
            longest_gap_ms: None,
        });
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
    replicas: &'static str,
    holder: Lock,
    other: Lock,
}

impl Series {
    async fn new(replicas: &'static str) -> Result<Self> {
        let primary = RedisServer::start();
        let address = Proxy::to(primary.port());
        let url = format!("{}?fl.replicas={replicas}", address.redis_url());
        let options = LockOptions::new().ttl(TTL);
        let holder = Client::connect(&url).await?.lock_with("a", options.clone())?;
        let other = Client::connect(&url).await?.lock_with("a", options)?;
        Ok(Series { primary, address, replicas, holder, other })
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
            let timing = AcquireTiming::in_round(round);
            let held = match timing {
                AcquireTiming::Before => {
                    let lease = self.acquire(&self.holder).await?;
                    wait_until_replicated(&self.primary).await?;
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
            self.address.redirect(self.primary.port());
            self.address.close_connections();
            let kept = match &held {
                Some(lease) => holder_at(&self.primary).await?.contains(&lease.owner()),
                None => false,
            };
            if held.is_some()
                && !kept
                && (timing == AcquireTiming::Before || self.replicas == STRICT)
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
            if retry_while_unavailable(|| self.other.try_acquire()).await?.is_some() {
                tally.overlaps += u32::from(lease.is_held());
                tally
                    .violations
                    .push("a second lease next to one that the new primary has".to_owned());
            }
            retry_while_unavailable(|| lease.renew()).await?;
            tally.kept += 1;
            retry_while_unavailable(|| lease.release()).await?;
        }
        let next = self.acquire(&self.other).await?;
        record_grant(&next, tally);
        if !kept && let Some(lease) = &held {
            // Checks the old lease after the next grant, and before its own next renewal.
            tally.overlaps += u32::from(lease.is_held());
            tally.lost += 1;
            let error = renew_error(lease).await?;
            if error != Some(ErrorKind::Lost) {
                tally.violations.push(format!("a lost lease got {error:?} instead of LOST"));
            }
        }
        if !next.is_held() {
            tally.violations.push("the next lease was disturbed".to_owned());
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
        match self.holder.try_acquire().await {
            Ok(lease) => {
                ensure!(lease.is_some(), "the lock is not free");
                Ok(lease)
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => {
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
        match request().await {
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
        match lease.renew().await {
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
    let mut connection = primary.connection().await?;
    let start = Instant::now();
    // WAIT only covers writes of its own connection, so there must be one.
    let () =
        redis::cmd("SET").arg("replication-marker").arg(1).query_async(&mut connection).await?;
    while start.elapsed() < HANG_TIMEOUT {
        let replicas: u32 = redis::cmd("WAIT").arg(1).arg(100).query_async(&mut connection).await?;
        if replicas == 1 {
            return Ok(());
        }
    }
    bail!("the replica does not follow")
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
