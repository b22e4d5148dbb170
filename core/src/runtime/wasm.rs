//! WebAssembly, which has no threads. fencelock always runs on a [`Host`] here. Unless a binding
//! installs another, that is the tokio runtime of the caller.

use std::io;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::BoxFuture;

use super::fork::ForkSafeLazy;
use super::host::{Host, HostRef, Stream};
pub(crate) use super::polling_alarm::Alarm;
pub use super::portable::EventLoop;
pub(super) use super::portable::block_on;

pub(crate) const DEFAULT_HOST: Option<HostRef> = Some(&TokioHost);

/// Runs fencelock on the current tokio runtime, with the clocks and sockets of WASI.
struct TokioHost;

impl Host for TokioHost {
    fn now(&self) -> Duration {
        Duration::from_nanos(nanos_since_boot())
    }

    fn unix_time(&self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        // A lease that outlives its runtime can't be released. It ends with its ttl.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(task);
        }
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("WASI gives random bytes");
    }

    fn connect(
        &self,
        host: &str,
        port: u16,
        tls: bool,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let host = host.to_owned();
        Box::pin(async move {
            if tls {
                let text = "WASI has no TLS; use redis:// in a private network, or a TLS proxy";
                return Err(io::Error::new(io::ErrorKind::Unsupported, text));
            }
            // tokio would look up the name on another thread.
            let addresses: Vec<_> =
                std::net::ToSocketAddrs::to_socket_addrs(&(host, port))?.collect();
            Ok(Box::new(tokio::net::TcpStream::connect(&*addresses).await?) as _)
        })
    }
}

/// Reads the monotonic clock of WASI, which may stand still while the machine is suspended.
pub(crate) fn nanos_since_boot() -> u64 {
    static ORIGIN: ForkSafeLazy<Instant> = ForkSafeLazy::new(Instant::now);
    (Duration::from_secs(1) + ORIGIN.elapsed()).as_nanos() as u64
}

/// Returns 1, because WebAssembly has no processes.
pub(crate) fn process_id() -> u32 {
    1
}

pub(crate) fn host_name() -> String {
    "wasm".to_owned()
}
