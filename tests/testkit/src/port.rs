//! Ports that no other test gets, even while their servers are dead.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

/// A node of a Redis Cluster also listens on its port plus 10,000. That second port must be outside
/// this range, and below the ports that the system gives to outgoing connections.
const PORT_RANGE: Range<u16> = 12_000..22_000;

/// A port on loopback. It is reserved until this value is dropped.
pub struct Port {
    number: u16,
    /// The UDP port with the same number.
    ///
    /// The servers use only TCP, so this socket can serve as the reservation. The system closes
    /// it even if this process crashes.
    _reservation: UdpSocket,
}

impl Port {
    /// Reserves a free port.
    pub fn reserve() -> Self {
        static TRIED: AtomicU16 = AtomicU16::new(0);
        // Test programs that run at the same time begin at different ports.
        let start = std::process::id().wrapping_mul(97);
        for _ in PORT_RANGE {
            let tried = u32::from(TRIED.fetch_add(1, Ordering::Relaxed));
            let offset = start.wrapping_add(tried) % PORT_RANGE.len() as u32;
            let number = PORT_RANGE.start + offset as u16;
            if let Ok(reservation) = UdpSocket::bind(("127.0.0.1", number))
                && TcpListener::bind(("127.0.0.1", number)).is_ok()
            {
                return Port { number, _reservation: reservation };
            }
        }
        panic!("no port is free in {PORT_RANGE:?}");
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Returns `HOST:PORT`.
    pub fn host(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }
}
