//! Many processes acquire a new name at the same moment. The collection doesn't exist yet
//! either. One process inserts the document, and the others must not fail because of that.

use anyhow::Result;
use fencelock_chaos::agent::Agent;
use fencelock_chaos::clock::{ms, now};
use fencelock_chaos::records::LeaseRecord;
use fencelock_testkit::mongodb::MongoReplicaSet;
use tokio::task::block_in_place;

use crate::outcome::Outcome;
use crate::roles::{Event, Instruction};
use crate::workers::check_records;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 50)]
    processes: usize,
    /// Number of names that are acquired in this way, one after the other
    #[arg(long, default_value_t = 4)]
    names: u32,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let set = block_in_place(MongoReplicaSet::start);
    let mut outcome = Outcome::default();
    let mut agents = Vec::new();
    for _ in 0..options.processes {
        agents.push(Agent::start(&["scheduled", &set.url(), "10000", "3"])?);
    }
    for agent in &mut agents {
        agent.wait_until_ready().await?;
    }
    let mut spread = 0.0_f64;
    for round in 0..options.names {
        let instruction = |at| Instruction::AcquireAt { name: format!("first-{round}"), at };
        let at = now() + 500_000_000;
        for agent in &mut agents {
            agent.send(&instruction(at)).await?;
        }
        let mut records: Vec<LeaseRecord> = Vec::new();
        for agent in &mut agents {
            match agent.receive(ms(90_000)).await {
                Ok(Event::Released { record, release_code }) => {
                    outcome.check(release_code == "OK", || {
                        format!("a release returned {release_code}")
                    });
                    records.push(record);
                }
                Ok(other) => outcome.check(false, || format!("an acquire: {other:?}")),
                Err(error) => outcome.check(false, || format!("no reply: {error:#}")),
            }
        }
        let requested = || records.iter().map(|record| record.requested);
        let (first, last) = (requested().min().unwrap_or(0), requested().max().unwrap_or(0));
        spread = spread.max((last - first) as f64 / 1e6);
        let count = records.len();
        check_records(&mut records, &mut outcome);
        outcome.check(count == options.processes, || format!("{count} leases"));
        outcome.check(records.len() == count, || {
            "a lease ended before its holder could use it".into()
        });
    }
    outcome.report("processes x names", format!("{} x {}", options.processes, options.names));
    outcome
        .report("longest time between the first and the last request", format!("{spread:.0} ms"));
    Ok(outcome)
}
