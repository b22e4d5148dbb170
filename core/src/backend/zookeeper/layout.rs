//! The names and contents of waiters' nodes.

use crate::options::NodeLayout;
use crate::protocol::messages::{LockRequest, NO_LIMIT};
use crate::protocol::owner::OwnerId;

/// The format version of a node's data.
const FORMAT_VERSION: &str = "fl1";
/// The length of the sequence number that the server appends to a node's name.
const SEQUENCE_DIGITS: usize = 10;

/// Returns the name of a waiter's node, without the number that the server appends.
///
/// The name encodes the waiter's limit, so listing the children is enough to find the holders.
pub(super) fn node_name_prefix(layout: NodeLayout, owner: OwnerId, limit: u32) -> String {
    let tag = match limit {
        1 => String::new(),
        NO_LIMIT => "-shared".to_owned(),
        limit => format!("-of{limit}"),
    };
    match layout {
        NodeLayout::Curator => format!("_c_{owner}{tag}-lock-"),
        NodeLayout::CuratorRw if limit == NO_LIMIT => format!("_c_{owner}-__READ__"),
        NodeLayout::CuratorRw => format!("_c_{owner}{tag}-__WRIT__"),
        NodeLayout::KazooRw if limit == NO_LIMIT => format!("{owner}__rlock__"),
        NodeLayout::Kazoo | NodeLayout::KazooRw => format!("{owner}{tag}__lock__"),
        NodeLayout::Plain => String::new(),
    }
}

/// Returns the last element of a node's path.
pub(super) fn node_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Parses a waiter's limit from its node name. Other libraries' nodes are treated as exclusive,
/// except for their read locks.
pub(super) fn parse_limit(node: &str) -> u32 {
    let name = without_number(node);
    if name.ends_with("__READ__") || name.ends_with("__rlock__") {
        return NO_LIMIT;
    }
    match parse_tag(name) {
        Some("-shared") => NO_LIMIT,
        Some(tag) => tag.strip_prefix("-of").and_then(|n| n.parse().ok()).unwrap_or(1),
        None => 1,
    }
}

/// Returns true if fencelock could have given this name to an exclusive waiter, and no later node
/// can get it.
pub(super) fn is_exclusive_with_owner_id(node: &str) -> bool {
    parse_tag(without_number(node)) == Some("")
}

fn without_number(node: &str) -> &str {
    node.get(..node.len().saturating_sub(SEQUENCE_DIGITS)).unwrap_or(node)
}

fn parse_tag(name: &str) -> Option<&str> {
    let stem = ["-lock-", "__lock__", "-__WRIT__"].iter().find_map(|end| name.strip_suffix(end));
    // In fencelock's node names, the tag that encodes the limit follows a 32-digit owner id.
    // Curator's names have a hyphenated UUID there, which doesn't parse as an owner id, so they
    // yield no tag.
    stem.and_then(|name| {
        let (owner, tag) = name.strip_prefix("_c_").unwrap_or(name).split_at_checked(32)?;
        owner.parse::<OwnerId>().ok().map(|_| tag)
    })
}

/// The content of a waiter's node. It never changes, because a change would wake the next waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeData {
    pub(super) owner: OwnerId,
    pub(super) metadata: String,
}

impl NodeData {
    pub(super) fn encode(waiter: &LockRequest) -> Vec<u8> {
        let ttl = waiter.ttl.as_millis();
        format!("{FORMAT_VERSION} {} {ttl} {}", waiter.owner, waiter.metadata).into_bytes()
    }

    /// Parses the content of a node. Returns `None` if another program or a later version of
    /// fencelock wrote it.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(bytes).ok()?.splitn(4, ' ');
        if fields.next()? != FORMAT_VERSION {
            return None;
        }
        let owner = fields.next()?.parse().ok()?;
        let _ttl: u64 = fields.next()?.parse().ok()?;
        Some(NodeData { owner, metadata: fields.next()?.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::name::Name;

    #[test]
    fn g6_node_data_round_trips_and_foreign_data_is_rejected() {
        let waiter = LockRequest {
            owner: OwnerId::random(),
            name: Name::new("a").unwrap(),
            ttl: Duration::from_secs(30),
            limit: 1,
            metadata: "host=a pid=1 lang=rust".into(),
            missed_claim: false,
            history: Default::default(),
        };
        let data = NodeData::parse(&NodeData::encode(&waiter)).unwrap();
        assert_eq!(
            data,
            NodeData { owner: waiter.owner, metadata: "host=a pid=1 lang=rust".to_owned() }
        );
        for foreign in [&b""[..], b"192.168.0.1", b"\xff", b"fl2 x", b"fl1 short 1 x"] {
            assert_eq!(NodeData::parse(foreign), None);
        }
    }

    #[test]
    fn g1_each_layout_has_the_prefix_that_its_library_expects() {
        let owner = OwnerId::random();
        assert_eq!(node_name_prefix(NodeLayout::Curator, owner, 1), format!("_c_{owner}-lock-"));
        assert_eq!(node_name_prefix(NodeLayout::Kazoo, owner, 1), format!("{owner}__lock__"));
        assert_eq!(node_name_prefix(NodeLayout::Plain, owner, 1), "");
    }

    #[test]
    fn g1_the_limit_of_a_waiter_is_in_the_name_of_its_node() {
        let owner = OwnerId::random();
        for layout in
            [NodeLayout::Curator, NodeLayout::Kazoo, NodeLayout::CuratorRw, NodeLayout::KazooRw]
        {
            for expected in [1, 2, 1_000_000, NO_LIMIT] {
                let node = format!("{}0000000007", node_name_prefix(layout, owner, expected));
                assert_eq!(parse_limit(&node), expected, "{node}");
            }
        }
        for (node, expected) in [
            ("_c_d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11-lock-0000000001", 1),
            ("_c_d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11-__READ__0000000001", NO_LIMIT),
            ("_c_d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11-__WRIT__0000000001", 1),
            ("0123456789abcdef0123456789abcdef__rlock__0000000001", NO_LIMIT),
            // Limit tags of a later version, and names without a tag.
            ("_c_0123456789abcdef0123456789abcdef-new-lock-0000000001", 1),
            ("_c_0123456789abcdef0123456789abcdef-of-lock-0000000001", 1),
            ("x-shared-lock-0000000001", 1),
            ("0000000001", 1),
            ("é", 1),
        ] {
            assert_eq!(parse_limit(node), expected, "{node}");
        }
    }
}
