//! Creates random ids from the entropy of the operating system.

use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::host;

impl OwnerId {
    pub(crate) fn random() -> Self {
        OwnerId::from_bits(u128::from_ne_bytes(random_bytes()))
    }
}

impl ClientId {
    pub(crate) fn random() -> Self {
        ClientId::from_bits(u64::from_ne_bytes(random_bytes()))
    }
}

pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    match host::current() {
        Some(host) => host.fill_random(&mut bytes),
        // Without entropy, two owners could get the same id, and no lock would be safe.
        None => getrandom::fill(&mut bytes).expect("the operating system gives random bytes"),
    }
    bytes
}
