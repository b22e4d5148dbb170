//! A crowd wants one name: the table and the picture in `results.md`.
//!
//! Each run starts a process with the arguments URL, LOCK, CLIENTS, CALLERS and TIMEOUT. Its callers
//! arrive within a second, and then take the lock again and again. After a timeout, a caller pauses
//! for a second. A bystander in the first client locks other names meanwhile.
//!
//! The process warms up for 2 s, measures for 2 s, ends the crowd, and prints a [`Run`].

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use fencelock::Client;
use fencelock_chaos::samples::Samples;

use super::peers::follower_url;
use super::server_url;
use crate::chart;
use crate::driver::Language::{self, Java, Python, Rust};
use crate::link::Link;

/// Grants per second, the bystander's median seconds, the seconds until the name is free after the
/// crowd, and the number of errors other than timeouts.
type Run = (f64, f64, f64, f64);

/// The title, the clients, the callers and the timeout in seconds, where 0 means forever.
const CROWDS: [(&str, [&str; 3]); 4] = [
    ("8 callers", ["4", "8", "0"]),
    ("10,000, patient", ["4", "10000", "0"]),
    ("10,000, for 1 s each", ["4", "10000", "1"]),
    ("200 clients", ["200", "200", "0"]),
];
const ALL: &[usize] = &[0, 1, 2, 3];
/// Java services don't run 200 clients in one process, and each would start its own threads.
const FOUR_CLIENTS: &[usize] = &[0, 1, 2];
const OVER_THE_LINK: &[usize] = &[0, 2];

struct Subject {
    title: String,
    language: Language,
    url: String,
    lock: &'static str,
    /// The indexes of the crowds to run.
    crowds: &'static [usize],
    runs: [Vec<Run>; CROWDS.len()],
}

pub(crate) async fn measure(rounds: u32, out: &Path) -> Result<String> {
    let (redis, mongodb) = (server_url("REDIS")?, server_url("MONGODB")?);
    let zookeeper = server_url("ZOOKEEPER")?;
    let links =
        [Link::to(&redis)?, Link::to(&primary_url(&mongodb).await?)?, Link::to(&follower_url()?)?];
    let mut subjects = Vec::new();
    for (server, url, link, peers) in [
        ("Redis", &redis, &links[0], &[("redis-py", Python), ("Redisson", Java)][..]),
        ("MongoDB", &mongodb, &links[1], &[]),
        ("ZooKeeper", &zookeeper, &links[2], &[("Curator", Java)]),
    ] {
        let locks = [&[("fencelock", Rust), ("fencelock", Python)], peers].concat();
        for (lock, language) in locks.iter().copied() {
            let crowds = if matches!(language, Java) { FOUR_CLIENTS } else { ALL };
            let title = format!("{server}: {lock}, {language:?}");
            let runs = Default::default();
            subjects.push(Subject { title, language, url: url.clone(), lock, crowds, runs });
        }
        for (lock, language) in locks.into_iter().skip(1) {
            let title = format!("{server}, 1 ms away: {lock}, {language:?}");
            let (url, runs) = (link.url.clone(), Default::default());
            subjects.push(Subject { title, language, url, lock, crowds: OVER_THE_LINK, runs });
        }
    }
    for _ in 0..rounds {
        for subject in &mut subjects {
            subject.run_each_crowd().await?;
        }
    }

    let titles = CROWDS.map(|(title, _)| title);
    let rows: Vec<_> = subjects.iter().map(|it| (it.title.clone(), it.shares())).collect();
    let unit = "grants per second, with those of 8 callers as 1";
    let picture = chart::bars("A crowd wants one name", unit, &titles[1..], &rows);
    std::fs::write(out.join("crowd.svg"), picture)?;

    let mut table = format!(
        "| Lock | {} | Bystander | Free after | Errors |\n|---|{}\n",
        titles.join(" | "),
        "--:|".repeat(titles.len() + 3)
    );
    subjects.iter().for_each(|subject| table += &subject.row());
    let round_trip = links[0].round_trip()?;
    writeln!(table, "\nMedians of {rounds} runs. A `PING` over the link took {round_trip:.2} ms.")?;
    Ok(table)
}

impl Subject {
    async fn run_each_crowd(&mut self) -> Result<()> {
        for &crowd in self.crowds {
            let (title, sizes) = CROWDS[crowd];
            let arguments = [&[&*self.url, self.lock], &sizes[..]].concat();
            let mut agent = self.language.start("crowd", &arguments)?;
            let run = agent.receive(Duration::from_secs(180)).await?;
            eprintln!("{}, {title}: {run:.3?}", self.title);
            self.runs[crowd].push(run);
            agent.kill().await?;
        }
        Ok(())
    }

    /// Returns the median ratio of a figure to that of 8 callers in the same round.
    fn ratio(&self, crowd: usize, figure: fn(&Run) -> f64) -> Option<f64> {
        let pairs = self.runs[crowd].iter().zip(&self.runs[0]);
        let ratios: Samples = pairs.map(|(run, few)| figure(run) / figure(few)).collect();
        (!ratios.is_empty()).then(|| ratios.median())
    }

    fn shares(&self) -> Vec<Option<f64>> {
        (1..CROWDS.len()).map(|crowd| self.ratio(crowd, |run| run.0)).collect()
    }

    fn row(&self) -> String {
        let median = |crowd: usize, figure: fn(&Run) -> f64| {
            self.runs[crowd].iter().map(figure).collect::<Samples>().median()
        };
        let cell = |share: Option<f64>| share.map(|it| format!("{it:.2}")).unwrap_or_default();
        let shares: Vec<_> = self.shares().into_iter().map(cell).collect();
        let crowds = || self.crowds[1..].iter().copied();
        let bystander = crowds().filter_map(|crowd| self.ratio(crowd, |run| run.1));
        let recovery = crowds().map(|crowd| median(crowd, |run| run.2)).fold(0.0, f64::max);
        // An interrupt can strand a grant, which says nothing about the lock.
        let is_interrupted = matches!(self.language, Java);
        let recovery = if is_interrupted { String::new() } else { format!("{recovery:.1} s") };
        format!(
            "| {} | {:.0}/s | {} | {:.1}× | {recovery} | {} |\n",
            self.title,
            median(0, |run| run.0),
            shares.join(" | "),
            bystander.fold(0.0, f64::max),
            self.runs.iter().flatten().map(|run| run.3).sum::<f64>(),
        )
    }
}

/// Returns the URL of a replica set's primary alone. fencelock rejects that of a secondary.
async fn primary_url(url: &str) -> Result<String> {
    let (hosts, _) = url.trim_start_matches("mongodb://").split_once('/').unwrap_or_default();
    for host in hosts.split(',') {
        let url = format!("mongodb://{host}/?directConnection=true");
        if Client::connect(&url).await.is_ok() {
            return Ok(url);
        }
    }
    bail!("{url} has no primary")
}
