//! Parses the sequence numbers in node names, and derives the queue order from them.

use super::layout::parse_limit;
use crate::protocol::messages::NO_LIMIT;

/// The sequence number at which the counter is treated as exhausted. Nodes with this number or a
/// higher one never get the lock.
///
/// ZooKeeper's counter overflows at 2147483647, and then alternates between -2147483648 and
/// 2147483647, which breaks the queue order. So the counter must be reset earlier, which requires
/// an empty directory. The gap above this limit absorbs new waiters while the queue drains.
const SEQUENCE_LIMIT: u32 = 2_000_000_000;

/// A waiter's position among a lock directory's children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum QueuePosition {
    /// The waiter has a lease.
    Granted,
    /// The waiter can't get the lock until at least one of these nodes is deleted.
    BlockedBy(Vec<String>),
    /// The waiter's node isn't among the children.
    Missing,
    /// The node's sequence number is at or above [`SEQUENCE_LIMIT`].
    CounterExhausted,
}

/// Returns the number that the server appended to a name, or `None` if the node isn't a waiter's.
///
/// After an overflow, the server appends -2147483648. This function ignores the sign, so such a
/// node sorts last.
pub(super) fn sequence_number(name: &str) -> Option<u32> {
    let digits = name.get(name.len().checked_sub(10)?..)?;
    if digits.bytes().all(|byte| byte.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// The sequence number of a directory's next node, as of a time when the directory was empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextNumber {
    number: u32,
    /// The id of the transaction that created the previous node.
    previous_czxid: i64,
}

impl NextNumber {
    /// The first number of a new directory.
    pub(super) const FIRST: Self = NextNumber { number: 0, previous_czxid: 0 };

    /// Returns the number that follows a deleted node, which was the only child of its directory.
    pub(super) fn after(path: &str, czxid: i64) -> Option<Self> {
        Some(NextNumber { number: sequence_number(path)?.checked_add(1)?, previous_czxid: czxid })
    }

    /// Returns true if no node can be ahead of this new one, because it got the expected number.
    ///
    /// The number could also come from a new directory that has counted just as far. But that takes
    /// one transaction to delete the old directory, and one more for every two numbers.
    pub(super) fn proves_first(self, path: &str, czxid: i64) -> bool {
        let transactions_between = czxid.saturating_sub(self.previous_czxid) - 1;
        let too_few = 0..=i64::from(self.number.div_ceil(2));
        sequence_number(path) == Some(self.number)
            && (self.number == 0 || too_few.contains(&transactions_between))
    }
}

/// Returns true if a new waiter with this name prefix would get a lease without waiting.
pub(super) fn has_room(prefix: &str, mut children: Vec<String>) -> bool {
    let last = format!("{prefix}{}", SEQUENCE_LIMIT - 1);
    children.push(last.clone());
    queue_position(&last, children) == QueuePosition::Granted
}

/// Returns the child nodes that are waiters, sorted by sequence number and then by name. Sequence
/// numbers can be equal only if an administrator has recreated the parent node.
pub(super) fn sorted_waiters(children: Vec<String>) -> Vec<String> {
    let mut waiters: Vec<_> =
        children.into_iter().filter_map(|child| Some((sequence_number(&child)?, child))).collect();
    waiters.sort_unstable();
    waiters.into_iter().map(|(_, child)| child).collect()
}

/// Returns the number of waiters that hold the lock.
///
/// Waiters become holders in queue order, until one more holder would exceed its own limit or that
/// of a holder ahead of it. New nodes always join at the end, so they never displace a holder.
pub(super) fn holder_count(waiters: &[String]) -> usize {
    let mut min_limit = NO_LIMIT;
    let holds = |(before, child): &(usize, &String)| {
        min_limit = min_limit.min(parse_limit(child));
        *before < min_limit as usize
    };
    waiters.iter().enumerate().take_while(holds).count()
}

/// Returns the queue position of the node named `own_name`. Ignores children that aren't waiters.
pub(super) fn queue_position(own_name: &str, children: Vec<String>) -> QueuePosition {
    let mut waiters = sorted_waiters(children);
    match waiters.iter().position(|child| child == own_name) {
        None => QueuePosition::Missing,
        Some(_) if sequence_number(own_name) >= Some(SEQUENCE_LIMIT) => {
            QueuePosition::CounterExhausted
        }
        Some(index) if index < holder_count(&waiters) => QueuePosition::Granted,
        Some(index) => {
            waiters.truncate(index);
            QueuePosition::BlockedBy(nodes_to_watch(parse_limit(own_name), waiters))
        }
    }
}

/// Returns the nodes that a waiter has to watch. `before` contains all waiters ahead of it.
///
/// Let n be the smallest limit among this waiter and those ahead of it. The result has n nodes,
/// chosen so that either one of them or the waiter itself has limit n. The waiter stays blocked
/// while all n nodes exist, so it only needs to wake when one of them is deleted.
fn nodes_to_watch(own_limit: u32, mut before: Vec<String>) -> Vec<String> {
    let min_limit = before.iter().map(|child| parse_limit(child)).fold(own_limit, u32::min);
    if min_limit < own_limit
        && let Some(strictest) = before.iter().rposition(|child| parse_limit(child) == min_limit)
    {
        let strictest = before.remove(strictest);
        before.push(strictest);
    }
    before.split_off(before.len().saturating_sub(min_limit as usize))
}

#[cfg(test)]
mod tests {
    use super::super::layout::node_name_prefix;
    use super::*;
    use crate::options::NodeLayout;

    fn children(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn behind(predecessor: &str) -> QueuePosition {
        QueuePosition::BlockedBy(vec![predecessor.to_owned()])
    }

    #[test]
    fn g5_the_sequence_is_what_the_server_appended() {
        for (name, expected) in [
            ("_c_0123456789abcdef0123456789abcdef-lock-0000000007", Some(7)),
            ("0123456789abcdef0123456789abcdef__lock__0000000007", Some(7)),
            ("0000000007", Some(7)),
            ("é-0000000007", Some(7)),
            ("lock-2147483647", Some(2_147_483_647)),
            ("lock--2147483648", Some(2_147_483_648)),
            // These nodes aren't waiters.
            ("foo", None),
            ("x-1", None),
            ("", None),
            ("lock-000000001", None),
            ("lock-+000000001", None),
            ("lock-9999999999", None),
            ("0000000007x", None),
            ("ééééé", None),
            ("xééééé", None),
        ] {
            assert_eq!(sequence_number(name), expected, "{name}");
        }
    }

    #[test]
    fn g5_waiters_are_ordered_by_number_and_not_by_name() {
        let all = children(&["_c_f-lock-0000000003", "a__lock__0000000001", "0000000002", "foo"]);
        assert_eq!(queue_position("a__lock__0000000001", all.clone()), QueuePosition::Granted);
        assert_eq!(queue_position("0000000002", all.clone()), behind("a__lock__0000000001"));
        assert_eq!(queue_position("_c_f-lock-0000000003", all.clone()), behind("0000000002"));
        assert_eq!(queue_position("_c_f-lock-0000000004", all.clone()), QueuePosition::Missing);
        assert_eq!(queue_position("foo", all), QueuePosition::Missing);
    }

    #[test]
    fn g1_no_waiter_holds_with_a_number_close_to_the_end_of_the_counter() {
        let all = children(&["b-2000000000", "a-1999999999", "c--2147483648", "d-2147483647"]);
        assert_eq!(queue_position("a-1999999999", all.clone()), QueuePosition::Granted);
        for late in ["b-2000000000", "c--2147483648", "d-2147483647"] {
            assert_eq!(queue_position(late, all.clone()), QueuePosition::CounterExhausted);
            assert_eq!(queue_position(late, children(&[late])), QueuePosition::CounterExhausted);
        }
    }

    #[test]
    fn g1_a_number_only_proves_the_first_place_if_no_new_directory_can_have_reached_it() {
        let next = NextNumber::after("/n/a-0000000009", 100).unwrap();
        assert!(next.proves_first("/n/b-0000000010", 102));
        assert!(next.proves_first("/n/b-0000000010", 106));
        // One transaction deletes the directory, and five take two numbers each.
        assert!(!next.proves_first("/n/b-0000000010", 107));
        assert!(!next.proves_first("/n/b-0000000010", 99));
        assert!(!next.proves_first("/n/b-0000000011", 102));
        assert!(!next.proves_first("/n/b-0000000009", 102));
        assert!(NextNumber::FIRST.proves_first("/n/b-0000000000", 1 << 40));
        assert!(!NextNumber::FIRST.proves_first("/n/b-0000000001", 1));
    }

    #[test]
    fn g5_equal_numbers_are_ordered_by_name() {
        let all = children(&["b-0000000001", "a-0000000001"]);
        assert_eq!(queue_position("a-0000000001", all.clone()), QueuePosition::Granted);
        assert_eq!(queue_position("b-0000000001", all), behind("a-0000000001"));
    }

    #[test]
    fn g5_children_that_are_not_waiters_do_not_count() {
        let all = children(&["foo", "x-1", "~fl-beat", "a-0000000001"]);
        assert_eq!(sorted_waiters(all.clone()), ["a-0000000001"]);
        assert_eq!(queue_position("a-0000000001", all), QueuePosition::Granted);
        assert!(sorted_waiters(children(&["foo"])).is_empty());
    }

    /// Returns the children of a lock directory with these limits, in order.
    fn waiters(limits: &[u32]) -> Vec<String> {
        let name = |(number, &limit): (usize, &u32)| {
            let owner = format!("{number:032x}").parse().unwrap();
            format!("{}{number:010}", node_name_prefix(NodeLayout::Curator, owner, limit))
        };
        limits.iter().enumerate().map(name).collect()
    }

    #[test]
    fn g1_the_first_waiters_hold_as_many_as_each_of_them_allows() {
        const ALL: u32 = NO_LIMIT;
        for (limits, expected) in [
            (&[][..], 0),
            (&[1, 1], 1),
            (&[1, ALL, ALL], 1),
            (&[ALL, ALL, 1, ALL], 2),
            (&[3, 3, 3, 3], 3),
            (&[5, 5, 2, 5], 2),
            (&[2, ALL, ALL], 2),
            (&[ALL, 2, 2], 2),
        ] {
            let all = waiters(limits);
            assert_eq!(holder_count(&all), expected, "{limits:?}");
            for (index, own_name) in all.iter().enumerate() {
                let position = queue_position(own_name, all.clone());
                assert_eq!(
                    position == QueuePosition::Granted,
                    index < expected,
                    "{limits:?} {index}"
                );
            }
        }
    }

    /// A waiter can't get the lock while its watched nodes exist, even if all others disappear.
    #[test]
    fn g4_a_waiter_watches_just_enough_nodes_to_miss_no_grant() {
        const ALL: u32 = NO_LIMIT;
        for (limits, watched) in [
            (&[1, 1, 1][..], &[1][..]),
            (&[1, ALL, ALL], &[0]),
            (&[ALL, ALL, 1, ALL], &[2]),
            (&[ALL, ALL, 1], &[1]),
            (&[3, 3, 3, 3, 3], &[1, 2, 3]),
            (&[2, ALL, ALL, ALL, ALL], &[3, 0]),
            (&[5, 5, 2, 5], &[1, 2]),
        ] {
            let all = waiters(limits);
            let expected = watched.iter().map(|&at| all[at].clone()).collect();
            assert_eq!(
                queue_position(&all[limits.len() - 1], all.clone()),
                QueuePosition::BlockedBy(expected)
            );
        }
    }
}
