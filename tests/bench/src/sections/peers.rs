//! fencelock next to other locks, its peers: the tables of speed in `results.md`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::server_url;
use crate::comparison::{Turns, speed_row};
use crate::driver::Language::{self, C, Java, Node, Python, Rust};
use crate::driver::{Driver, handovers};

/// A lock's title in the pages, and the language and argument of its driver.
type Subject = (&'static str, Language, &'static str);

pub(crate) async fn python_handover(rounds: u32) -> Result<String> {
    let url = server_url("REDIS")?;
    let mut drivers =
        [two_drivers(Python, &url, "fencelock")?, two_drivers(Python, &url, "redis-py")?];
    let mut turns: [Turns; 2] = Default::default();
    for drivers in &mut drivers {
        // Warms up.
        handovers(drivers).await?;
    }
    for _ in 0..rounds {
        for (drivers, turns) in drivers.iter_mut().zip(&mut turns) {
            turns.push(handovers(drivers).await?);
        }
    }
    let [fencelock, redis_py] = &turns;
    Ok(speed_row("Python, handover between 2 processes", fencelock, "redis-py's Lock", redis_py))
}

/// Also writes the median of each lock to `languages.md` in the folder `out`.
pub(crate) async fn languages(rounds: u32, out: &Path) -> Result<String> {
    const SUBJECTS: [Subject; 13] = [
        ("Rust", Rust, "fencelock"),
        ("Rust, blocking API", Rust, "fencelock-blocking"),
        ("Python, with lock", Python, "fencelock"),
        ("redis-py's Lock", Python, "redis-py"),
        ("Node, acquire", Node, "fencelock"),
        ("Node, acquireSync", Node, "fencelock-sync"),
        ("redis-semaphore's Mutex", Node, "redis-semaphore"),
        ("redlock", Node, "redlock"),
        ("Java, lock", Java, "fencelock"),
        ("Redisson's RLock", Java, "redisson"),
        ("C, acquire", C, "fencelock"),
        ("fencelock's two scripts, sent by hiredis", C, "scripts"),
        ("SET NX PX and compare-and-delete by hiredis", C, "by-hand"),
    ];
    const ROWS: [(&str, &str); 5] = [
        ("Python, with lock", "redis-py's Lock"),
        ("Node, acquire", "redis-semaphore's Mutex"),
        ("Node, acquire", "redlock"),
        ("Node, acquireSync", "redis-semaphore's Mutex"),
        ("Java, lock", "Redisson's RLock"),
    ];
    let results = free_lock(&server_url("REDIS")?, SUBJECTS, rounds).await?;

    let mut medians = "| A free lock on Redis | Median time |\n|---|--:|\n".to_owned();
    for (title, turns) in &results {
        medians += &format!("| {title} | {:.0} µs |\n", turns.samples().median());
    }
    std::fs::write(out.join("languages.md"), medians)?;

    let turns_of = |title: &str| {
        let result = results.iter().find(|(candidate, _)| *candidate == title);
        result.map(|(_, turns)| turns).with_context(|| format!("{title} was not measured"))
    };
    let row = |(title, peer)| Ok(speed_row(title, turns_of(title)?, peer, turns_of(peer)?));
    ROWS.into_iter().map(row).collect()
}

pub(crate) async fn zookeeper_from_java(rounds: u32) -> Result<String> {
    let subjects = [
        ("ZooKeeper, Java, lock", Java, "fencelock"),
        ("Curator's InterProcessMutex", Java, "curator"),
    ];
    let [(title, turns), (peer, peer_turns)] =
        free_lock(&follower_url()?, subjects, rounds).await?;
    Ok(speed_row(title, &turns, peer, &peer_turns))
}

pub(crate) async fn zookeeper_from_rust(rounds: u32) -> Result<String> {
    /// Few cycles, so that both turns of a round find the machine in the same state.
    const CYCLES_PER_TURN: u64 = 10;
    const CYCLE_TURNS_PER_HANDOVER_TURN: u32 = 4;

    let url = follower_url()?;
    let mut drivers = [two_drivers(Rust, &url, "fencelock")?, two_drivers(Java, &url, "curator")?];
    for drivers in &mut drivers {
        // Warms up, because the JVM only compiles code that runs often.
        for driver in drivers.iter_mut() {
            driver.cycles(500).await?;
        }
        handovers(drivers).await?;
    }
    let (mut free, mut contended): ([Turns; 2], [Turns; 2]) = Default::default();
    for turn in 0..rounds * CYCLE_TURNS_PER_HANDOVER_TURN {
        for (i, drivers) in drivers.iter_mut().enumerate() {
            free[i].push(drivers[0].cycles(CYCLES_PER_TURN).await?);
            if turn % CYCLE_TURNS_PER_HANDOVER_TURN == 0 {
                contended[i].push(handovers(drivers).await?);
            }
        }
    }
    let rows = [
        speed_row("ZooKeeper, acquire + release, Rust", &free[0], "Curator", &free[1]),
        speed_row("ZooKeeper, handover, Rust", &contended[0], "Curator", &contended[1]),
    ];
    Ok(rows.concat())
}

/// Measures acquire and release of a free lock. All subjects take a turn within a fraction of a
/// second, and every other round has the reverse order.
async fn free_lock<const N: usize>(
    url: &str,
    subjects: [Subject; N],
    rounds: u32,
) -> Result<[(&'static str, Turns); N]> {
    const CYCLES_PER_TURN: u64 = 60;
    /// A virtual machine only compiles code that runs often.
    const WARM_UP_CYCLES: u64 = 3000;

    let mut results = subjects.map(|(title, ..)| (title, Turns::default()));
    let mut drivers = Vec::new();
    for ((_, language, lock), (_, turns)) in subjects.into_iter().zip(&mut results) {
        let mut driver = Driver::start(language, url, lock)?;
        driver.cycles(WARM_UP_CYCLES).await?;
        drivers.push((driver, turns));
    }
    for _ in 0..rounds {
        for (driver, turns) in &mut drivers {
            turns.push(driver.cycles(CYCLES_PER_TURN).await?);
        }
        drivers.reverse();
    }
    Ok(results)
}

fn two_drivers(language: Language, url: &str, lock: &str) -> Result<[Driver; 2]> {
    Ok([Driver::start(language, url, lock)?, Driver::start(language, url, lock)?])
}

/// Returns the URL of one ZooKeeper follower, because two of three clients connect to a follower.
fn follower_url() -> Result<String> {
    let url = server_url("ZOOKEEPER")?;
    for host in url.trim_start_matches("zookeeper://").trim_end_matches('/').split(',') {
        let mut socket = TcpStream::connect(host).with_context(|| host.to_owned())?;
        socket.write_all(b"srvr")?;
        let mut status = String::new();
        socket.read_to_string(&mut status)?;
        if status.contains("Mode: follower") {
            return Ok(format!("zookeeper://{host}/"));
        }
    }
    bail!("{url} has no follower")
}
