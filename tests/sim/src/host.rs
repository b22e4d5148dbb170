//! Connects fencelock to the simulator's clock, tasks, randomness and network.

use std::future::{pending, ready};
use std::io;
use std::time::Duration;

use fencelock::host::{Host, Stream};
use futures_util::future::BoxFuture;

use crate::executor::{self, Process, pick, random, up_to};
use crate::network;
use crate::sentinels::{REFUSING, SENTINELS, SERVICE, SILENT};

/// The wall clock at the start of each history: 1 January 2027.
pub(crate) const EPOCH: Duration = Duration::from_secs(1_798_761_600);
/// The longest time by which a timer is late. tokio's timers have the same resolution.
pub(crate) const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

pub(crate) struct Simulator;

impl Host for Simulator {
    fn now(&self) -> Duration {
        Process::current().read_clock()
    }

    fn unix_time(&self) -> Duration {
        EPOCH + self.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let lateness = Duration::from_micros(1) + up_to(TIMER_RESOLUTION);
        Box::pin(executor::sleep(Process::current().to_true_duration(duration) + lateness))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        Process::current().spawn_boxed(task);
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        random(|random| random.fill(bytes));
    }

    /// Connects to a server. Its name is a letter and its index, unless `sentinels.rs` defines it.
    fn connect(
        &self,
        host: &str,
        _: u16,
        _: bool,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let server = match host {
            SERVICE => pick(&Vec::from_iter(SENTINELS)),
            _ if host.starts_with(SILENT) => return Box::pin(pending()),
            _ if host.starts_with(REFUSING) => {
                return Box::pin(ready(Err(io::ErrorKind::ConnectionRefused.into())));
            }
            _ => host[1..].parse().expect("the URL names simulated servers"),
        };
        Box::pin(async move { Ok(Box::new(network::connect(server).await?) as Box<dyn Stream>) })
    }
}
