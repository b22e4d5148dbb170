//! Lets a waiter enter without a further request when an exclusive holder releases the lock.
//!
//! The deletion of the holder's node doesn't prove a grant, because the same transaction may delete
//! the waiter's node too, whose event then comes later. So a release also creates and deletes a
//! *marker*, which is named after the holder's node. The marker's event proves that the holder was
//! first in the queue, and that its transaction deletes no waiter. An earlier deletion of the
//! waiter's node would have sent its event before the marker's.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};

use super::connection::WatchEvent;
use super::layout::{is_exclusive_with_owner_id, parse_limit};
use super::sequence::{holder_count, sorted_waiters};
use super::session::{Operation, Session};

/// Returns the path of a holder's marker. It doesn't end in digits, so it is no waiter's name.
fn marker_path(holder: &str) -> String {
    format!("{holder}~released")
}

/// Returns the operations that precede the deletion of a holder's node in its transaction.
pub(super) fn marker_operations(holder: &str) -> [Operation<'static>; 2] {
    [Operation::CreateContainer(marker_path(holder)), Operation::Delete(marker_path(holder))]
}

/// Returns the node whose marker would give the lock to the waiter `own_name`. That is the last
/// exclusive node ahead, if the nodes between the two leave room.
pub(super) fn find_giver(own_name: &str, children: &[String]) -> Option<String> {
    let mut waiters = sorted_waiters(children.to_vec());
    let own = waiters.iter().position(|child| child == own_name)?;
    let giver = waiters[..own].iter().rposition(|child| parse_limit(child) == 1)?;
    let has_room = holder_count(&waiters[giver + 1..=own]) == own - giver;
    Some(waiters.swap_remove(giver)).filter(|giver| has_room && is_exclusive_with_owner_id(giver))
}

/// A waiter's watches on a marker and on its own node.
///
/// Keep this value until the node is deleted. Removing a watch takes a request, which would delay
/// the listing or the release that follows.
pub(super) struct HandoverWatches {
    marker: BoxFuture<'static, WatchEvent>,
    own_node: BoxFuture<'static, WatchEvent>,
}

impl HandoverWatches {
    /// Sets the watches. Returns `None` if a request fails, or the waiter's node is missing.
    pub(super) async fn set(session: &Session, giver: &str, own_node: &str) -> Option<Self> {
        match join(session.watch(&marker_path(giver)), session.watch(own_node)).await {
            (Ok((false, marker)), Ok((true, own_node))) => Some(HandoverWatches {
                marker: marker.event().boxed(),
                own_node: own_node.event().boxed(),
            }),
            _ => None,
        }
    }

    /// Returns true if the events so far prove a grant. Call this only once.
    pub(super) fn prove_grant(&mut self) -> bool {
        // The own node comes second, so that each event before the marker's has arrived. If neither
        // watch reports the end of its connection, both belong to the same one.
        self.marker.as_mut().now_or_never() == Some(WatchEvent::Created)
            && self.own_node.as_mut().now_or_never().is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::super::layout::node_name_prefix;
    use super::super::sequence::{QueuePosition, queue_position};
    use super::*;
    use crate::options::NodeLayout;
    use crate::protocol::messages::NO_LIMIT;

    #[test]
    fn g1_only_a_marker_next_to_an_untouched_node_proves_a_grant() {
        use WatchEvent::{Created, Deleted, Other};
        let watch = |event: Option<WatchEvent>| match event {
            Some(event) => ready(event).boxed(),
            None => pending().boxed(),
        };
        let events = [None, Some(Created), Some(Deleted), Some(Other)];
        let mut grants = Vec::new();
        for (marker, own) in events.into_iter().flat_map(|marker| events.map(|own| (marker, own))) {
            if (HandoverWatches { marker: watch(marker), own_node: watch(own) }).prove_grant() {
                grants.push((marker, own));
            }
        }
        assert_eq!(grants, [(Some(Created), None)]);
    }

    /// Covers each queue of five nodes with the limits 1, 2, 3 and none.
    #[test]
    fn g1_a_waiter_has_a_giver_exactly_if_a_listing_after_its_release_would_grant() {
        for case in 0..4_usize.pow(5) {
            let name = |number: usize| {
                let limit = [1, 2, 3, NO_LIMIT][(case >> (2 * number)) & 3];
                let owner = format!("{number:032x}").parse().unwrap();
                format!("{}{number:010}", node_name_prefix(NodeLayout::Curator, owner, limit))
            };
            let queue = Vec::from_iter((0..5).map(name));
            let expected = (0..4).find(|&at| {
                parse_limit(&queue[at]) == 1
                    && queue_position(&queue[4], queue[at + 1..].to_vec()) == QueuePosition::Granted
            });
            let giver = find_giver(&queue[4], &Vec::from_iter(queue.iter().rev().cloned()));
            assert_eq!(giver, expected.map(name), "{queue:?}");
            if let Some(giver) = giver {
                let position = queue_position(&queue[4], queue.clone());
                assert_eq!(position, QueuePosition::BlockedBy(vec![giver]), "{queue:?}");
            }
        }
    }

    #[test]
    fn g1_a_node_without_an_owner_id_is_no_giver() {
        let own = "_c_0123456789abcdef0123456789abcdef-lock-0000000002";
        for other in ["0000000001", "_c_d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11-lock-0000000001"] {
            assert_eq!(find_giver(own, &[other.to_owned(), own.to_owned()]), None);
        }
    }
}
