//! A comparison of the backends, as a help to choose one.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, Result};
use fencelock::{Client, Lock};
use fencelock_test_support::agent::Agent;
use fencelock_test_support::clock::{ms, now};
use fencelock_test_support::monitor::Monitor;
use fencelock_test_support::process::cpu_seconds;
use fencelock_test_support::racer;
use fencelock_test_support::records::handovers;
use fencelock_test_support::redis_server::connection;

use crate::mongo::Profile;
use crate::report::{Pair, Report, Target, number};
use crate::uncontended::turn_of_ours;
use crate::waiting::{Held, WAITERS, per_waiter};
use crate::{url_of, zoo};

const NAME: &str = "bench/engines";
const BATON: &str = "bench/engines-baton";
const RACE_MS: u64 = 300;

struct Engine {
    title: &'static str,
    url: String,
    lock: Lock,
    agents: Vec<Agent>,
    /// Number of tasks in each of those processes.
    tasks: u32,
    /// Number of cycles in one turn.
    turn: usize,
    /// Times next to those of Redis.
    cycles: Pair,
    handovers: Pair,
    /// Requests and milliseconds of processor time per second of an idle waiter.
    idle: Option<(f64, f64)>,
}

impl Engine {
    async fn new(title: &'static str, url: String, processes: u32, turn: usize) -> Result<Self> {
        let mut agents = Vec::new();
        for _ in 0..processes {
            agents.push(racer::agent(&url, BATON).await?);
        }
        let lock = Client::connect(&url).await?.lock(NAME)?;
        let tasks = WAITERS as u32 / processes;
        let (cycles, handovers, idle) = Default::default();
        Ok(Engine { title, url, lock, agents, tasks, turn, cycles, handovers, idle })
    }
}

/// Index of Redis. Its times count as 1.
const REDIS: usize = 2;

pub(crate) async fn measure(rounds: u32, quick: bool, report: &mut Report) -> Result<()> {
    report.section("engines", "The backends next to each other");
    let folder = tempfile::tempdir()?;
    let file = format!("file://{}", folder.path().join("locks").display());
    let waiters = WAITERS as u32;
    let mut engines = vec![
        // A memory backend only works within one process.
        Engine::new("`memory:`", "memory:".into(), 1, 300).await?,
        Engine::new("`file:`", file, waiters, 300).await?,
        Engine::new("Redis", url_of("redis")?, waiters, 300).await?,
        Engine::new("MongoDB, set of three", url_of("mongodb")?, waiters, 20).await?,
        Engine::new("ZooKeeper, ensemble of three", url_of("zookeeper")?, waiters, 60).await?,
    ];
    for round in 0..=rounds {
        let (mut cycles, mut batons) = (Vec::new(), Vec::new());
        for engine in &mut engines {
            cycles.push(turn_of_ours(&engine.lock, engine.turn).await?);
            let time = Some(RACE_MS);
            batons.push(handovers(&mut racer::race(&mut engine.agents, engine.tasks, time).await?));
        }
        // The first round warms up.
        if round > 0 {
            for (i, engine) in engines.iter_mut().enumerate() {
                engine.cycles.turn(cycles[i].clone(), cycles[REDIS].clone());
                engine.handovers.turn(batons[i].clone(), batons[REDIS].clone());
            }
        }
    }
    idle(&mut engines, if quick { 3 } else { 20 }).await?;

    report.text(table(&mut engines)?);
    for engine in engines.iter_mut().filter(|engine| engine.title != "Redis") {
        let title = engine.title.replace('`', "");
        let (cycles, handovers) = (&mut engine.cycles, &mut engine.handovers);
        let row = format!("{title}, acquire + release / Redis");
        report.row(&row, cycles.words("µs"), Target::None, cycles.ratio());
        let row = format!("{title}, handover, {WAITERS} waiters / Redis");
        report.row(&row, handovers.words("µs"), Target::None, handovers.ratio());
    }
    let samples: Vec<_> = engines
        .iter()
        .flat_map(|engine| {
            let title = engine.title.replace('`', "");
            [(format!("{title}, handover"), &engine.handovers.ours), (title, &engine.cycles.ours)]
        })
        .collect();
    report.keep("µs per cycle, or from release called to next acquire returned", &samples)
}

/// Measures the cost of waiting waiters on all backends at once.
async fn idle(engines: &mut [Engine], seconds: u64) -> Result<()> {
    // `memory:` has no server, so it sends no requests.
    let served = &mut engines[1..];
    let (redis, mongodb, zookeeper) = (url_of("redis")?, url_of("mongodb")?, url_of("zookeeper")?);
    let mut held = Vec::new();
    for engine in served.iter() {
        held.push(Held::new(&engine.url, "bench/engines-held").await?);
    }
    let known = zoo::requests(&zookeeper)?;
    let mut waiting = Vec::new();
    for held in held {
        waiting.push(held.waiters().await?);
    }
    // Waits for the requests that follow the first look.
    tokio::time::sleep(ms(1000)).await;
    let port = redis.rsplit(':').next().unwrap_or_default().trim_matches('/').parse()?;
    let mut redis = connection(&redis).await?;
    let monitor = Monitor::start(port)?;
    let profile = Profile::start(&mongodb).await?;
    let sessions = zoo::requests(&zookeeper)?;
    let used = || -> Result<Vec<f64>> { waiting.iter().map(|w| cpu_seconds(w.pid())).collect() };
    let before = used()?;
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let after = used()?;
    let sessions_after = zoo::requests(&zookeeper)?;
    let mark = format!("mark-{}", now());
    let _: String = redis::cmd("ECHO").arg(&mark).query_async(&mut redis).await?;
    let of_redis = monitor.take_until(&mark)?.into_iter().filter(|c| !c.in_script).count() as u64;
    let of_mongodb = profile.take().await?.iter().sum();
    let of_zookeeper = sessions
        .iter()
        .filter(|(session, _)| !known.contains_key(*session))
        .filter_map(|(session, count)| Some(sessions_after.get(session)? - count))
        .sum();
    for (i, requests) in [0, of_redis, of_mongodb, of_zookeeper].into_iter().enumerate() {
        let cpu = (after[i] - before[i]) * 1e3 / seconds as f64 / WAITERS as f64;
        served[i].idle = Some((per_waiter(requests, seconds), cpu));
    }
    for waiting in waiting {
        waiting.end().await?;
    }
    Ok(())
}

/// Returns the table as Markdown, ready to paste into a page.
fn table(engines: &mut [Engine]) -> Result<String> {
    let mut text = format!(
        "Ratios to Redis, medians; the figures in brackets are of this machine, with all servers \
         on it. {WAITERS} waiters, each in a process of its own (`memory:` in one); idle: \
         requests per second of each that waits, at the default ttl, all included.\n\n\
         | backend | acquire + release | handover | idle |\n|---|--:|--:|--:|\n"
    );
    let redis = engines[REDIS].idle.context("Redis was not measured")?.0;
    for engine in engines.iter_mut() {
        let cells = [&mut engine.cycles, &mut engine.handovers]
            .map(|pair| format!("{} ({})", number(pair.ratio()), time(pair.ours.median())));
        let idle = match engine.idle {
            Some((requests, _)) if requests > 0.0 => {
                format!("{} ({})", number(requests / redis), number(requests))
            }
            _ => "none".to_owned(),
        };
        writeln!(text, "| {} | {} | {idle} |", engine.title, cells.join(" | "))?;
    }
    let cpu = engines.iter().filter_map(|engine| {
        let (_, cpu) = engine.idle?;
        let cpu = if cpu > 0.0 { number(cpu) } else { "too little to be counted".to_owned() };
        Some(format!("{} {cpu}", engine.title))
    });
    let cpu = cpu.collect::<Vec<_>>().join("; ");
    writeln!(text, "\nProcessor time of a waiter that waits, ms per second: {cpu}.")?;
    Ok(text)
}

fn time(micros: f64) -> String {
    match micros {
        t if t >= 995.0 => format!("{} ms", number(t / 1e3)),
        t if t >= 10.0 => format!("{t:.0} µs"),
        t => format!("{} µs", number(t)),
    }
}
