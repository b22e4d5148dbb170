//! The number at the end of a node's name, and the order of service that follows from it.

use super::layout::limit;
use crate::protocol::messages::NO_LIMIT;

/// A waiter with this number or a higher one never holds the lock.
///
/// A server counts the children of a node up to 2147483647. After that it appends -2147483648 and
/// 2147483647 in turns, so the numbers say nothing about the order. Before that happens the node
/// needs a new counter. The numbers in between are for waiters that come while others are still
/// served in order.
const END: u32 = 2_000_000_000;

/// The position of a waiter among the children of a lock's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rank {
    /// It has a lease.
    Holds,
    /// It can't hold the lock before one of these children is gone.
    Behind(Vec<String>),
    /// It isn't among them.
    Missing,
    /// Its number is too close to the end of the counter.
    Full,
}

/// Returns the number that the server appended to a name, or `None` if the node isn't a
/// waiter's.
///
/// For -2147483648, it returns the digits without the sign. So such a node comes after all others.
pub(super) fn sequence(name: &str) -> Option<u32> {
    let digits = name.get(name.len().checked_sub(10)?..)?;
    if digits.bytes().all(|byte| byte.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// Returns the waiters among the children, in the order of service. Nodes with equal numbers are
/// sorted by name. They exist only if an administrator has recreated the parent node.
pub(super) fn in_order(children: Vec<String>) -> Vec<String> {
    let mut waiters: Vec<_> =
        children.into_iter().filter_map(|child| Some((sequence(&child)?, child))).collect();
    waiters.sort_unstable();
    waiters.into_iter().map(|(_, child)| child).collect()
}

/// Returns the number of waiters that hold the lock.
///
/// The holders are the first waiters, as many as the limit of each of them allows. A holder
/// keeps its lease, because new nodes always come after its own.
pub(super) fn holding(waiters: &[String]) -> usize {
    let mut least = NO_LIMIT;
    let holds = |(before, child): &(usize, &String)| {
        least = least.min(limit(child));
        *before < least as usize
    };
    waiters.iter().enumerate().take_while(holds).count()
}

/// Returns the position of the child `mine`. Ignores children that aren't waiters.
pub(super) fn rank(mine: &str, children: Vec<String>) -> Rank {
    let mut waiters = in_order(children);
    match waiters.iter().position(|child| child == mine) {
        None => Rank::Missing,
        Some(_) if sequence(mine) >= Some(END) => Rank::Full,
        Some(place) if place < holding(&waiters) => Rank::Holds,
        Some(place) => {
            waiters.truncate(place);
            Rank::Behind(in_the_way(limit(mine), waiters))
        }
    }
}

/// Returns the waiters that one with the limit `mine` has to watch. `before` contains all
/// waiters before it.
///
/// These are as many as the smallest limit allows, including the waiter with that limit. While
/// all of them stay, the waiting waiter can't get in.
fn in_the_way(mine: u32, mut before: Vec<String>) -> Vec<String> {
    let least = before.iter().map(|child| limit(child)).fold(mine, u32::min);
    if least < mine
        && let Some(narrowest) = before.iter().rposition(|child| limit(child) == least)
    {
        let narrowest = before.remove(narrowest);
        before.push(narrowest);
    }
    before.split_off(before.len().saturating_sub(least as usize))
}

#[cfg(test)]
mod tests {
    use super::super::layout::prefix;
    use super::*;
    use crate::options::NodeLayout;

    fn children(names: &[&str]) -> Vec<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    fn behind(predecessor: &str) -> Rank {
        Rank::Behind(vec![predecessor.to_owned()])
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
            assert_eq!(sequence(name), expected, "{name}");
        }
    }

    #[test]
    fn g5_turns_go_by_number_and_not_by_name() {
        let all = children(&["_c_f-lock-0000000003", "a__lock__0000000001", "0000000002", "foo"]);
        assert_eq!(rank("a__lock__0000000001", all.clone()), Rank::Holds);
        assert_eq!(rank("0000000002", all.clone()), behind("a__lock__0000000001"));
        assert_eq!(rank("_c_f-lock-0000000003", all.clone()), behind("0000000002"));
        assert_eq!(rank("_c_f-lock-0000000004", all.clone()), Rank::Missing);
        assert_eq!(rank("foo", all), Rank::Missing);
    }

    #[test]
    fn g1_no_waiter_holds_with_a_number_close_to_the_end_of_the_counter() {
        let all = children(&["b-2000000000", "a-1999999999", "c--2147483648", "d-2147483647"]);
        assert_eq!(rank("a-1999999999", all.clone()), Rank::Holds);
        for late in ["b-2000000000", "c--2147483648", "d-2147483647"] {
            assert_eq!(rank(late, all.clone()), Rank::Full);
            assert_eq!(rank(late, children(&[late])), Rank::Full);
        }
    }

    #[test]
    fn g5_equal_numbers_go_by_name() {
        let all = children(&["b-0000000001", "a-0000000001"]);
        assert_eq!(rank("a-0000000001", all.clone()), Rank::Holds);
        assert_eq!(rank("b-0000000001", all), behind("a-0000000001"));
    }

    #[test]
    fn g5_children_that_are_no_waiters_do_not_count() {
        let all = children(&["foo", "x-1", "~fl-beat", "a-0000000001"]);
        assert_eq!(in_order(all.clone()), ["a-0000000001"]);
        assert_eq!(rank("a-0000000001", all), Rank::Holds);
        assert!(in_order(children(&["foo"])).is_empty());
    }

    /// Returns the children of a lock's node with these limits, in order.
    fn waiters(limits: &[u32]) -> Vec<String> {
        let name = |(number, &limit): (usize, &u32)| {
            let owner = format!("{number:032x}").parse().unwrap();
            format!("{}{number:010}", prefix(NodeLayout::Curator, owner, limit))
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
            assert_eq!(holding(&all), expected, "{limits:?}");
            for (place, mine) in all.iter().enumerate() {
                let rank = rank(mine, all.clone());
                assert_eq!(rank == Rank::Holds, place < expected, "{limits:?} {place}");
            }
        }
    }

    /// A waiter can't get in while the nodes that it watches stay, even if all others disappear.
    #[test]
    fn g4_a_waiter_watches_just_enough_nodes_to_miss_no_turn() {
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
            assert_eq!(rank(&all[limits.len() - 1], all.clone()), Rank::Behind(expected));
        }
    }
}
