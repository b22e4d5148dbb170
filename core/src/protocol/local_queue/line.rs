//! Keeps local calls in order, so that no step of a queue has to visit them all.
//!
//! After a pause of the process, thousands of calls can be silent or out of time at once. A search
//! passes each of those calls only once, until the call's next heartbeat.

use std::collections::{BTreeMap, VecDeque};

use super::{Call, CallNumber, HEARTBEAT, SILENCE};
use crate::protocol::instant::Instant;

/// The local waiters, or the local tries, of one queue.
pub(super) struct Line<T> {
    calls: BTreeMap<CallNumber, Local<T>>,
    /// The keys of `calls`, because a map can only count its way to a position.
    all: Numbers,
    /// The calls that no search has found silent.
    heard: Numbers,
    /// The calls that no search has found silent or short of time.
    timely: Numbers,
}

struct Local<T> {
    call: Call,
    /// The instant of the call's next heartbeat.
    due: Instant,
    data: T,
}

impl<T> Line<T> {
    pub(super) fn new() -> Self {
        let [all, heard, timely] = <[Numbers; 3]>::default();
        Line { calls: BTreeMap::new(), all, heard, timely }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Call, &T)> + DoubleEndedIterator {
        self.calls.values().map(|local| (&local.call, &local.data))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(super) fn get(&self, number: CallNumber) -> Option<&Call> {
        self.calls.get(&number).map(|local| &local.call)
    }

    pub(super) fn count_before(&self, number: CallNumber) -> usize {
        self.all.0.partition_point(|&other| other < number)
    }

    pub(super) fn insert(&mut self, call: Call, data: T, now: Instant) {
        self.calls.insert(call.number, Local { call, due: now, data });
        self.all.insert(call.number);
        self.heartbeat(call.number, now);
    }

    pub(super) fn heartbeat(&mut self, number: CallNumber, now: Instant) {
        if let Some(local) = self.calls.get_mut(&number) {
            local.due = now.plus(HEARTBEAT);
            self.heard.insert(number);
            self.timely.insert(number);
        }
    }

    pub(super) fn remove(&mut self, number: CallNumber) -> Option<T> {
        let local = self.calls.remove(&number)?;
        for numbers in [&mut self.all, &mut self.heard, &mut self.timely] {
            numbers.remove(number);
        }
        Some(local.data)
    }

    /// Returns the first call that wasn't silent at `awake_at`.
    pub(super) fn first(&mut self, awake_at: Instant) -> Option<Call> {
        self.heard.skip_to(&self.calls, awake_at, |_| true)
    }

    /// Works like [`first`](Self::first), but also skips the calls without time.
    pub(super) fn first_with_time(
        &mut self,
        awake_at: Instant,
        has_time: impl Fn(&Call) -> bool,
    ) -> Option<Call> {
        self.timely.skip_to(&self.calls, awake_at, has_time)
    }
}

/// A sorted set of call numbers. Most calls join at the back and leave at the front.
#[derive(Default)]
struct Numbers(VecDeque<CallNumber>);

impl Numbers {
    fn insert(&mut self, number: CallNumber) {
        if let Err(index) = self.0.binary_search(&number) {
            self.0.insert(index, number);
        }
    }

    fn remove(&mut self, number: CallNumber) {
        if let Ok(index) = self.0.binary_search(&number) {
            self.0.remove(index);
        }
    }

    /// Returns the first call that matches and isn't silent, and removes the numbers before it.
    fn skip_to<T>(
        &mut self,
        calls: &BTreeMap<CallNumber, Local<T>>,
        awake_at: Instant,
        matches: impl Fn(&Call) -> bool,
    ) -> Option<Call> {
        loop {
            let local = calls.get(self.0.front()?)?;
            if awake_at < local.due.plus(SILENCE) && matches(&local.call) {
                return Some(local.call);
            }
            self.0.pop_front();
        }
    }
}
