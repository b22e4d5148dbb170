//! Opens TCP connections. TCP keepalive detects dead ones.

use std::io;
use std::time::Duration;

use futures_util::future::select_ok;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};

use crate::runtime::system;

/// The idle time before the kernel sends TCP keepalive probes. They detect a dead connection within
/// about ten seconds, without any Redis command.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_RETRIES: u32 = 3;
/// The maximum time that sent bytes may stay unacknowledged.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to all of the host's addresses in parallel, and keeps the first connection that
/// succeeds. A dead address therefore can't use up the connect timeout.
pub(super) async fn open(host: &str, port: u16) -> io::Result<TcpStream> {
    let attempts: Vec<_> =
        lookup_host((host, port)).await?.map(|a| Box::pin(TcpStream::connect(a))).collect();
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no address"));
    }
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE_TIME)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    // Emulators and old systems reject some of these options. Request timeouts still work there.
    let options = [
        socket.set_tcp_keepalive(&keepalive),
        system::set_tcp_user_timeout(&socket, TCP_USER_TIMEOUT),
    ];
    for error in options.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "cannot set a socket option that detects dead connections");
    }
    Ok(stream)
}
