//! `CLIENT TRACKING`, whose hints can be lost, repeated or invented.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::executor::chance;
use crate::network::Pipe;
use crate::redis::{Data, Entry, Frame};

/// The quality of the servers' hints in one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hints {
    Exact,
    /// Messages are lost, repeated and invented, and reads deny leases that exist.
    Unreliable,
    /// The user lacks the permission.
    Rejected,
}

/// The keys that a connection has read, with their states at that time.
pub(crate) type TrackedKeys = BTreeMap<String, Option<Arc<Entry>>>;

/// The connections of one server that track keys.
#[derive(Default)]
pub(crate) struct Tracking(Vec<(Pipe, TrackedKeys)>);

impl Tracking {
    /// Replies to `CLIENT TRACKING ON NOLOOP`.
    pub(crate) fn enable(&mut self, connection: &Pipe, hints: Hints) -> Frame {
        if hints == Hints::Rejected {
            let text = "NOPERM this user has no permissions to run the 'client|tracking' command";
            return Frame::Error(text.into());
        }
        self.0.retain(|(pipe, _)| !pipe.is_closed());
        self.0.push((connection.clone(), BTreeMap::new()));
        Frame::Status("OK".into())
    }

    pub(crate) fn is_enabled(&self, connection: &Pipe) -> bool {
        self.0.iter().any(|(pipe, _)| pipe == connection)
    }

    /// Tracks the keys that a request has read. The keys that it has changed since are forgotten
    /// without a message.
    pub(crate) fn track(
        &mut self,
        connection: &Pipe,
        reads: TrackedKeys,
        before: &Data,
        data: &Data,
    ) {
        let Some((_, tracked)) = self.0.iter_mut().find(|it| it.0 == *connection) else { return };
        tracked.retain(|key, _| data.get(&**key) == before.get(&**key));
        tracked.extend(reads.into_iter().filter(|(key, entry)| data.get(&**key) == entry.as_ref()));
    }

    /// Reports each tracked key that has changed, and then forgets it.
    pub(crate) fn report_changes(&mut self, data: &Data, hints: Hints) {
        let is_wrong = |probability| hints == Hints::Unreliable && chance(probability);
        for (pipe, tracked) in &mut self.0 {
            let send = |keys| {
                pipe.send(Frame::Push(vec![Frame::Text("invalidate".into()), keys]).encode())
            };
            if is_wrong(0.002) {
                send(Frame::Nil);
            }
            tracked.retain(|key, entry| {
                let has_changed = data.get(&**key) != entry.as_ref();
                let count =
                    usize::from(has_changed && !is_wrong(0.2)) + usize::from(is_wrong(0.02));
                (0..count).for_each(|_| send(Frame::texts([key])));
                !has_changed
            });
        }
    }
}
