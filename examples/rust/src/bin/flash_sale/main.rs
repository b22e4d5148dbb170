//! Sells out a product four times, to compare no lock, a plain lock and the fence.

mod sale;
mod shop;
mod worker;

use std::cmp::Ordering;
use std::env;
use std::error::Error;
use std::process::ExitCode;

use pico_args::Arguments;

use crate::sale::{FREEZE_DURATION, Sale, WORKERS};
use crate::worker::{FREEZE_INTERVAL, SHORT_TTL, Scenario};

type AnyError = Box<dyn Error + Send + Sync>;

const HELP: &str = "\
Sells out a product to eight workers that all want it at once: without a lock, with a lock, with a lock
whose holders freeze beyond their ttl, and with the fence under the same freezes.

Usage: flash_sale [OPTIONS]

  --url URL     Where the lock is kept, such as redis://host/. Default: the variable FENCELOCK_URL, else
                files of this machine
  --stock N     Units to sell [default: 200]
";

fn main() -> ExitCode {
    match run(Arguments::from_env()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("flash_sale: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs one worker process of a sale, or all four sales. Returns true if the lock and the fence
/// have kept their promises.
fn run(mut arguments: Arguments) -> Result<bool, AnyError> {
    if arguments.contains(["-h", "--help"]) {
        print!("{HELP}");
        return Ok(true);
    }
    if arguments.subcommand()?.as_deref() == Some("worker") {
        return worker::run(arguments).map(|()| true);
    }
    let url: Option<String> = arguments.opt_value_from_str("--url")?;
    let url = url.or_else(|| env::var("FENCELOCK_URL").ok()).filter(|url| !url.is_empty());
    let stock: u64 = arguments.opt_value_from_str("--stock")?.unwrap_or(200);
    if let Some(unknown) = arguments.finish().first() {
        return Err(format!("unknown argument {unknown:?}; --help lists the options").into());
    }

    let place = match url.as_deref() {
        None => "files of this machine",
        Some(url) if url.starts_with("file") => "files of this machine",
        Some(url) if url.starts_with("mongodb") => "MongoDB",
        Some(url) if url.starts_with("zookeeper") => "ZooKeeper",
        Some(url) if url.starts_with("redis") => "Redis",
        Some(_) => return Err("the workers need a file, redis, mongodb or zookeeper URL".into()),
    };

    let (freeze, ttl) = (FREEZE_DURATION.as_millis(), SHORT_TTL.as_millis());
    println!(
        "{WORKERS} processes sell {stock} units. The lock is kept in {place}.\n\
         Staged: each purchase waits 1 ms between reading and writing the stock.\n\
         In the last two rows, 1 in {FREEZE_INTERVAL} freezes there for {freeze} ms, with a ttl of {ttl} ms.\n"
    );
    let mut has_succeeded = true;
    for scenario in Scenario::ALL {
        let (sold, left) = Sale::new(scenario, stock, url.as_deref())?.run()?;
        let is_exact = sold == stock && left == 0;
        has_succeeded &= is_exact || !scenario.must_be_exact();
        let result = match sold.cmp(&stock) {
            Ordering::Greater => format!("{} too many", sold - stock),
            _ if is_exact => "every unit once".to_owned(),
            _ => format!("{left} left in stock"),
        };
        println!("{:<26} {sold:>5} sold: {result}", scenario.title());
    }
    Ok(has_succeeded)
}
