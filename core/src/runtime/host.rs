//! Runs fencelock on a [`Host`], which takes the place of the operating system and of tokio.
//!
//! The simulator is a host, and so is each WebAssembly runtime. Elsewhere, no host can be
//! installed without the cargo feature `host`, and the compiler removes every check for one.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use super::system::DEFAULT_HOST;

/// The source of time, timers, tasks, randomness and Redis connections for one thread.
///
/// fencelock starts no thread under a host, so the blocking API doesn't work there. Only the
/// backends `redis` and `memory` use the host.
pub trait Host {
    /// Reads a monotonic clock that keeps running while the process is paused.
    fn now(&self) -> Duration;

    /// Reads the wall clock, as the time since 1970.
    fn unix_time(&self) -> Duration;

    /// Returns a future that completes when [`now`](Host::now) has advanced by `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs `task` in the background. The first poll must come after this call has returned.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Fills `bytes` with random data, from which owner ids are generated.
    fn fill_random(&self, bytes: &mut [u8]);

    /// Opens a TCP connection.
    ///
    /// `tls` is only true in WebAssembly. The stream's first flush then waits for the handshake,
    /// and fails with `InvalidData` if the certificate is rejected.
    fn connect(
        &self,
        host: &str,
        port: u16,
        tls: bool,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;
}

/// A connection of a [`Host`]. Dropping it closes it.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

pub(crate) type HostRef = &'static (dyn Host + Sync);

thread_local! {
    static HOST: Cell<Option<HostRef>> = const { Cell::new(None) };
}

/// Makes fencelock use `host` on this thread. Its clients must then stay on this thread.
#[cfg(feature = "host")]
pub fn install(host: &'static (dyn Host + Sync)) {
    HOST.set(Some(host));
}

/// Returns true if this thread runs in the simulator, whose histories must only depend on their seeds.
pub(crate) fn is_simulated() -> bool {
    current().is_some() && !cfg!(target_family = "wasm")
}

/// Returns the host of this thread, if it has one.
#[inline(always)]
pub(crate) fn current() -> Option<HostRef> {
    if cfg!(feature = "host") { HOST.get().or(DEFAULT_HOST) } else { DEFAULT_HOST }
}
