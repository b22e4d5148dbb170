//! Runs one [crowd](crate::sections::crowd) of tokio tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock::{Client, ErrorKind, LockOptions};
use fencelock_chaos::agent::Parent;
use fencelock_chaos::samples::Samples;
use tokio::task::JoinSet;
use tokio::time::sleep;

const WARM_UP: Duration = Duration::from_secs(2);
const MEASURED: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_secs(1);
const MAX_RECOVERY: Duration = Duration::from_secs(5);

pub(crate) async fn run(
    url: &str,
    client_count: usize,
    callers: usize,
    timeout: u64,
) -> Result<()> {
    let mut clients = Vec::new();
    for _ in 0..client_count {
        clients.push(Client::connect(url).await?);
    }
    let name = format!("bench/{}", fastrand::u64(..));
    let options = LockOptions::new().timeout((timeout > 0).then(|| Duration::from_secs(timeout)));
    let (grants, errors) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let mut tasks = JoinSet::new();
    for client in clients.iter().cycle().take(callers) {
        let lock = client.lock_with(&name, options.clone())?;
        let (grants, errors) = (grants.clone(), errors.clone());
        tasks.spawn(async move {
            sleep(PAUSE.mul_f64(fastrand::f64())).await;
            loop {
                let Err(error) = async { lock.acquire().await?.release().await }.await else {
                    grants.fetch_add(1, Relaxed);
                    continue;
                };
                errors.fetch_add((error.kind() != ErrorKind::Timeout).into(), Relaxed);
                sleep(PAUSE).await;
            }
        });
    }
    sleep(WARM_UP).await;
    let (began, grants_before, mut waits) =
        (Instant::now(), grants.load(Relaxed), Samples::default());
    while began.elapsed() < MEASURED {
        waits.push(seconds_to_use(&clients[0], &format!("{name}/{}", waits.len())).await?);
        sleep(Duration::from_millis(50)).await;
    }
    let rate = (grants.load(Relaxed) - grants_before) as f64 / began.elapsed().as_secs_f64();
    tasks.shutdown().await;
    let recovery = seconds_to_use(&clients[0], &name).await?;
    Parent::send(&(rate, waits.median(), recovery, errors.load(Relaxed)))
}

/// Returns the seconds that an acquire takes.
async fn seconds_to_use(client: &Client, name: &str) -> Result<f64> {
    let lock = client.lock_with(name, LockOptions::new().timeout(MAX_RECOVERY))?;
    let began = Instant::now();
    let Ok(lease) = lock.acquire().await else { return Ok(MAX_RECOVERY.as_secs_f64()) };
    let seconds = began.elapsed().as_secs_f64();
    lease.release().await?;
    Ok(seconds)
}
