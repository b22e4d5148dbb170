//! A waiter's node, from the request that creates it to the request that deletes it. A task of
//! the client takes care of the node, even if the caller has stopped waiting.

use std::future::pending;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::address::Root;
use super::error::Fault;
use super::heartbeat::Keeper;
use super::layout::Note;
use super::sequence::{Rank, rank};
use super::session::Session;
use crate::backend::EventSink;
use crate::options::NodeLayout;
use crate::protocol::messages::{AcquireMode, LockRequest, ReleaseReply};
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The pause before a request is repeated.
const AGAIN: Duration = Duration::from_millis(10);

/// The state of a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Its node is being created.
    Entering,
    /// Earlier waiters keep it out.
    Queued,
    /// It has a lease.
    Granted(Token),
    /// The lock isn't free, and the waiter may not wait.
    Busy,
    /// The lock's node needs a new counter before it can accept waiters.
    Full,
    /// Its session or its node is gone.
    Gone,
    /// The servers rejected the waiter, and it has no node.
    Refused(Fault),
}

/// The path of the locks, and the layout of their nodes.
pub(super) struct Layout {
    pub(super) root: Root,
    pub(super) nodes: NodeLayout,
}

/// A waiter and its node.
pub(super) struct Seat {
    waiter: Arc<LockRequest>,
    directory: String,
    standing: watch::Sender<Standing>,
    /// The result of deleting the node, or `None` before that.
    outcome: watch::Sender<Option<Result<ReleaseReply, Fault>>>,
    /// Cancelled when the waiter has to leave.
    leaving: CancellationToken,
    /// Cancelled when another program has deleted the node.
    dismissed: CancellationToken,
    path: OnceLock<String>,
    keeper: OnceLock<Weak<Keeper>>,
    /// True after a delete was sent while the session was certain to live.
    tried_in_time: AtomicBool,
}

impl Seat {
    pub(super) fn new(waiter: Arc<LockRequest>, directory: String) -> Self {
        Seat {
            waiter,
            directory,
            standing: watch::Sender::new(Standing::Entering),
            outcome: watch::Sender::new(None),
            leaving: CancellationToken::new(),
            dismissed: CancellationToken::new(),
            path: OnceLock::new(),
            keeper: OnceLock::new(),
            tried_in_time: AtomicBool::new(false),
        }
    }

    pub(super) fn owner(&self) -> OwnerId {
        self.waiter.owner
    }

    pub(super) fn limit(&self) -> u32 {
        self.waiter.limit
    }

    /// Returns the content of the node.
    pub(super) fn note(&self) -> Vec<u8> {
        Note::of(&self.waiter)
    }

    /// Returns the full path of the node, if it is already known.
    pub(super) fn path(&self) -> Option<&str> {
        self.path.get().map(String::as_str)
    }

    /// Returns the waiter's session, if it has one that hasn't ended.
    pub(super) fn keeper(&self) -> Option<Arc<Keeper>> {
        self.keeper.get()?.upgrade()
    }

    pub(super) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    pub(super) fn is_granted(&self) -> bool {
        !self.is_dismissed() && matches!(*self.standing.borrow(), Standing::Granted(_))
    }

    pub(super) fn is_dismissed(&self) -> bool {
        self.dismissed.is_cancelled()
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_cancelled()
    }

    /// Makes the waiter's task delete the node, as soon as there is one.
    pub(super) fn leave(&self) {
        self.leaving.cancel();
    }

    /// Notes that another program has deleted the node.
    pub(super) fn dismiss(&self) {
        self.dismissed.cancel();
    }

    /// Waits until the node has ended, and returns the result.
    pub(super) async fn outcome(&self) -> Result<ReleaseReply, Fault> {
        let mut outcome = self.outcome.subscribe();
        match outcome.wait_for(Option::is_some).await {
            Ok(outcome) => outcome.clone().unwrap_or(Err(Fault::Ended)),
            Err(_) => Err(Fault::Ended),
        }
    }

    /// Returns true if a caller waits for the outcome.
    pub(super) fn is_awaited(&self) -> bool {
        self.outcome.receiver_count() > 0
    }

    fn stand(&self, standing: Standing, events: &dyn EventSink) {
        let is_news = !matches!(standing, Standing::Entering | Standing::Queued);
        self.standing.send_replace(standing);
        if is_news {
            events.changed(self.owner());
        }
    }

    fn settle(&self, outcome: Result<ReleaseReply, Fault>) {
        self.outcome.send_if_modified(|known| {
            let is_new = known.is_none();
            if is_new {
                *known = Some(outcome);
            }
            is_new
        });
    }

    /// Rejects the waiter because of this fault, before it has a lease.
    pub(super) fn refuse(&self, fault: Fault) {
        self.standing.send_replace(Standing::Refused(fault));
        self.settle(Ok(ReleaseReply::Lost));
    }
}

/// Takes care of the waiter's node, until the node or the session ends.
pub(super) async fn occupy(
    seat: &Arc<Seat>,
    keeper: &Arc<Keeper>,
    layout: &Layout,
    mode: AcquireMode,
    events: &dyn EventSink,
) {
    let _ = seat.keeper.set(Arc::downgrade(keeper));
    let visit = Visit { seat, keeper, layout, mode, events, directory: &seat.directory };
    tokio::select! {
        biased;
        () = visit.run() => {}
        () = keeper.over() => {
            // The node ends with the session, so there is nothing to delete.
            if seat.is_granted() && !seat.is_leaving() {
                events.revoked(seat.owner());
            }
            seat.stand(Standing::Gone, events);
            let in_time = seat.tried_in_time.load(Ordering::Acquire);
            seat.settle(Ok(if in_time { ReleaseReply::Released } else { ReleaseReply::Lost }));
        }
    }
    keeper.left(seat.owner());
}

/// The work on a waiter's node in one session.
pub(super) struct Visit<'a> {
    pub(super) seat: &'a Arc<Seat>,
    pub(super) keeper: &'a Arc<Keeper>,
    pub(super) layout: &'a Layout,
    mode: AcquireMode,
    events: &'a dyn EventSink,
    pub(super) directory: &'a str,
}

/// The result of waiting for earlier waiters.
enum Turn {
    Granted,
    Vanished,
    Busy,
    Full,
    Refused(Fault),
}

impl Visit<'_> {
    pub(super) fn session(&self) -> &Session {
        &self.keeper.session
    }

    async fn run(&self) {
        let (path, node, children) = match self.enter().await {
            Ok(Some(entered)) => entered,
            Ok(None) => {
                self.stand(Standing::Gone);
                return self.seat.settle(Ok(ReleaseReply::Released));
            }
            Err(fault) => return self.seat.refuse(fault),
        };
        let Some(token) = u64::try_from(node.created).ok().and_then(Token::new) else {
            // Servers before 3.5 don't return this number. They don't support containers either.
            let _ = self.leave(&path).await;
            return self.seat.refuse(Fault::Unimplemented);
        };
        let _ = self.seat.path.set(path.clone());
        self.keeper.seated(self.seat);
        let turn = tokio::select! {
            biased;
            () = self.seat.leaving.cancelled() => None,
            () = self.seat.dismissed.cancelled() => Some(Turn::Vanished),
            turn = self.turn(&path, children) => Some(turn),
        };
        let is_full = matches!(turn, Some(Turn::Full));
        let after = match turn {
            Some(Turn::Granted) => {
                self.stand(Standing::Granted(token));
                tokio::select! {
                    biased;
                    () = self.seat.leaving.cancelled() => {}
                    () = self.seat.dismissed.cancelled() => self.stand(Standing::Gone),
                }
                self.seat.leaving.cancelled().await;
                None
            }
            Some(Turn::Vanished) => {
                self.stand(Standing::Gone);
                None
            }
            Some(Turn::Full) if self.mode != AcquireMode::Try => Some(Standing::Full),
            Some(Turn::Full | Turn::Busy) => Some(Standing::Busy),
            Some(Turn::Refused(fault)) => Some(Standing::Refused(fault)),
            None => None,
        };
        self.keeper.left(self.seat.owner());
        let outcome = self.leave(&path).await;
        if is_full {
            self.restart_counter().await;
        }
        self.stand(after.unwrap_or(Standing::Gone));
        self.seat.settle(outcome);
    }

    pub(super) fn stand(&self, standing: Standing) {
        self.seat.stand(standing, self.events);
    }

    pub(super) async fn pause(&self) {
        tokio::time::sleep(AGAIN).await;
    }

    pub(super) async fn connected(&self) {
        if self.session().connected().await.is_err() {
            pending().await
        }
    }

    /// Waits until the earlier waiters leave room.
    async fn turn(&self, path: &str, mut listed: Option<Vec<String>>) -> Turn {
        let mine = path.rsplit('/').next().unwrap_or(path);
        let mut watches: Vec<(String, Pin<Box<_>>)> = Vec::new();
        loop {
            let children = match listed.take() {
                Some(children) => children,
                None => {
                    self.connected().await;
                    match self.session().list(self.directory).await {
                        Ok(children) => children,
                        Err(Fault::NoNode) => return Turn::Vanished,
                        Err(Fault::ReplyLost) => {
                            self.pause().await;
                            continue;
                        }
                        Err(Fault::Ended) => return pending().await,
                        Err(fault) => return Turn::Refused(fault),
                    }
                }
            };
            match rank(mine, children) {
                Rank::Holds => return Turn::Granted,
                Rank::Missing => return Turn::Vanished,
                Rank::Full => return Turn::Full,
                Rank::Behind(_) if self.mode == AcquireMode::Try => return Turn::Busy,
                Rank::Behind(children) => {
                    self.stand(Standing::Queued);
                    // Waiters that are still in the way stay watched.
                    watches.retain(|(child, _)| children.contains(child));
                    for child in children {
                        if !watches.iter().any(|(watched, _)| *watched == child) {
                            let path = format!("{}/{child}", self.directory);
                            watches.push((child, Box::pin(self.gone(path))));
                        }
                    }
                    let gone = select_all(watches.iter_mut().map(|(_, gone)| gone.as_mut()));
                    let (gone, at, _) = gone.await;
                    drop(watches.swap_remove(at));
                    if let Err(fault) = gone {
                        return Turn::Refused(fault);
                    }
                    // A deleted node doesn't prove that it's this waiter's turn. Its waiter
                    // may have given up behind the holder. An administrator may also have deleted
                    // this waiter's node. So the next list decides.
                }
            }
        }
    }

    /// Returns when this node is gone. Sets a new watch after each reconnect, because a watch is
    /// only reliable on its own connection.
    async fn gone(&self, path: String) -> Result<(), Fault> {
        let mut reconnects = self.keeper.reconnects();
        loop {
            self.connected().await;
            reconnects.mark_unchanged();
            let watch = match self.session().watch(&path).await {
                Ok((true, watch)) => watch,
                Ok((false, _)) => return Ok(()),
                Err(Fault::ReplyLost) => {
                    self.pause().await;
                    continue;
                }
                Err(Fault::Ended) => return pending().await,
                Err(fault) => return Err(fault),
            };
            // This drops the old watch before the next one is set. Otherwise, the request that
            // removes the old watch would remove the new one too.
            let is_gone = tokio::select! {
                is_gone = watch.gone() => is_gone,
                _ = reconnects.changed() => false,
            };
            if is_gone {
                return Ok(());
            }
        }
    }

    /// Gives the lock's node a new counter. This fails while the node has other waiters.
    async fn restart_counter(&self) {
        if let Err(fault) = self.session().replace(self.directory).await {
            tracing::warn!(
                node = self.directory,
                ?fault,
                "the counter of a lock's node is used up: new waiters wait until the node is empty and replaced"
            );
        }
    }

    /// Deletes the node. Repeats the request until the servers answer.
    async fn leave(&self, path: &str) -> Result<ReleaseReply, Fault> {
        loop {
            self.connected().await;
            let sent = Instant::now();
            // This is stored before the answer comes, because the session may end first.
            let in_time = sent < self.keeper.deadline();
            let tried_before = self.seat.tried_in_time.fetch_or(in_time, Ordering::AcqRel);
            match self.session().delete(path).await {
                Ok(()) => {
                    self.keeper.written(sent);
                    return Ok(ReleaseReply::Released);
                }
                Err(Fault::NoNode) => {
                    self.keeper.written(sent);
                    return Ok(if tried_before {
                        ReleaseReply::Released
                    } else {
                        ReleaseReply::Lost
                    });
                }
                Err(Fault::ReplyLost) => self.pause().await,
                Err(Fault::Ended) => return pending().await,
                Err(fault) => return Err(fault),
            }
        }
    }
}
