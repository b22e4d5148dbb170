//! Sockets on systems without file descriptors. A task drives each connection, so the types of
//! direct reads are only placeholders.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use redis::ConnectionAddr;

use super::socket::SocketState;
use crate::runtime::host::Stream;
use crate::runtime::resolver::Resolver;

pub(crate) enum SharedSocket {}

pub(super) enum DirectDriver {}

impl DirectDriver {
    pub(super) fn new(socket: Arc<SharedSocket>, _: impl Future) -> Arc<Self> {
        match *socket {}
    }

    pub(super) async fn run<F: Future>(&self, _: Pin<&mut F>) -> F::Output {
        match *self {}
    }

    pub(super) async fn read_until_closed(_: Weak<Self>) {}

    pub(super) fn drive(&self, _: bool) -> bool {
        match *self {}
    }
}

/// Opens a TCP socket. In WebAssembly, only the host can do that.
#[cfg_attr(not(windows), allow(unused_variables))]
pub(super) async fn open(
    address: &ConnectionAddr,
    resolver: &Resolver,
    state: &Arc<SocketState>,
) -> io::Result<(Box<dyn Stream>, Option<Arc<SharedSocket>>)> {
    match address {
        #[cfg(windows)]
        ConnectionAddr::Tcp(name, port) => {
            Ok((Box::new(super::tcp::open(name, *port, resolver, state).await?), None))
        }
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}
