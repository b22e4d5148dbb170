//! One lock over three independent servers, next to one server and to npm's redlock on the same
//! three. All servers are 10 ms away, so only the number of round trips counts.

use anyhow::{Result, ensure};
use fencelock_test_support::agent::Agent;
use fencelock_test_support::clock::ms;
use fencelock_test_support::racer;
use fencelock_test_support::records::handovers;
use fencelock_test_support::redis_server::RedisServer;
use fencelock_test_support::samples::Samples;
use fencelock_test_support::toxiproxy::Proxy;
use tokio::process::Command;

use crate::report::{Report, Target};

/// Delay in milliseconds in each direction.
const DELAY: u64 = 5;
const TRIP: f64 = 2.0 * DELAY as f64 * 1e3;
const WAITERS: usize = 8;
const TURN_MS: u64 = 400;
/// redlock's default retry delay, and one that suits links like these.
const RETRY_MS: [&str; 2] = ["200", "10"];

struct Side {
    title: String,
    agents: Vec<Agent>,
    free: Samples,
    handovers: Samples,
}

impl Side {
    fn new(title: impl Into<String>, agents: Vec<Agent>) -> Self {
        Side {
            title: title.into(),
            agents,
            free: Samples::default(),
            handovers: Samples::default(),
        }
    }

    async fn ours(title: &str, url: &str) -> Result<Self> {
        let mut agents = Vec::new();
        for _ in 0..WAITERS {
            agents.push(racer::agent(url, "bench/quorum").await?);
        }
        Ok(Side::new(title, agents))
    }

    async fn redlock(retry: &str, urls: &[String]) -> Result<Self> {
        let mut agents = Vec::new();
        for _ in 0..WAITERS {
            let mut command = Command::new("node");
            command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/redlock.mjs")).arg(retry).args(urls);
            let mut agent = Agent::start_command(command)?;
            let ready: String = agent.hear(ms(10_000)).await?;
            ensure!(ready == "ready", "redlock said {ready}");
            agents.push(agent);
        }
        Ok(Side::new(format!("redlock, which asks again after {retry} ms"), agents))
    }

    async fn turn(&mut self, counts: bool) -> Result<()> {
        let alone = racer::race(&mut self.agents[..1], 1, Some(TURN_MS)).await?;
        let mut together = racer::race(&mut self.agents, 1, Some(TURN_MS)).await?;
        if counts {
            alone.iter().for_each(|r| self.free.add((r.acquired - r.asked) as f64 / 1e3));
            handovers(&mut together).values().iter().for_each(|t| self.handovers.add(*t));
        }
        Ok(())
    }
}

pub(crate) async fn measure(rounds: u32, report: &mut Report) -> Result<()> {
    report.section("quorum", "Three independent Redis servers, 10 ms away");
    let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect::<Result<_>>()?;
    let links: Vec<_> = servers.iter().map(|s| Proxy::to(s.port())).collect::<Result<_>>()?;
    links.iter().try_for_each(|link| link.delay(DELAY))?;
    let urls: Vec<_> = links.iter().map(Proxy::redis_url).collect();
    let hosts: Vec<_> =
        urls.iter().map(|url| url["redis://".len()..].trim_end_matches('/')).collect();
    let mut sides = vec![
        Side::ours("fencelock on one server", &urls[0]).await?,
        Side::ours("fencelock on three", &format!("redis-quorum://{}/", hosts.join(","))).await?,
    ];
    for retry in RETRY_MS {
        sides.push(Side::redlock(retry, &urls).await?);
    }
    for round in 0..=rounds {
        for side in &mut sides {
            // The first round warms up.
            side.turn(round > 0).await?;
        }
    }
    for side in &mut sides {
        let is_ours = side.title == "fencelock on three";
        let figures = format!("p50 {:.1} ms", side.free.median() / 1e3);
        let target = if is_ours { Target::AtMost(1.5) } else { Target::None };
        let row = format!("{}: acquire when free, in round trips", side.title);
        report.row(&row, figures, target, side.free.median() / TRIP);
        let (median, late) = (side.handovers.median() / 1e3, side.handovers.quantile(0.99) / 1e3);
        let row = format!("{}: handover, {WAITERS} waiters, in round trips", side.title);
        report.row(
            &row,
            format!("p50 {median:.1}, p99 {late:.1} ms"),
            Target::None,
            median * 1e3 / TRIP,
        );
    }
    let samples: Vec<_> = sides.iter().map(|side| (side.title.clone(), &side.handovers)).collect();
    report.keep("µs, release called to next acquire returned", &samples)
}
