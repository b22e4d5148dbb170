//! The holders of one lock, with an index, so that a request costs little among many readers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::Holder;
use crate::protocol::instant::Instant;
use crate::protocol::owner::{ClientId, OwnerId};

/// The leases of one lock, oldest first.
#[derive(Default)]
pub(crate) struct Holders {
    /// The numbers rise with each grant. Most locks have one holder, and a box keeps their tree small.
    by_number: BTreeMap<u64, Box<Holder>>,
    index: BTreeSet<(Key, u64)>,
}

/// A property by which you can find a holder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Owner(OwnerId),
    Until(Instant),
    Limit(u32),
    Cooldown,
    Reserved(ClientId),
    /// Only for a holder that isn't in cooldown. This is the last key.
    Client(ClientId),
}

fn keys(holder: &Holder) -> impl Iterator<Item = Key> + use<> {
    let Holder { owner, until, is_reserved, .. } = holder;
    let state = if holder.is_in_cooldown() { Key::Cooldown } else { Key::Client(owner.client) };
    let keys = [Key::Owner(owner.id), Key::Until(*until), Key::Limit(owner.limit), state];
    keys.into_iter().chain(is_reserved.then_some(Key::Reserved(owner.client)))
}

impl Holders {
    pub(crate) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Holder> {
        self.by_number.values().map(|holder| &**holder)
    }

    pub(crate) fn push(&mut self, holder: Holder) {
        let number = self.by_number.last_key_value().map_or(0, |(last, _)| last + 1);
        self.index.extend(keys(&holder).map(|key| (key, number)));
        self.by_number.insert(number, Box::new(holder));
    }

    /// Removes and returns all holders.
    pub(crate) fn take_all(&mut self) -> Vec<Holder> {
        std::mem::take(self).by_number.into_values().map(|holder| *holder).collect()
    }

    /// Removes and returns the holder with this owner id.
    pub(super) fn remove_owner(&mut self, owner: OwnerId) -> Option<Holder> {
        self.remove(Key::Owner(owner)..=Key::Owner(owner)).pop()
    }

    /// Changes the holder with this owner id. Returns `None` if there is none.
    pub(crate) fn change<T>(
        &mut self,
        owner: OwnerId,
        change: impl FnOnce(&mut Holder) -> T,
    ) -> Option<T> {
        let (_, number) = *self.find(Key::Owner(owner)..=Key::Owner(owner)).next()?;
        let holder = self.by_number.get_mut(&number)?;
        let before = keys(holder);
        let result = change(holder);
        before.for_each(|key| _ = self.index.remove(&(key, number)));
        self.index.extend(keys(holder).map(|key| (key, number)));
        Some(result)
    }

    /// Removes and returns the holders that have expired, or whose client has died. A cooldown
    /// outlives its client.
    pub(super) fn remove_ended(
        &mut self,
        now: Instant,
        mut is_alive: impl FnMut(ClientId) -> bool,
    ) -> Vec<Holder> {
        let mut ended = self.remove(Key::Until(Instant::default())..=Key::Until(now));
        let mut last = self.index.last().copied();
        while let Some((key @ Key::Client(client), _)) = last {
            if !is_alive(client) {
                ended.append(&mut self.remove(key..=key));
            }
            last = self.index.range(..(key, 0)).next_back().copied();
        }
        ended
    }

    /// Returns the owner ids of a client's reservations.
    pub(super) fn reserved_for(&self, client: ClientId) -> Vec<OwnerId> {
        let found = self.find(Key::Reserved(client)..=Key::Reserved(client));
        found.map(|(_, number)| self.by_number[number].owner.id).collect()
    }

    pub(crate) fn has_cooldown(&self) -> bool {
        self.find(Key::Cooldown..=Key::Cooldown).next().is_some()
    }

    /// Returns the smallest of `limit` and the holders' limits.
    pub(super) fn lowest_limit(&self, limit: u32) -> usize {
        let lowest = self.find(Key::Limit(0)..=Key::Limit(limit)).next();
        lowest.map_or(limit, |(_, number)| self.by_number[number].owner.limit) as usize
    }

    /// Returns the expiry that follows `count` earlier ones.
    pub(super) fn nth_expiry(&self, count: usize) -> Option<Instant> {
        let mut found = self.find(Key::Until(Instant::default())..=Key::Until(Instant::NEVER));
        found.nth(count).map(|(_, number)| self.by_number[number].until)
    }

    fn find(&self, keys: RangeInclusive<Key>) -> impl Iterator<Item = &(Key, u64)> {
        self.index.range((*keys.start(), 0)..=(*keys.end(), u64::MAX))
    }

    fn remove(&mut self, range: RangeInclusive<Key>) -> Vec<Holder> {
        let numbers: Vec<_> = self.find(range).map(|(_, number)| *number).collect();
        let remove = |number: u64| {
            let holder = *self.by_number.remove(&number)?;
            keys(&holder).for_each(|key| _ = self.index.remove(&(key, number)));
            Some(holder)
        };
        numbers.into_iter().filter_map(remove).collect()
    }
}
