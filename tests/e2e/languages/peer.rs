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
    ensure!(arguments.len() == 5, "usage: peer URL NAME ROUNDS FILE LIMIT");
    let (url, name, rounds) = (&arguments[0], &arguments[1], arguments[2].parse::<u32>()?);
    let mut file = OpenOptions::new().append(true).open(&arguments[3])?;
    let options = match arguments[4].parse()? {
        0 => LockOptions::new().shared(),
        limit => LockOptions::new().limit(limit),
    };

    let client = Client::connect(url)?;
    let lock = client.lock_with(name, options)?;
    println!("ready");
    io::stdin().read_to_end(&mut Vec::new())?;
    for _ in 0..rounds {
        let lease = lock.acquire()?;
        file.write_all(format!("rust {}\n", lease.token()).as_bytes())?;
        thread::sleep(Duration::from_millis(1));
        file.write_all(b"rust end\n")?;
        lease.release()?;
    }
    client.close();
    Ok(())
}
