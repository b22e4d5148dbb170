//! Keeps one session alive, and calculates how long the session and its leases are certain to live.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::address::Root;
use super::deadline::Stamps;
use super::error::Fault;
use super::node::Seat;
use super::session::{Line, Node, Session};
use crate::backend::EventSink;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

/// The maximum number of nodes that one write checks.
const CHECKED_AT_ONCE: usize = 200;
/// The maximum number of lock directories in `deletable`.
const REMEMBERED: usize = 4_096;
/// The name of a node that never exists. Deleting it still counts as a write.
pub(super) const NOBODY: &str = "~fl-beat";

/// A session that is kept alive.
pub(super) struct Keeper {
    pub(super) session: Session,
    root: Root,
    events: Arc<dyn EventSink>,
    stamps: Mutex<Stamps>,
    seats: Mutex<HashMap<OwnerId, Arc<Seat>>>,
    beats: watch::Sender<Beats>,
    bell: Notify,
    reconnects: watch::Sender<u64>,
    over: CancellationToken,
    /// The directories in which this client may delete nodes.
    deletable: Mutex<HashSet<String>>,
    /// The leader's wall clock in milliseconds, and the local instant that belongs to it. It is
    /// only for display.
    wall_clock: Mutex<Option<(i64, Instant)>>,
}

/// Counts beats, so that a caller can wait for a beat that begins after its call.
#[derive(Clone, Copy, Default)]
struct Beats {
    begun: u64,
    answered: u64,
}

impl Keeper {
    pub(super) fn new(
        session: Session,
        ttl: Duration,
        root: Root,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let stamps = Stamps::new(session.opened(), session.timeout(), ttl);
        Keeper {
            session,
            root,
            events,
            stamps: Mutex::new(stamps),
            seats: Mutex::default(),
            beats: watch::Sender::new(Beats::default()),
            bell: Notify::new(),
            reconnects: watch::Sender::new(0),
            over: CancellationToken::new(),
            deletable: Mutex::default(),
            wall_clock: Mutex::default(),
        }
    }

    /// Keeps the session alive. Returns when the session has ended.
    pub(super) async fn run(&self) {
        let mut lines = self.session.lines();
        let mut line = self.session.line();
        let mut next = self.session.opened().plus(self.beat_period());
        loop {
            let is_up = line == Line::Up;
            let wait = Instant::now().until(next);
            let is_due = tokio::select! {
                () = self.over.cancelled() => return,
                changed = lines.next() => {
                    line = changed;
                    match line {
                        Line::Ended => return self.end(),
                        Line::Down => false,
                        Line::Up => {
                            self.reconnected().await;
                            true
                        }
                    }
                }
                () = self.bell.notified(), if is_up => true,
                () = tokio::time::sleep(wait), if is_up => true,
            };
            if is_due {
                next = Instant::now().plus(self.beat_period());
                tokio::select! {
                    () = self.over.cancelled() => return,
                    () = self.beat() => {}
                }
            }
        }
    }

    /// Stops keeping the session alive, and notifies all its waiters.
    pub(super) fn end(&self) {
        self.over.cancel();
    }

    pub(super) async fn over(&self) {
        self.over.cancelled().await;
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.over.is_cancelled() && self.session.line() == Line::Up
    }

    /// Gives up this session forever, because it doesn't contain this client's nodes.
    pub(super) fn abandon(&self, why: &str) {
        tracing::error!(session = self.session.id(), why, "a ZooKeeper session was abandoned");
        self.end();
    }

    /// Returns a counter that increases with each reconnect.
    pub(super) fn reconnects(&self) -> watch::Receiver<u64> {
        self.reconnects.subscribe()
    }

    /// Records that a write sent at `sent` was answered.
    pub(super) fn written(&self, sent: Instant) {
        locked(&self.stamps).answered(sent);
    }

    pub(super) fn beat_period(&self) -> Duration {
        locked(&self.stamps).beat_period()
    }

    /// Returns the instant until which the session and its leases are certain to live.
    pub(super) fn deadline(&self) -> Instant {
        locked(&self.stamps).deadline()
    }

    /// Returns the deadline as soon as it is far enough away for a new lease. Fails if the session
    /// ends first.
    pub(super) async fn lasting(&self) -> Result<Instant, Fault> {
        let period = self.beat_period();
        loop {
            if self.over.is_cancelled() {
                return Err(Fault::Ended);
            }
            let deadline = self.deadline();
            if Instant::now().until(deadline) >= period {
                return Ok(deadline);
            }
            self.fresh_beat().await?;
            if Instant::now().until(self.deadline()) < period {
                // Two writes in quick succession prove nothing.
                tokio::time::sleep(period / 4).await;
            }
        }
    }

    /// Returns when a beat that began after this call has been answered.
    pub(super) async fn fresh_beat(&self) -> Result<(), Fault> {
        let mut beats = self.beats.subscribe();
        let wanted = beats.borrow().begun + 1;
        self.bell.notify_one();
        tokio::select! {
            () = self.over.cancelled() => Err(Fault::Ended),
            answered = beats.wait_for(|beats| beats.answered >= wanted) => match answered {
                Ok(_) => Ok(()),
                Err(_) => Err(Fault::Ended),
            },
        }
    }

    /// Adds a waiter that has a node now.
    pub(super) fn seated(&self, seat: &Arc<Seat>) {
        locked(&self.seats).insert(seat.owner(), seat.clone());
    }

    pub(super) fn left(&self, owner: OwnerId) {
        locked(&self.seats).remove(&owner);
    }

    /// Sends a write that passes through the leader's log. If there are leases, the write checks
    /// their nodes, and so finds deleted ones.
    async fn beat(&self) {
        let mut number = 0;
        self.beats.send_modify(|beats| {
            beats.begun += 1;
            number = beats.begun;
        });
        let held = self.seats_where(|seat| seat.is_granted() && !seat.is_leaving());
        let answered = if held.is_empty() {
            let nobody = self.root.child(NOBODY);
            let sent = Instant::now();
            match self.session.delete(&nobody).await {
                Ok(()) => Ok(()),
                Err(fault) if fault.is_answer_to_a_write() => Ok(()),
                Err(fault) => Err(fault),
            }
            .map(|()| self.written(sent))
        } else {
            let checks = held.chunks(CHECKED_AT_ONCE).map(|seats| self.check(seats));
            join_all(checks).await.into_iter().collect()
        };
        if let Err(fault) = answered {
            tracing::debug!(?fault, "a beat of a ZooKeeper session was not answered");
            return;
        }
        let deadline = self.deadline();
        for seat in held {
            self.events.extended(seat.owner(), deadline);
        }
        // This repeats earlier notices. A lease that has just begun may have missed the first one.
        for seat in self.seats_where(|seat| seat.is_dismissed() && !seat.is_leaving()) {
            self.events.revoked(seat.owner());
        }
        self.beats.send_modify(|beats| beats.answered = number);
    }

    async fn check(&self, seats: &[Arc<Seat>]) -> Result<(), Fault> {
        let mut seats: Vec<&Arc<Seat>> = seats.iter().collect();
        loop {
            let paths: Vec<&str> = seats.iter().filter_map(|seat| seat.path()).collect();
            if paths.is_empty() {
                return Ok(());
            }
            let sent = Instant::now();
            match self.session.check(&paths).await {
                Ok(()) => {
                    self.written(sent);
                    return Ok(());
                }
                Err((Some(index), fault)) if index < seats.len() => {
                    self.written(sent);
                    let seat = seats.remove(index);
                    if fault == Fault::NoNode {
                        self.vanished(seat);
                    }
                }
                Err((_, fault)) => return Err(fault),
            }
        }
    }

    /// Ends a lease because its node was deleted.
    fn vanished(&self, seat: &Seat) {
        // The waiter's own release may have deleted the node after the check began.
        if !seat.is_leaving() {
            seat.dismiss();
            self.events.revoked(seat.owner());
        }
    }

    /// Checks after a reconnect that the session is still the same. Some imitations of ZooKeeper
    /// start another session, and the client crate accepts it silently.
    async fn reconnected(&self) {
        let seats = self.seats_where(|seat| !seat.is_leaving());
        let nodes = match self.session.ephemerals(self.root.path()).await {
            Ok(nodes) => nodes.into_iter().collect::<HashSet<_>>(),
            // Servers before 3.6 don't know this request.
            Err(_) => match self.present(&seats).await {
                Ok(nodes) => nodes,
                // The connection is down again, or the session has ended. `run` handles both.
                Err(_) => return,
            },
        };
        let (present, missing): (Vec<_>, Vec<_>) =
            seats.iter().partition(|seat| seat.path().is_none_or(|path| nodes.contains(path)));
        if present.is_empty() && !missing.is_empty() {
            for seat in missing {
                self.events.revoked(seat.owner());
            }
            return self.abandon("it has none of our nodes after a reconnect");
        }
        missing.into_iter().for_each(|seat| self.vanished(seat));
        self.reconnects.send_modify(|count| *count += 1);
    }

    /// Returns the waiters' nodes that still exist and belong to this session.
    async fn present(&self, seats: &[Arc<Seat>]) -> Result<HashSet<String>, Fault> {
        let mut present = HashSet::new();
        for path in seats.iter().filter_map(|seat| seat.path()) {
            let node = self.session.exists(path).await?;
            if node.is_some_and(|node| node.owner == self.session.id()) {
                present.insert(path.to_owned());
            }
        }
        Ok(present)
    }

    fn seats_where(&self, wanted: impl Fn(&Seat) -> bool) -> Vec<Arc<Seat>> {
        locked(&self.seats).values().filter(|seat| wanted(seat)).cloned().collect()
    }

    pub(super) fn may_delete_in(&self, directory: &str) -> bool {
        locked(&self.deletable).contains(directory)
    }

    pub(super) fn found_deletable(&self, directory: &str) {
        let mut known = locked(&self.deletable);
        if known.len() >= REMEMBERED {
            known.clear();
        }
        known.insert(directory.to_owned());
    }

    /// Records the creation time of a node. The request was sent at `sent`.
    pub(super) fn created(&self, node: Node, sent: Instant) {
        *locked(&self.wall_clock) = Some((node.created_at, sent));
    }

    /// Returns the leader's wall clock in milliseconds, if it is known.
    pub(super) fn wall_clock(&self) -> Option<i64> {
        let (millis, at) = (*locked(&self.wall_clock))?;
        Some(millis + i64::try_from(at.until(Instant::now()).as_millis()).ok()?)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that can panic runs under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
