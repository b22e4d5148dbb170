//! The reply to CLUSTER SLOTS: the nodes of a cluster and their slots, as one node knows them.

use redis::Value;

use super::replies::{bytes, parse_unsigned};
use crate::backend::redis::keys::SLOT_COUNT;

/// A host and a port.
pub(crate) type NodeAddress = (String, u16);

/// The placeholder node index for a slot that no node serves.
const UNASSIGNED_SLOT: u16 = u16::MAX;

/// The nodes of a cluster, and the primary of each slot.
#[derive(Default)]
pub(crate) struct SlotLayout {
    nodes: Vec<NodeAddress>,
    /// The index of each slot's primary in `nodes`. This is empty while no slot has a primary.
    primary_indexes: Vec<u16>,
}

impl SlotLayout {
    /// Parses the reply to CLUSTER SLOTS. Each range has its first slot, its last slot and its
    /// nodes, with the primary first. A node without a host gets the host of the queried node.
    pub(crate) fn parse(reply: &Value, queried: &NodeAddress) -> Option<Self> {
        let Value::Array(ranges) = reply else {
            return None;
        };
        let mut layout = SlotLayout::default();
        for range in ranges {
            let Value::Array(fields) = range else { return None };
            let [first, last, nodes @ ..] = fields.as_slice() else { return None };
            let (first, last) = (parse_unsigned(first)?, parse_unsigned(last)?);
            for (n, node) in nodes.iter().enumerate() {
                let index = layout.add_node(parse_address(node, queried)?);
                if n == 0 {
                    for slot in first..=last.min(u64::from(SLOT_COUNT) - 1) {
                        layout.set_primary(slot as u16, index);
                    }
                }
            }
        }
        Some(layout)
    }

    /// Returns all known nodes, including replicas.
    pub(crate) fn nodes(&self) -> &[NodeAddress] {
        &self.nodes
    }

    pub(crate) fn index_of(&self, node: &NodeAddress) -> Option<usize> {
        self.nodes.iter().position(|known| known == node)
    }

    /// Returns the index of this node, and adds the node if it is new.
    pub(crate) fn add_node(&mut self, node: NodeAddress) -> usize {
        self.index_of(&node).unwrap_or_else(|| {
            self.nodes.push(node);
            self.nodes.len() - 1
        })
    }

    pub(crate) fn primary_index(&self, slot: u16) -> Option<usize> {
        self.primary_indexes
            .get(usize::from(slot))
            .filter(|&&n| n != UNASSIGNED_SLOT)
            .map(|&n| usize::from(n))
    }

    pub(crate) fn set_primary(&mut self, slot: u16, node: usize) {
        if self.primary_indexes.is_empty() {
            self.primary_indexes = vec![UNASSIGNED_SLOT; usize::from(SLOT_COUNT)];
        }
        self.primary_indexes[usize::from(slot)] = u16::try_from(node).unwrap_or(UNASSIGNED_SLOT);
    }

    /// Returns the index and the first slot of each node that serves slots.
    pub(crate) fn primaries(&self) -> Vec<(usize, u16)> {
        let mut primaries: Vec<(usize, u16)> = Vec::new();
        for slot in 0..SLOT_COUNT {
            if let Some(node) = self.primary_index(slot)
                && !primaries.iter().any(|(known, _)| *known == node)
            {
                primaries.push((node, slot));
            }
        }
        primaries
    }
}

/// Returns true if a reply to CLUSTER SLOTS lists a replica for `slot`, or `None` if it doesn't list
/// that slot.
pub(crate) fn lists_replica(reply: &Value, slot: u16) -> Option<bool> {
    reply.as_sequence()?.iter().find_map(|range| {
        let [first, last, nodes @ ..] = range.as_sequence()? else { return None };
        let slots = parse_unsigned(first)?..=parse_unsigned(last)?;
        slots.contains(&slot.into()).then_some(nodes.len() > 1)
    })
}

/// Returns the first slot of the node that serves `slot`, according to a reply to CLUSTER SLOTS.
pub(crate) fn first_slot_of_node(reply: &Value, slot: u16) -> Option<u16> {
    let layout = SlotLayout::parse(reply, &NodeAddress::default())?;
    let node = layout.primary_index(slot)?;
    (0..=slot).find(|first| layout.primary_index(*first) == Some(node))
}

fn parse_address(node: &Value, queried: &NodeAddress) -> Option<NodeAddress> {
    let Value::Array(fields) = node else {
        return None;
    };
    let [host, port, ..] = fields.as_slice() else {
        return None;
    };
    let host = bytes(host).and_then(|host| std::str::from_utf8(host).ok()).unwrap_or_default();
    let host = if matches!(host, "" | "?") { &queried.0 } else { host };
    Some((host.to_owned(), u16::try_from(parse_unsigned(port)?).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(host: Value, port: i64) -> Value {
        Value::Array(vec![host, Value::Int(port), Value::BulkString(b"id".to_vec())])
    }

    fn range(first: i64, last: i64, nodes: Vec<Value>) -> Value {
        Value::Array([vec![Value::Int(first), Value::Int(last)], nodes].concat())
    }

    #[test]
    fn a_layout_may_have_unassigned_slots_and_nodes_without_a_host() {
        let text = |host: &str| Value::BulkString(host.into());
        let reply = Value::Array(vec![
            range(0, 5, vec![node(text("a"), 1), node(text("r"), 2)]),
            range(7, 16_383, vec![node(text(""), 3)]),
            range(6, 6, vec![node(Value::Nil, 4)]),
        ]);
        let layout = SlotLayout::parse(&reply, &("asked".to_owned(), 9)).unwrap();
        let owner = |slot| layout.primary_index(slot).map(|n| layout.nodes()[n].clone());
        assert_eq!(owner(5), Some(("a".to_owned(), 1)));
        assert_eq!(owner(16_383), Some(("asked".to_owned(), 3)));
        assert_eq!(owner(6), Some(("asked".to_owned(), 4)));
        let primaries: Vec<_> = layout.primaries().into_iter().map(|(_, slot)| slot).collect();
        assert_eq!(primaries, [0, 6, 7]);
        assert_eq!(layout.nodes().len(), 4);
        assert_eq!([5, 6, 900].map(|slot| first_slot_of_node(&reply, slot)), [0, 6, 7].map(Some));
        assert!(SlotLayout::parse(&Value::Nil, &("x".to_owned(), 1)).is_none());
        assert_eq!(SlotLayout::default().primary_index(3), None);
    }
}
