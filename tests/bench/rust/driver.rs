//! Operates one library in Rust for the benchmark. `driver.py` describes the requests.

// The adapter's crate would also compile SQLite.
#[allow(unreachable_pub)]
#[path = "../../../examples/rust/adapters/src/postgresql.rs"]
mod postgresql;

use std::io::stdin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use fencelock::{Client, ErrorKind, Lock, LockOptions};
use postgresql::Postgresql;
use rslock::{LockError, LockManager};
use tokio::sync::Mutex;

const TTL: Duration = Duration::from_secs(30);
const PERMITS: u32 = 5;

enum Operation<'a> {
    Cycle(Lock),
    FailedTry(Lock),
    All(&'a Client, Vec<String>),
    Tick(&'a Client, String, u64),
    Fence(&'a Client, Vec<String>, Postgresql),
    Detach(&'a Client, Lock),
    Inspect(&'a Client, String),
    List(&'a Client, usize),
    PeerCycle(LockManager, String),
    PeerFailedTry(LockManager, String),
}

impl<'a> Operation<'a> {
    async fn of_fencelock(
        client: &'a Client,
        database: &str,
        feature: &str,
        names: Vec<String>,
    ) -> Result<Self> {
        let (name, options) = (names[0].clone(), LockOptions::new());
        Ok(match feature {
            "lock" => Self::Cycle(client.lock(&name)?),
            "try" => Self::FailedTry(client.lock(&name)?),
            "reader" => Self::Cycle(client.lock_with(&name, options.shared())?),
            "permit" => Self::Cycle(client.lock_with(&name, options.limit(PERMITS))?),
            "all" => Self::All(client, names),
            "tick" => Self::Tick(client, name, 0),
            "fence" => {
                let (db, connection) =
                    tokio_postgres::connect(database, tokio_postgres::NoTls).await?;
                tokio::spawn(connection);
                Self::Fence(client, names, Postgresql(Arc::new(Mutex::new(db))))
            }
            "detach" => Self::Detach(client, client.lock(&name)?),
            "inspect" => Self::Inspect(client, name),
            "list" => Self::List(client, names.len()),
            _ => bail!("unknown feature {feature}"),
        })
    }

    async fn of_rslock(url: &str, feature: &str, name: String) -> Result<Self> {
        let mut manager = LockManager::new(vec![url]);
        match feature {
            "lock" => Ok(Self::PeerCycle(manager, name)),
            "try" => {
                manager.lock(name.as_bytes(), TTL).await?;
                manager.set_retry(1, Duration::ZERO);
                Ok(Self::PeerFailedTry(manager, name))
            }
            _ => bail!("unknown feature {feature}"),
        }
    }

    async fn run(&mut self) -> Result<()> {
        match self {
            Self::Cycle(lock) => lock.acquire().await?.release().await?,
            Self::FailedTry(lock) => match lock.try_acquire().await {
                Err(error) if error.kind() == ErrorKind::Timeout => {}
                Err(error) => return Err(error.into()),
                Ok(_) => bail!("the lock was free"),
            },
            Self::All(client, names) => {
                client.lock_all(&*names)?.acquire().await?.release().await?;
            }
            Self::Tick(client, name, tick) => {
                *tick += 1;
                let options = LockOptions::new().min_hold(TTL);
                let lock = client.lock_with(&format!("{name}-{tick}"), options)?;
                lock.try_acquire().await?.release().await?;
            }
            Self::Fence(client, names, db) => {
                let lock = client.lock_all(&*names)?;
                lock.transaction(db.clone(), async |_, _| anyhow::Ok(())).await?;
            }
            Self::Detach(client, lock) => {
                let detached = lock.acquire().await?.detach().await?;
                client.resume(&detached).await?.release().await?;
            }
            Self::Inspect(client, name) => drop(client.inspect(name).await?),
            Self::List(client, size) => {
                ensure!(client.list().await?.len() >= *size, "names are missing");
            }
            Self::PeerCycle(manager, name) => {
                let lock = manager.lock(name.as_bytes(), TTL).await?;
                manager.unlock(&lock).await;
            }
            Self::PeerFailedTry(manager, name) => {
                let outcome = manager.lock(name.as_bytes(), TTL).await;
                let is_busy = matches!(outcome, Err(LockError::Unavailable));
                ensure!(is_busy, "the lock wasn't busy");
            }
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let [_, url, library, database]: [String; 4] = Vec::from_iter(std::env::args())
        .try_into()
        .map_err(|_| anyhow!("usage: bench-driver URL LIBRARY DATABASE"))?;
    let client = match library.as_str() {
        "fencelock" => Some(Client::connect(&url).await?),
        "rslock" => None,
        _ => bail!("unknown library {library}"),
    };
    let mut prepared = None;
    for line in stdin().lines() {
        let line = line?;
        if let Ok((_, feature, name, size)) =
            serde_json::from_str::<(&str, &str, &str, usize)>(&line)
        {
            let mut names = Vec::from_iter((0..size).map(|index| format!("{name}-{index}")));
            prepared = Some(match &client {
                Some(client) => Operation::of_fencelock(client, &database, feature, names).await?,
                None => Operation::of_rslock(&url, feature, names.swap_remove(0)).await?,
            });
            println!("null");
            continue;
        }
        let (_, count): (&str, usize) = serde_json::from_str(&line)?;
        let operation = prepared.as_mut().context("no feature is prepared")?;
        let mut times = Vec::with_capacity(count);
        for _ in 0..count {
            let start = Instant::now();
            operation.run().await?;
            times.push(start.elapsed().as_nanos());
        }
        println!("{times:?}");
    }
    Ok(())
}
