//! Sells out a product three times: without a lock, with a plain lock, and with a fence in the
//! database. The fence keeps other workers out until the commit.

mod sale;
mod shop;
mod worker;

use std::cmp::Ordering;
use std::env;
use std::error::Error;
use std::process::ExitCode;

use pico_args::Arguments;

use crate::sale::Sale;
use crate::worker::Protection;

type AnyError = Box<dyn Error + Send + Sync>;

const HELP: &str = "\
Sells out a product three times, to eight workers that all want it at once. Some workers pause for longer
than their lock lasts, and some are killed while they hold it.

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

/// Runs one worker process of a sale, or all three sales. Returns true if the last sale sold every
/// unit exactly once.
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

    println!(
        "{stock} units, 8 workers. Some pause for longer than their lock lasts, some get killed.\n"
    );
    let mut is_exact = false;
    for protection in Protection::ALL {
        let (sold, left) = Sale::new(protection, stock, url.as_deref())?.run()?;
        is_exact = sold == stock && left == 0;
        let result = match (sold + left).cmp(&stock) {
            Ordering::Greater => format!("{} too many", sold + left - stock),
            Ordering::Less => format!("{} missing", stock - sold - left),
            Ordering::Equal if is_exact => "every unit once".to_owned(),
            Ordering::Equal => "not sold out".to_owned(),
        };
        println!("{:<20} {sold:>5} sold: {result}, {left} left in stock", protection.title());
    }
    Ok(is_exact)
}
