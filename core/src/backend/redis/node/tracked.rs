//! Sends renewals on the connection that [tracks](super::tracking) their keys.
//!
//! Redis 7 reports no change that this connection's scripts make, and the script reads its key after
//! the write. So a renewal costs no message and no read. The main connection tracks nothing, because
//! the server would then remember each key that an acquire has read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redis::Pipeline;
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;

use super::session::Session;
use super::{Lane, Node};
use crate::backend::redis::error::RequestError;
use crate::backend::redis::link::connection::Replies;
use crate::runtime::clock::{Instant, with_timeout};

/// The least time between two connections that replace one to another run. An address with several
/// servers would otherwise get a connection for each renewal.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(10);
/// The most names whose reads don't wait for renewals, because they cost less than a wait would.
const MAX_PROMPT_READS: usize = 16;
/// The longest time for which a read lets renewals go first, because one of them may hang.
const MAX_READ_DELAY: Duration = Duration::from_secs(1);

pub(super) struct TrackedConnection {
    pub(super) session: Session,
    /// The name of the run that the connection leads to, if the server tells it.
    run_name: Option<String>,
    renewals: TaskTracker,
    /// Tells the connection's task to open another one.
    pub(super) outdated: Notify,
}

impl Node {
    /// Offers a connection to the renewals, until the result is dropped.
    pub(super) fn offer_tracked(
        &self,
        session: Session,
        run_name: Option<String>,
    ) -> Arc<TrackedConnection> {
        let (renewals, outdated) = (TaskTracker::new(), Notify::new());
        renewals.close();
        let tracked = Arc::new(TrackedConnection { session, run_name, renewals, outdated });
        *self.tracked.lock() = Arc::downgrade(&tracked);
        tracked
    }

    /// Returns the tracking connection, if it leads to the same run as `usual`.
    pub(super) fn tracked_twin(&self, usual: &Session) -> Option<Arc<TrackedConnection>> {
        let primary = usual.primary()?;
        let tracked =
            self.tracked.lock().upgrade().filter(|it| it.session.address() == usual.address())?;
        if tracked.run_name.as_ref() == primary.answer.as_ref().map(|it| &it.name) {
            return Some(tracked);
        }
        let (now, next) = (Instant::now(), &primary.next_tracking_replacement);
        if next.load(Ordering::Relaxed) <= now.as_nanos() {
            next.store(now.plus(REPLACEMENT_INTERVAL).as_nanos(), Ordering::Relaxed);
            tracked.outdated.notify_one();
        }
        None
    }
}

impl TrackedConnection {
    /// Sends renewals in the place of the `usual` connection. Urgent ones stay on that connection,
    /// because only it has probes.
    pub(super) async fn renew(
        &self,
        node: &Node,
        lane: Lane,
        usual: &Session,
        commands: &Pipeline,
        is_urgent: bool,
    ) -> Result<Replies, RequestError> {
        let _in_flight = self.renewals.token();
        if is_urgent || !self.session.is_usable() {
            let replies = node.send_and_confirm(lane, usual, commands).await?;
            if !self.session.is_usable() {
                self.outdated.notify_one();
            }
            return Ok(replies);
        }
        let replies =
            usual.share_timeout(node.send_and_confirm(lane, &self.session, commands)).await;
        let errors = replies.iter().flatten().filter_map(|reply| reply.as_ref().err());
        errors.chain(replies.as_ref().err()).for_each(|error| usual.observe_rejection(error));
        replies
    }

    /// Makes the read of many names wait until no renewal to this server is in flight.
    pub(super) async fn give_way(&self, names: usize) {
        if names > MAX_PROMPT_READS {
            with_timeout(MAX_READ_DELAY, self.renewals.wait()).await;
        }
    }
}
