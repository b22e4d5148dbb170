//! Order codes: many threads draw the next code from one sequence, and each code is unique.
//!
//! `worker.rs` uses the lock. `sequence.rs` has the data that the lock protects.

mod report;
mod sequence;
mod worker;

use std::env;
use std::error::Error;
use std::process::ExitCode;
use std::sync::Barrier;
use std::thread;

use fencelock::blocking::Client;
use pico_args::Arguments;

use crate::report::Report;
use crate::sequence::Sequence;
use crate::worker::Draw;

type AnyError = Box<dyn Error + Send + Sync>;

const HELP: &str = "\
Draws order codes, one in each thread, all at once.

All codes differ, because the threads take a lock around \"read the last code, add one, write it
back\". With --no-lock they don't, and many orders get the same code.

Usage: order_code [OPTIONS]

  --url URL     Where the lock is kept, such as redis://host/. Default: the variable FENCELOCK_URL,
                else files of this machine, in a folder of this run's own
  --threads N   Threads, each of which draws one code [default: 20]
  --no-lock     Don't lock: shows how many orders get the same code then
";

/// The options on the command line.
struct Options {
    url: Option<String>,
    threads: usize,
    no_lock: bool,
}

impl Options {
    fn read(mut arguments: Arguments) -> Result<Self, AnyError> {
        let url: Option<String> = arguments.opt_value_from_str("--url")?;
        let options = Options {
            url: url.or_else(|| env::var("FENCELOCK_URL").ok()).filter(|url| !url.is_empty()),
            threads: arguments.opt_value_from_str("--threads")?.unwrap_or(20),
            no_lock: arguments.contains("--no-lock"),
        };
        if let Some(unknown) = arguments.finish().first() {
            return Err(format!("unknown argument {unknown:?}; --help lists the options").into());
        }
        if !(1..=1000).contains(&options.threads) {
            return Err(format!("--threads is {}; expected 1..=1000", options.threads).into());
        }
        Ok(options)
    }
}

fn main() -> ExitCode {
    let mut arguments = Arguments::from_env();
    if arguments.contains(["-h", "--help"]) {
        print!("{HELP}");
        return ExitCode::SUCCESS;
    }
    match Options::read(arguments).and_then(|options| draw_codes(&options)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("order_code: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs all threads, and prints the report. Returns true if the codes are correct.
fn draw_codes(options: &Options) -> Result<bool, AnyError> {
    let folder = tempfile::tempdir()?;
    let sequence = Sequence::create(folder.path())?;
    let url = match &options.url {
        Some(url) => url.clone(),
        None => format!("file://{}", folder.path().join("locks").display()),
    };
    // One client for all threads: it has one connection and one watchdog for any number of threads.
    let client = Client::connect(&url)?;
    let lock = (!options.no_lock).then(|| client.lock(worker::LOCK_NAME)).transpose()?;

    let start = Barrier::new(options.threads);
    let draws = thread::scope(|scope| {
        let draw = || {
            start.wait();
            worker::draw(lock.as_ref(), &sequence)
        };
        let threads: Vec<_> = (0..options.threads).map(|_| scope.spawn(draw)).collect();
        let results = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err("a thread panicked".into())));
        results.collect::<Result<Vec<Draw>, AnyError>>()
    })?;
    client.close();

    let backend = match url.split(':').next() {
        _ if options.no_lock => "no lock".to_owned(),
        Some("file") => "lock in files".to_owned(),
        scheme => format!("lock in {}", scheme.unwrap_or_default()),
    };
    let report = Report::new(backend, !options.no_lock, draws);
    println!("{report}");
    Ok(report.is_correct())
}
