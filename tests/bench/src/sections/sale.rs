//! The fence next to the database's own locks: the table and the picture in `results.md`.
//!
//! Several instances of a service sell one product; see `sale.py`. The ways take turns.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use fencelock_chaos::agent::Agent;
use fencelock_chaos::samples::Samples;

use super::server_url;
use crate::chart;
use crate::driver::Language::Python;
use crate::link::Link;

const INSTANCES: usize = 4;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of each way in `sale.py`, and its title.
const WAYS: [(&str, &str); 6] = [
    ("for update", "`SELECT … FOR UPDATE`"),
    ("mutex", "the same, behind a mutex in each process"),
    ("advisory", "`pg_advisory_xact_lock`"),
    ("redis-py", "redis-py's `Lock`, without a fence"),
    ("plain", "a plain fencelock lock, without the fence"),
    ("fence", "`lock.transaction`"),
];
/// The title, the milliseconds of work in each sale, and true if the servers are behind a link.
const SETTINGS: [(&str, u32, bool); 3] =
    [("Throughput", 0, false), ("With 5 ms of work", 5, false), ("Servers 1 ms away", 0, true)];

/// The result of all instances in one turn.
struct Turn {
    rate: f64,
    longest_wait: f64,
    connections: f64,
    bystander: f64,
}

pub(crate) async fn measure(rounds: u32, out: &Path) -> Result<String> {
    let (redis, database) = (server_url("REDIS")?, server_url("POSTGRESQL")?);
    let links = [Link::to(&redis)?, Link::to(&database)?];
    let start = |redis: &str, database: &str| -> Result<Vec<_>> {
        (0..INSTANCES).map(|_| Python.start("sale", &[redis, database])).collect()
    };
    let mut services = [start(&redis, &database)?, start(&links[0].url, &links[1].url)?];
    for instance in services.iter_mut().flatten() {
        instance.wait_until_ready().await?;
    }
    services[0][0].send(&["create"]).await?;
    let version: String = services[0][0].receive(REPLY_TIMEOUT).await?;

    let mut turns: [[Vec<Turn>; WAYS.len()]; SETTINGS.len()] = Default::default();
    for _ in 0..rounds {
        for ((_, work, is_far), turns) in SETTINGS.into_iter().zip(&mut turns) {
            for ((way, _), turns) in WAYS.into_iter().zip(turns) {
                turns.push(sell(&mut services[usize::from(is_far)], way, work).await?);
            }
        }
    }

    let median = |turns: &[Turn], figure: fn(&Turn) -> f64| {
        turns.iter().map(figure).collect::<Samples>().median()
    };
    let ratio = |ways: &[Vec<Turn>], way: usize| {
        let pairs = ways[way].iter().zip(&ways[0]);
        pairs.map(|(turn, first)| turn.rate / first.rate).collect::<Samples>().median()
    };
    let titles = SETTINGS.map(|(title, ..)| title);
    let mut table = format!(
        "| The buyers used | {} | Longest wait | Busy connections | An unrelated query |\n|---|{}\n",
        titles.join(" | "),
        "--:|".repeat(titles.len() + 3)
    );
    let mut rows = Vec::new();
    for (way, (_, title)) in WAYS.into_iter().enumerate() {
        write!(table, "| {title} |")?;
        for ways in &turns {
            write!(
                table,
                " {:.2} ({:.0}/s) |",
                ratio(ways, way),
                median(&ways[way], |it| it.rate)
            )?;
        }
        let slow = &turns[1][way];
        writeln!(
            table,
            " {:.1} s | {:.1} of 16 | {:.1} ms |",
            median(slow, |turn| turn.longest_wait),
            median(slow, |turn| turn.connections),
            median(slow, |turn| turn.bystander) * 1e3
        )?;
        rows.push((
            title.replace('`', ""),
            turns.iter().map(|ways| Some(ratio(ways, way))).collect(),
        ));
    }
    let unit = "sales per second, with those of FOR UPDATE as 1";
    let picture = chart::bars("48 buyers want one product", unit, &titles, &rows);
    std::fs::write(out.join("sale.svg"), picture)?;
    let round_trip = links[0].round_trip()?;
    writeln!(table, "\nPostgreSQL {version}. A `PING` over the link took {round_trip:.2} ms.")?;
    Ok(table)
}

/// Sells a new product for one turn, and audits the orders.
async fn sell(instances: &mut [Agent], way: &str, work: u32) -> Result<Turn> {
    let product = format!("product/{}", fastrand::u64(..));
    instances[0].send(&("offer", &product)).await?;
    instances[0].wait_until_ready().await?;
    for instance in &mut *instances {
        instance.send(&("sell", way, &product, work)).await?;
    }
    let mut parts: Vec<[f64; 5]> = Vec::new();
    for instance in &mut *instances {
        parts.push(instance.receive(REPLY_TIMEOUT).await?);
    }
    let [sales, rate, waits, connections, bystander] =
        std::array::from_fn(|i| parts.iter().map(|part| part[i]).collect::<Samples>());
    let [sales, rate, connections] =
        [sales, rate, connections].map(|it| it.values().iter().sum::<f64>());

    instances[0].send(&("audit", &product)).await?;
    let audit: [f64; 2] = instances[0].receive(REPLY_TIMEOUT).await?;
    ensure!(audit == [sales; 2], "{way}: {sales} sales, but the orders and units are {audit:?}");
    let (longest_wait, bystander) = (waits.max(), bystander.median());
    Ok(Turn { rate, longest_wait, connections, bystander })
}
