//! The rules of a turn: several callers of one client use one grant, one after another.
//!
//! The backend sees a single lease. A release offers the grant to the next local waiter, which then
//! claims it. The idea is from Dice, Marathe and Shavit, "Lock Cohorting", 2012.
//!
//! - **Exclusion.** Only the holder can free the grant, and only one waiter has the offer.
//! - **Tokens.** Each caller takes the next token of the grant's [block](Token::BLOCK).
//! - **The ttl.** A successor keeps the grant's deadline. A turn ends within the first tenth of
//!   the grant, so before its first renewal.
//! - **No starvation.** A turn also ends with its last token, or after [`MAX_TIME`]. Its holder
//!   then releases on the backend. An offer that is still unclaimed returns there at once.
//! - **Losses.** The backend still confirms each release; see `leases/confirmations.rs`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::protocol::instant::Instant;
use crate::protocol::local_queue::CallNumber;
use crate::protocol::waiter::Grant;
use crate::token::Token;

/// The longest time from the arrival of a grant to its last handover.
const MAX_TIME: Duration = Duration::from_millis(100);

/// The options that the backend stores with a grant. They are equal for all callers of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TurnKey {
    ttl: Duration,
    metadata_hash: u64,
}

impl TurnKey {
    pub(crate) fn new(ttl: Duration, metadata: Option<&str>) -> Self {
        let metadata_hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(metadata);
        TurnKey { ttl, metadata_hash }
    }
}

/// The use of one grant.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(super) key: TurnKey,
    state: State,
    first_token: Token,
    handovers: u64,
    end: Instant,
    has_alarm: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    HeldBy(CallNumber),
    Free,
    OfferedTo(CallNumber),
    Ended,
}

impl Turn {
    pub(crate) fn new(key: TurnKey, holder: CallNumber, grant: Grant, now: Instant) -> Self {
        let first_tenth = grant.sent.plus(grant.sent.until(grant.deadline) / 10);
        Turn {
            key,
            state: State::HeldBy(holder),
            first_token: grant.token,
            handovers: 0,
            end: now.plus(MAX_TIME).min(first_tenth),
            has_alarm: false,
        }
    }

    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.state != State::Ended && now < self.end
    }

    pub(super) fn is_free(&self) -> bool {
        self.state == State::Free
    }

    pub(super) fn is_offered(&self) -> bool {
        matches!(self.state, State::OfferedTo(_))
    }

    /// Frees the grant for a successor. Returns false if `holder` must release on the backend.
    pub(super) fn free(&mut self, holder: CallNumber, now: Instant) -> bool {
        let has_token = self.handovers + 1 < Token::BLOCK;
        let may_pass = self.state == State::HeldBy(holder) && has_token && self.is_open(now);
        if may_pass {
            self.state = State::Free;
        }
        may_pass
    }

    /// Offers the free grant to a waiter. Without a waiter, the turn ends.
    pub(super) fn offer(&mut self, waiter: Option<CallNumber>) {
        self.state = waiter.map_or(State::Ended, State::OfferedTo);
    }

    /// Makes `waiter` the holder and returns its token, if the waiter still has the offer.
    pub(super) fn claim(&mut self, waiter: CallNumber, now: Instant) -> Option<Token> {
        if self.state != State::OfferedTo(waiter) || !self.is_open(now) {
            return None;
        }
        self.state = State::HeldBy(waiter);
        self.handovers += 1;
        Token::new(self.first_token.get() + self.handovers)
    }

    /// Records that a call has left without passing the grant on, or without claiming it.
    pub(super) fn leave(&mut self, call: CallNumber) {
        if self.state == State::HeldBy(call) {
            self.state = State::Ended;
        } else if self.state == State::OfferedTo(call) {
            self.state = State::Free;
        }
    }

    /// Returns the turn's end, but only once.
    pub(super) fn take_alarm(&mut self) -> Option<Instant> {
        (!std::mem::replace(&mut self.has_alarm, true)).then_some(self.end)
    }
}

#[cfg(test)]
mod tests;
