//! Opens TCP connections. TCP keepalive detects dead ones.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::socket::SocketState;
use crate::protocol::link::Event;
use crate::runtime::resolver::Resolver;
use crate::runtime::system;
use crate::runtime::task::spawn;

/// The idle time before the kernel sends TCP keepalive probes. They detect a dead connection within
/// about ten seconds, without any Redis command.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_RETRIES: u32 = 3;
/// The maximum time that sent bytes may stay unacknowledged.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to all of the host's addresses in parallel, and keeps the first connection that
/// succeeds. A dead address therefore can't use up the connect timeout.
///
/// During a slow lookup, these are the previous addresses. If the lookup then returns others, the
/// connection counts as broken, so that the next request goes to the new server.
pub(super) async fn open(
    host: &str,
    port: u16,
    resolver: &Resolver,
    state: &Arc<SocketState>,
) -> io::Result<TcpStream> {
    let addresses = resolver.resolve(host, port).await?;
    let attempts = addresses.list.iter().map(|address| Box::pin(TcpStream::connect(*address)));
    let stream = tokio::select! {
        biased;
        true = addresses.are_outdated() => return Err(io::Error::other("its address has changed")),
        opened = select_ok(attempts) => opened?.0,
    };
    let state = state.clone();
    spawn(async move {
        if addresses.are_outdated().await {
            state.report(Event::Broke);
        }
    });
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
