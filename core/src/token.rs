//! The fencing token.

use std::fmt;
use std::num::NonZeroU64;

/// The fencing token of a lease, which is greater than every earlier token of that name, with the
/// rare exceptions of guarantee G3.
///
/// Pass it along with each write to the data that the lock protects. Your database should reject a
/// token that is lower than the highest one it has seen, and must do that check atomically with the
/// write.
///
/// Your data is then safe even if a holder pauses between checking its lease and writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(NonZeroU64);

impl Token {
    /// Tokens follow a clock in microseconds, which reaches this number in the year 2255. A stored
    /// token this large is damaged, and Lua could no longer add 1 to it.
    pub(crate) const LIMIT: u64 = 1 << 53;

    /// The number of tokens that an exclusive grant reserves for its turn, starting with its own.
    /// The backend's next token is at least this much higher. `layout.lua` repeats the number.
    pub(crate) const BLOCK: u64 = 16;

    /// Returns the token as a number.
    pub const fn get(self) -> u64 {
        self.0.get()
    }

    pub(crate) const fn new(value: u64) -> Option<Self> {
        match NonZeroU64::new(value) {
            Some(value) => Some(Token(value)),
            None => None,
        }
    }

    /// Returns true if a turn that begins with this token can give a caller the `other` one.
    pub(crate) fn has_in_block(self, other: Token) -> bool {
        other.get().checked_sub(self.get()).is_some_and(|handovers| handovers < Token::BLOCK)
    }

    /// Creates a token from `value`. Zero isn't a valid token, so it becomes 1.
    pub(crate) fn new_clamped(value: u64) -> Self {
        Token(NonZeroU64::new(value).unwrap_or(NonZeroU64::MIN))
    }
}

impl From<Token> for u64 {
    fn from(token: Token) -> u64 {
        token.get()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
