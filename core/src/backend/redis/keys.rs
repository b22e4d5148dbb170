//! Key names. The key of a lock is the prefix and the unchanged name. All other keys are helper
//! keys.
//!
//! A helper key is `prefix~fl1:<kind>:{<tag>}:<name>`. fencelock rejects names that begin with
//! `~fl`, so a helper key is never the key of a lock. The tag puts a helper key in the cluster slot
//! of its lock key, even if the name contains braces.

use crate::error::{Error, Result};
use crate::name::Name;
use crate::protocol::owner::ClientId;
use crate::runtime::fork::ForkSafeLazy;

pub(crate) const SLOT_COUNT: u16 = 16_384;
/// The prefix of all helper keys. The `1` is the version of the storage layout.
const HELPER_KEY_PREFIX: &str = "~fl1:";
/// The prefix that is reserved for helper keys, in every layout version.
const RESERVED_PREFIX: &str = "~fl";

/// The user's key prefix, validated. All keys and channel names begin with it.
#[derive(Clone, Debug)]
pub(crate) struct Prefix(String);

impl Prefix {
    pub(crate) fn new(prefix: &str) -> Result<Self> {
        let braces = prefix.bytes().filter(|b| matches!(b, b'{' | b'}')).count();
        let hash_tag = braces == 2 && slot_hash_input(prefix.as_bytes()).len() < prefix.len();
        if prefix.contains('\0') || (braces > 0 && !hash_tag) {
            return Err(Error::invalid(format!(
                "prefix is {prefix:?}; expected text without NUL that has no braces, or exactly one cluster hash tag such as {{app}}"
            )));
        }
        // Build `SLOT_HASH_TAGS` now. Otherwise, threads that acquire their first lock concurrently
        // would each build their own copy.
        let _ = SLOT_HASH_TAGS.len();
        Ok(Prefix(prefix.to_owned()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn lock(&self, name: &Name) -> String {
        [&self.0, name.as_str()].concat()
    }

    /// Returns the Redis keys that store the lock with this name.
    pub(crate) fn keys(&self, name: &Name) -> Keys<'_> {
        let lock = self.lock(name);
        let slot = slot(lock.as_bytes());
        Keys {
            prefix: &self.0,
            name_offset: self.0.len(),
            tag: hash_tag_for_slot(slot),
            slot,
            lock,
        }
    }

    /// Returns the prefix of all pub/sub channel names. The client id follows it.
    pub(crate) fn channel_prefix(&self) -> String {
        [&self.0, HELPER_KEY_PREFIX, "w:"].concat()
    }

    pub(crate) fn channel(&self, client: ClientId) -> String {
        format!("{}{client}", self.channel_prefix())
    }

    /// Returns the key that stores a quorum server's service state.
    pub(crate) fn quorum_status_key(&self) -> String {
        [&self.0, HELPER_KEY_PREFIX, "m"].concat()
    }

    /// Returns true if the prefix puts all keys in one cluster slot.
    pub(crate) fn has_hash_tag(&self) -> bool {
        self.0.contains('{')
    }

    /// Returns the key with the start of a server's run. A cluster's node has it in its first slot.
    pub(crate) fn run_key(&self, slot: Option<u16>) -> String {
        self.server_key("r", slot)
    }

    /// Returns the key with the deadlines of the locks in a slot; see `script/lua/eviction.lua`.
    pub(crate) fn deadlines_key(&self, slot: u16) -> String {
        self.server_key("d", Some(slot))
    }

    /// Returns a key that is never written. The handshake runs commands on it to test permissions.
    pub(crate) fn permission_test_key(&self, slot: Option<u16>) -> String {
        self.server_key("n", slot)
    }

    /// Returns keys that are never written, and that a proxy spreads over its shards. The number
    /// doesn't come last, because FNV would then give them nearly the same hash.
    pub(crate) fn spare_keys(&self) -> [String; 8] {
        std::array::from_fn(|number| self.server_key(&format!("n:{number}:spare-key"), None))
    }

    /// Returns a key that belongs to no lock. It hashes to `slot`, unless the prefix has a hash tag.
    fn server_key(&self, kind: &str, slot: Option<u16>) -> String {
        match slot.filter(|_| !self.has_hash_tag()) {
            Some(slot) => {
                [&self.0, HELPER_KEY_PREFIX, kind, ":{", &hash_tag_for_slot(slot), "}"].concat()
            }
            None => [&self.0, HELPER_KEY_PREFIX, kind].concat(),
        }
    }

    /// Returns the SCAN pattern for exactly the keys that begin with this prefix.
    pub(crate) fn scan_pattern(&self) -> String {
        let mut pattern = String::with_capacity(self.0.len() + 1);
        for c in self.0.chars() {
            if matches!(c, '*' | '?' | '[' | ']' | '\\') {
                pattern.push('\\');
            }
            pattern.push(c);
        }
        pattern.push('*');
        pattern
    }

    /// Extracts the lock name from a lock key or a queue key. Returns `None` for any other key.
    pub(crate) fn parse_lock_name(&self, key: &[u8]) -> Option<Name> {
        self.parse_name(key, "q:{")
    }

    /// Extracts the lock name from a lock key or a key of shared leases.
    pub(crate) fn parse_held_name(&self, key: &[u8]) -> Option<Name> {
        self.parse_name(key, "l:{")
    }

    fn parse_name(&self, key: &[u8], kind: &str) -> Option<Name> {
        let rest = std::str::from_utf8(key).ok()?.strip_prefix(&self.0)?;
        if !rest.starts_with(RESERVED_PREFIX) {
            return Name::new(rest).ok();
        }
        let (_tag, name) =
            rest.strip_prefix(HELPER_KEY_PREFIX)?.strip_prefix(kind)?.split_once("}:")?;
        Name::new(name).ok()
    }
}

/// The Redis keys that store one lock. They all hash to the same cluster slot.
pub(crate) struct Keys<'a> {
    prefix: &'a str,
    /// The byte offset at which the lock name begins in `lock`.
    name_offset: usize,
    tag: String,
    /// The cluster slot of all these keys.
    pub(crate) slot: u16,
    /// The key of the lock itself.
    pub(crate) lock: String,
}

impl Keys<'_> {
    /// Returns the keys of `script/lua/common.lua`: the lock, its queue, its token record and its leases.
    pub(crate) fn common(self) -> [String; 4] {
        let [queue, record, leases] = [self.queue(), self.record(), self.leases()];
        [self.lock, queue, record, leases]
    }

    pub(crate) fn queue(&self) -> String {
        self.helper_key("q:{")
    }

    /// Returns the key of the sorted set that stores the lock's shared leases.
    pub(crate) fn leases(&self) -> String {
        self.helper_key("l:{")
    }

    /// Returns the key of the token record.
    pub(crate) fn record(&self) -> String {
        self.helper_key("t:{")
    }

    /// Returns the key of the tombstones that forced releases leave.
    pub(crate) fn tombstones(&self) -> String {
        self.helper_key("x:{")
    }

    fn helper_key(&self, kind: &str) -> String {
        [self.prefix, HELPER_KEY_PREFIX, kind, &self.tag, "}:", &self.lock[self.name_offset..]]
            .concat()
    }
}

/// Returns the cluster slot of a key.
pub(crate) fn slot(key: &[u8]) -> u16 {
    crc16(slot_hash_input(key)) % SLOT_COUNT
}

/// Returns the part of a key that decides its slot. This is the text between the first `{` and the
/// next `}`. If that text is missing or empty, it is the whole key.
fn slot_hash_input(key: &[u8]) -> &[u8] {
    let inside = key.iter().position(|&b| b == b'{').map(|open| &key[open + 1..]);
    match inside.and_then(|rest| Some(&rest[..rest.iter().position(|&b| b == b'}')?])) {
        Some(tag) if !tag.is_empty() => tag,
        _ => key,
    }
}

/// Returns a hash tag that maps a key to `slot`.
fn hash_tag_for_slot(slot: u16) -> String {
    String::from_utf8_lossy(base36(SLOT_HASH_TAGS[usize::from(slot)], &mut [0; 7])).into_owned()
}

/// For each slot, the smallest number whose base-36 text hashes to that slot.
///
/// Stored keys contain these tags, so every fencelock version must compute the same table. The text
/// uses the digits `0`–`9` and `a`–`z`. The most significant digit comes first, without leading
/// zeros. Each process builds the table once, from the first 87,573 numbers.
static SLOT_HASH_TAGS: ForkSafeLazy<Box<[u32]>> = ForkSafeLazy::new(|| {
    const NO_TAG_YET: u32 = u32::MAX;
    let mut tags = vec![NO_TAG_YET; usize::from(SLOT_COUNT)].into_boxed_slice();
    let mut missing = tags.len();
    let mut number = 0;
    while missing > 0 {
        let entry = &mut tags[usize::from(slot(base36(number, &mut [0; 7])))];
        if *entry == NO_TAG_YET {
            *entry = number;
            missing -= 1;
        }
        number += 1;
    }
    tags
});

/// Writes `number` to the end of `buffer`, which fits any `u32`, and returns its digits.
fn base36(mut number: u32, buffer: &mut [u8; 7]) -> &[u8] {
    let mut start = buffer.len();
    loop {
        start -= 1;
        buffer[start] = b"0123456789abcdefghijklmnopqrstuvwxyz"[(number % 36) as usize];
        number /= 36;
        if number == 0 {
            return &buffer[start..];
        }
    }
}

/// Returns the CRC16 that Redis Cluster uses (XMODEM: polynomial 0x1021, start 0).
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, &byte| (crc << 8) ^ CRC16[usize::from((crc >> 8) ^ u16::from(byte))])
}

static CRC16: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};
