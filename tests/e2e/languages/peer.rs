//! The Rust process of the test with all languages. See `test_one_lock.py`.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Result, ensure};
use fencelock::LockOptions;
use fencelock::blocking::Client;

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    ensure!(arguments.len() == 7, "usage: peer URL NAME ROUNDS FILE LIMIT TTL_MS WORK_MS");
    let (url, name, rounds) = (&arguments[0], &arguments[1], arguments[2].parse::<u32>()?);
    let mut file = OpenOptions::new().append(true).open(&arguments[3])?;
    let options = match arguments[4].parse()? {
        0 => LockOptions::new().shared(),
        limit => LockOptions::new().limit(limit),
    };
    let ttl = Duration::from_millis(arguments[5].parse()?);
    let work = Duration::from_millis(arguments[6].parse()?);

    let client = Client::connect(url)?;
    #[cfg(unix)]
    {
        let mut signals = signal_hook::iterator::Signals::new([signal_hook::consts::SIGTERM])?;
        let client = client.clone();
        thread::spawn(move || signals.forever().for_each(|_| client.close()));
    }
    let lock = client.lock_with(name, options.ttl(ttl))?;
    println!("ready");
    io::stdin().read_to_end(&mut Vec::new())?;
    for _ in 0..rounds {
        let lease = lock.acquire()?;
        file.write_all(format!("rust {}\n", lease.token()).as_bytes())?;
        thread::sleep(work);
        file.write_all(if client.is_closed() { b"rust closed\n" } else { b"rust end\n" })?;
        lease.release()?;
    }
    client.close();
    Ok(())
}
