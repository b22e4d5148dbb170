//! Direct reads: callers read their own replies from the socket, which saves a thread switch.

mod direct;
mod readers;
mod shared_socket;

use std::io;
use std::sync::Arc;

use redis::ConnectionAddr;
use tokio::net::UnixStream;

pub(super) use self::direct::DirectDriver;
pub(super) use self::shared_socket::SharedSocket;
use self::shared_socket::SocketIo;
use super::socket::SocketState;
use super::tcp;
use crate::runtime::host::Stream;
use crate::runtime::resolver::Resolver;

/// Opens a socket. Returns its stream, and the descriptor for a [`DirectDriver`].
pub(super) async fn open(
    address: &ConnectionAddr,
    resolver: &Resolver,
    state: &Arc<SocketState>,
) -> io::Result<(Box<dyn Stream>, Option<Arc<SharedSocket>>)> {
    let socket = match address {
        ConnectionAddr::Tcp(name, port) => {
            SharedSocket::tcp(tcp::open(name, *port, resolver, state).await?.into_std()?)
        }
        ConnectionAddr::Unix(path) => {
            SharedSocket::unix(UnixStream::connect(path).await?.into_std()?)
        }
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    Ok((Box::new(SocketIo::new(socket.clone())?), Some(socket)))
}
