//! Owner ids and client ids. They are random, and never derived from a thread, process or host.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The id of a waiter and its lease: 128 random bits, new for each place in the queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct OwnerId(u128);

impl OwnerId {
    pub(crate) fn random() -> Self {
        OwnerId(u128::from_ne_bytes(random_bytes()))
    }

    /// Returns a random id that begins with this time in microseconds.
    pub(crate) fn with_ticket(ticket: u64) -> Self {
        let random = u128::from_ne_bytes(random_bytes());
        OwnerId(u128::from(ticket) << Self::TICKET_AT | random >> (128 - Self::TICKET_AT))
    }

    /// Returns the time at the beginning of the id.
    pub(crate) fn ticket(self) -> u64 {
        (self.0 >> Self::TICKET_AT) as u64
    }

    /// The number of bits after the 13 hexadecimal digits of the ticket.
    const TICKET_AT: u32 = 19 * 4;

    /// Returns a part of the span that differs between owner ids.
    ///
    /// This is jitter without another request to the system for random bytes.
    pub(crate) fn jitter(self, span: Duration) -> Duration {
        span.mul_f64(f64::from(self.0 as u32) / f64::from(u32::MAX))
    }
}

impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for OwnerId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(());
        }
        u128::from_str_radix(text, 16).map(OwnerId).map_err(|_| ())
    }
}

/// The id of a client: 64 random bits. Backends use it to wake the right client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClientId(u64);

impl ClientId {
    pub(crate) fn random() -> Self {
        ClientId(u64::from_ne_bytes(random_bytes()))
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClientId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        if text.len() != 16 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(());
        }
        u64::from_str_radix(text, 16).map(ClientId).map_err(|_| ())
    }
}

fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // Without entropy, two owners could get the same id, and no lock would be safe.
    getrandom::fill(&mut bytes).expect("the operating system gives random bytes");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g6_owner_ids_are_32_hex_digits_and_come_back_from_them() {
        let id = OwnerId::random();
        assert_eq!(id.to_string().len(), 32);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_ne!(id, OwnerId::random());
        let shares: Vec<_> =
            (0..100).map(|_| OwnerId::random().jitter(Duration::from_secs(1))).collect();
        assert!(shares.iter().all(|share| *share <= Duration::from_secs(1)));
        assert!(shares.iter().max() > shares.iter().min());
        for bad in ["", "1", &"g".repeat(32), &"1".repeat(33)] {
            assert_eq!(bad.parse::<OwnerId>(), Err(()), "{bad}");
        }
    }
}
