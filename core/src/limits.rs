//! The limits of all inputs, and of an error's message. `docs/api.md` has them as a table.

use crate::error::{Error, Result};

pub(crate) const MAX_NAME_BYTES: usize = 1024;
/// The most names of one lock. Repeats count too, so that every endless iterator ends here.
pub const MAX_NAMES: usize = 100_000;
/// The limit of `metadata` and `group`.
pub(crate) const MAX_LABEL_BYTES: usize = 256;
/// A detached lease has a name and a group, each with up to three characters for a byte.
pub(crate) const MAX_DETACHED_BYTES: usize = 8 << 10;
pub(crate) const MAX_URL_BYTES: usize = 64 << 10;
pub(crate) const MAX_HOSTS: usize = 1000;
pub(crate) const MAX_HOST_BYTES: usize = 1024;
pub(crate) const MAX_URL_OPTIONS: usize = 100;
/// The limit of a prefix, a collection, a root, and the path of a file.
pub(crate) const MAX_PATH_BYTES: usize = 4 << 10;
/// The limit of a user name or a password. A cloud's login token takes several KiB.
pub(crate) const MAX_CREDENTIAL_BYTES: usize = 32 << 10;
/// The limit of a file with a password or certificates. A system's CAs take about 200 KiB.
pub(crate) const MAX_FILE_BYTES: usize = 4 << 20;
/// The limit of a lock's file in `file:`, where a holder takes about 150 bytes.
pub(crate) const MAX_LOCK_FILE_BYTES: usize = 64 << 20;
/// This counts bytes, so that it also holds for each language's idea of a character.
const MAX_MESSAGE_BYTES: usize = 3000;
/// The part that stays at each end of a longer message. The rest is room for a binding's additions.
const KEPT_BYTES: usize = 1400;

/// Rejects an input of `size` bytes above its limit. The error quotes nothing, which may be a secret.
pub(crate) fn check_size(what: &str, size: usize, limit: usize) -> Result<()> {
    if size > limit {
        return Err(Error::invalid(format!("{what} is too long; expected up to {limit} bytes")));
    }
    Ok(())
}

/// Rejects a `count` of things above its limit.
pub(crate) fn check_count(what: &str, count: usize, limit: usize) -> Result<()> {
    if count > limit {
        return Err(Error::invalid(format!("too many {what}; expected up to {limit}")));
    }
    Ok(())
}

/// Cuts the middle out of a long message, because its start names the lock, and its end the fix.
/// Hide passwords first, or the cut could leave a part of one that is no longer recognised.
pub fn shorten_message(mut message: String) -> String {
    if message.len() > MAX_MESSAGE_BYTES {
        let start = message.floor_char_boundary(KEPT_BYTES);
        let end = message.ceil_char_boundary(message.len() - KEPT_BYTES);
        message = format!("{}…{}", &message[..start], &message[end..]);
    }
    message
}
