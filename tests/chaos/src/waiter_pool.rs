//! Child processes whose tasks contend for one lock, and report their leases.

use std::time::Duration;

use anyhow::Result;
use fencelock::{Client, Lock, LockOptions};
use serde::{Deserialize, Serialize};

use crate::agent::{Agent, Parent};
use crate::clock::{ms, now};
use crate::records::LeaseRecord;

/// Starts this many tasks in a child. Each task takes one lease, and more until the time is up.
#[derive(Serialize, Deserialize)]
struct StartTasks {
    tasks: u32,
    duration: Duration,
}

/// The child processes, as their parent sees them.
pub struct WaiterPool {
    agents: Vec<Agent>,
    tasks_per_process: u32,
}

impl WaiterPool {
    /// Starts the processes. The program must call [`run_agent`] for the arguments
    /// `agent waiter-pool URL NAME`.
    pub async fn start(
        url: &str,
        name: &str,
        processes: u32,
        tasks_per_process: u32,
    ) -> Result<Self> {
        let mut agents = Vec::new();
        for _ in 0..processes {
            let mut agent = Agent::start(&["waiter-pool", url, name])?;
            agent.wait_until_ready().await?;
            agents.push(agent);
        }
        Ok(WaiterPool { agents, tasks_per_process })
    }

    /// Starts the tasks of one process. With a duration of zero, each task takes one lease.
    pub async fn start_tasks(&mut self, process: usize, duration: Duration) -> Result<()> {
        self.agents[process].send(&StartTasks { tasks: self.tasks_per_process, duration }).await
    }

    /// Waits until the tasks of all processes have finished, and returns their leases.
    pub async fn join(&mut self) -> Result<Vec<LeaseRecord>> {
        let mut records = Vec::new();
        for agent in &mut self.agents {
            records.extend(agent.receive::<Vec<LeaseRecord>>(ms(60_000)).await?);
        }
        Ok(records)
    }

    /// Lets all tasks acquire and release the lock for a while, and returns their leases.
    pub async fn contend_for(&mut self, duration: Duration) -> Result<Vec<LeaseRecord>> {
        for process in 0..self.agents.len() {
            self.start_tasks(process, duration).await?;
        }
        self.join().await
    }
}

/// Runs one child process, with the default ttl. Its lock is fair, so that each handover goes
/// through the server.
pub async fn run_agent(url: &str, name: &str) -> Result<()> {
    let mut parent = Parent::connect()?;
    let lock = Client::connect(url).await?.lock_with(name, LockOptions::new().fair(true))?;
    Parent::report_ready()?;
    while let Some(StartTasks { tasks, duration }) = parent.receive().await? {
        let end = now() + duration.as_nanos() as u64;
        let tasks: Vec<_> = (0..tasks).map(|_| tokio::spawn(contend(lock.clone(), end))).collect();
        let mut records = Vec::new();
        for task in tasks {
            records.extend(task.await??);
        }
        Parent::send(&records)?;
    }
    Ok(())
}

async fn contend(lock: Lock, end: u64) -> Result<Vec<LeaseRecord>> {
    let mut records = Vec::new();
    loop {
        let requested = now();
        let lease = lock.acquire().await?;
        let acquired = now();
        let ended = now();
        lease.release().await?;
        records.push(LeaseRecord::new(&lease, requested, acquired, ended));
        if now() >= end {
            return Ok(records);
        }
    }
}
