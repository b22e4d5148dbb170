//! A link with a round trip of about 1 ms, as between two zones of a data centre.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fencelock_chaos::samples::Samples;
use fencelock_testkit::proxy::Proxy;

/// The delay in each direction. The proxy itself takes the rest of the millisecond.
const DELAY: Duration = Duration::from_micros(350);

/// A slow link to one server on loopback.
pub(crate) struct Link {
    /// The server's URL through this link.
    pub(crate) url: String,
    proxy: Proxy,
}

impl Link {
    /// Starts a link to the server in `url`, which must have only one.
    pub(crate) fn to(url: &str) -> Result<Self> {
        let (before, after) = url.split_once("127.0.0.1:").context("not a URL on loopback")?;
        let (port, rest) = after.split_at(after.find('/').unwrap_or(after.len()));
        let proxy = Proxy::to(port.parse()?);
        proxy.delay(DELAY);
        Ok(Link { url: format!("{before}{}{rest}", proxy.host()), proxy })
    }

    /// Returns the median milliseconds of a `PING`, if the server is Redis.
    pub(crate) fn round_trip(&self) -> Result<f64> {
        let mut socket = TcpStream::connect(self.proxy.host())?;
        socket.set_nodelay(true)?;
        let mut times = Samples::default();
        for _ in 0..500 {
            let start = Instant::now();
            socket.write_all(b"PING\r\n")?;
            socket.read_exact(&mut [0; b"+PONG\r\n".len()])?;
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
        Ok(times.median())
    }
}
