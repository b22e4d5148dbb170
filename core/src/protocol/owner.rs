//! Owner ids and client ids. They are random, and never derived from a thread, process or host.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// A random 128-bit id that identifies a waiter, and later its lease. A waiter gets a new id each
/// time it joins the queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct OwnerId(u128);

impl OwnerId {
    pub(crate) const fn from_bits(random_bits: u128) -> Self {
        OwnerId(random_bits)
    }

    /// Returns a pseudo-random duration between zero and `max`, which is constant for each owner
    /// id.
    ///
    /// It reuses the random bits of the id, which saves a system call.
    pub(crate) fn jitter(self, max: Duration) -> Duration {
        max.mul_f64(self.fraction())
    }

    /// Returns a number from 0 to 1 that is always the same for this id.
    pub(crate) fn fraction(self) -> f64 {
        f64::from(self.0 as u32) / f64::from(u32::MAX)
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ClientId(u64);

impl ClientId {
    pub(crate) fn from_bits(random_bits: u64) -> Self {
        ClientId(random_bits)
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

/// Returns the value of a W3C `traceparent` header, or `None` for text in any other format.
pub(crate) fn parse_trace(text: &str) -> Option<Arc<str>> {
    let is_trace = text.len() == 55 && text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-');
    is_trace.then(|| text.into())
}

/// The description of a waiter that `inspect` shows.
///
/// Backends store it as one string. If there is a trace, `text` is followed by a newline, a reserved
/// field that is empty (`-`), a space and the trace. `text` itself can't contain a newline.
#[derive(Clone, Debug)]
pub(crate) struct OwnerMetadata {
    pub(crate) text: Arc<str>,
    /// The value of a `traceparent` header.
    pub(crate) trace: Option<Arc<str>>,
}

impl fmt::Display for OwnerMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.trace.as_ref().map_or(Ok(()), |trace| write!(f, "\n- {trace}"))
    }
}

impl From<&str> for OwnerMetadata {
    fn from(text: &str) -> Self {
        OwnerMetadata { text: text.into(), trace: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g6_owner_ids_round_trip_through_32_hex_digits() {
        let id = OwnerId::random();
        assert_eq!(id.to_string().len(), 32);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_ne!(id, OwnerId::random());
        let jitters: Vec<_> =
            (0..100).map(|_| OwnerId::random().jitter(Duration::from_secs(1))).collect();
        assert!(jitters.iter().all(|jitter| *jitter <= Duration::from_secs(1)));
        assert!(jitters.iter().max() > jitters.iter().min());
        for bad in ["", "1", &"g".repeat(32), &"1".repeat(33)] {
            assert_eq!(bad.parse::<OwnerId>(), Err(()), "{bad}");
        }
    }

    #[test]
    fn the_low_bits_of_an_owner_id_give_its_fraction() {
        assert_eq!(OwnerId::from_bits(0x3333_3333).fraction(), 0.2);
    }

    #[test]
    fn a_log_shows_an_owner_id_as_the_backend_stores_it() {
        let id = OwnerId::from_bits(0xab);
        assert_eq!(format!("{id:?}"), id.to_string());
    }

    #[test]
    fn client_ids_round_trip_through_16_hex_digits() {
        let id = ClientId::from_bits(0xab);
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["ab", "+000000000000001"] {
            assert_eq!(bad.parse::<ClientId>(), Err(()), "{bad}");
        }
    }

    #[test]
    fn the_stored_form_of_metadata_is_stable() {
        for (trace, stored) in [(None, "job"), (Some("trace".into()), "job\n- trace")] {
            assert_eq!(OwnerMetadata { trace, .."job".into() }.to_string(), stored);
        }
    }

    #[test]
    fn only_a_traceparent_is_a_trace() {
        let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert_eq!(parse_trace(trace).as_deref(), Some(trace));
        for bad in ["", &trace[1..], &trace.replace('-', " ")] {
            assert_eq!(parse_trace(bad), None, "{bad}");
        }
    }
}
