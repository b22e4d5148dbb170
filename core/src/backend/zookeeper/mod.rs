//! Locks in ZooKeeper 3.6 or later. Each waiter has an ephemeral sequential node below a
//! container with the lock's name. The waiters with the lowest numbers hold the lock.
//!
//! All locks of one ttl share a *session* with that timeout. A write every quarter of the timeout
//! keeps the session alive, regardless of the number of leases. `deadline.rs` calculates how long
//! its leases are certain to last.
//!
//! A task ([`node`]) takes care of each waiter's node until the node's end, so a cancelled call
//! leaves nothing behind. Only `session.rs` uses the client crate.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;

use self::address::{Address, Root};
use self::error::{Ensemble, Fault};
use self::node::{Layout, Seat, Standing};
use self::pool::Sessions;
use self::session::Approach;
use crate::backend::{Backend, EventSink, ReplyFuture};
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::Result;
use crate::name::Name;
use crate::options::LockOptions;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, Queued, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;

mod address;
mod create;
mod deadline;
mod error;
mod escape;
mod guarantees;
mod heartbeat;
mod inspect;
mod layout;
mod node;
mod pool;
mod sequence;
mod session;
#[cfg(test)]
mod tests;
mod tls;

/// The time that the result of an ended waiter is kept. A caller that gave up waiting may ask
/// again.
const REMEMBERED: Duration = Duration::from_secs(30);

/// The backend for ZooKeeper.
pub(super) struct ZooKeeper {
    shared: Arc<Shared>,
}

/// The state that requests share. A request may outlive its [`ZooKeeper`].
struct Shared {
    ensemble: Ensemble,
    layout: Layout,
    sessions: Arc<Sessions>,
    events: Arc<dyn EventSink>,
    seats: Mutex<HashMap<OwnerId, Arc<Seat>>>,
}

impl ZooKeeper {
    /// Checks the settings, then opens the session of the default ttl.
    pub(super) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let zookeeper = Self::new(target, settings, events)?;
        let shared = &zookeeper.shared;
        let session = shared.sessions.take(LockOptions::default().ttl);
        session.keeper().await.map_err(|fault| shared.ensemble.explain(&fault))?;
        drop(session);
        Ok(zookeeper)
    }

    /// Checks the settings. Does no network I/O yet.
    pub(super) fn new(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let address = Address::parse(target)?;
        let root = Root::new(&settings.root, &address.chroot)?;
        let ensemble = Ensemble::new(&address.hosts);
        let approach = Approach::new(address, settings)?;
        let sessions =
            Sessions::new(approach, root.clone(), events.clone(), settings.connect_timeout);
        let shared = Shared {
            ensemble,
            layout: Layout { root, nodes: settings.node_layout },
            sessions: Arc::new(sessions),
            events,
            seats: Mutex::default(),
        };
        Ok(ZooKeeper { shared: Arc::new(shared) })
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        drop(self.shared.sessions.close());
    }
}

impl Backend for ZooKeeper {
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let shared = self.shared.clone();
        match shared.seat(waiter, mode) {
            Ok(Some(seat)) => Box::pin(async move { shared.look(&seat).await }),
            Ok(None) => Box::pin(std::future::ready(Ok(AcquireReply::Gone))),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        _: Option<crate::Token>,
        _: bool,
    ) -> ReplyFuture<ReleaseReply> {
        let shared = self.shared.clone();
        let owner = waiter.owner;
        let seat = shared.seats().get(&owner).cloned();
        let Some(seat) = seat else {
            return Box::pin(std::future::ready(Ok(ReleaseReply::Unknown)));
        };
        seat.leave();
        Box::pin(async move {
            let outcome = seat.outcome().await;
            shared.forget(&seat);
            outcome.map_err(|fault| shared.ensemble.explain(&fault))
        })
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let renewals = leases.iter().map(|lease| shared.renew(lease.waiter.owner));
            Ok(futures_util::future::join_all(renewals).await)
        })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let shared = self.shared.clone();
        let name = name.clone();
        Box::pin(async move { shared.inspect(&name).await })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.list().await })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let shared = self.shared.clone();
        let name = name.clone();
        Box::pin(async move { shared.force_release(&name).await })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.guarantees().await })
    }

    fn close(&self) -> ReplyFuture<()> {
        Box::pin(self.shared.sessions.close().map(Ok))
    }
}

impl Shared {
    /// Returns the seat of this waiter. Creates it if the look may introduce the waiter.
    fn seat(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
    ) -> Result<Option<Arc<Seat>>> {
        let mut seats = self.seats();
        if let Some(seat) = seats.get(&waiter.owner) {
            return Ok(Some(seat.clone()));
        }
        if mode == AcquireMode::Poll {
            return Ok(None);
        }
        let directory = self.layout.root.directory(&waiter.name)?;
        let seat = Arc::new(Seat::new(waiter.clone(), directory));
        seats.insert(waiter.owner, seat.clone());
        self.sessions.runtime().spawn(self.clone().occupy(seat.clone(), waiter.ttl, mode));
        Ok(Some(seat))
    }

    async fn occupy(self: Arc<Self>, seat: Arc<Seat>, ttl: Duration, mode: AcquireMode) {
        let session = self.sessions.take(ttl);
        match session.keeper().await {
            Ok(keeper) => {
                node::occupy(&seat, &keeper, &self.layout, mode, &*self.events).await;
            }
            Err(fault) => seat.refuse(fault),
        }
        drop(session);
        if seat.is_leaving() && !seat.is_awaited() {
            tokio::time::sleep(REMEMBERED).await;
            self.forget(&seat);
        }
    }

    /// Returns the answer to a look from the state of the seat. Other tasks send the requests.
    async fn look(&self, seat: &Arc<Seat>) -> Result<AcquireReply> {
        let mut standing = seat.standing();
        loop {
            let now = standing.borrow_and_update().clone();
            let look = match (now, seat.keeper()) {
                (Standing::Queued, Some(keeper)) => {
                    if !keeper.is_connected() {
                        // During an outage, the caller gets no answer, and so finds out about the
                        // outage.
                        let is_over = tokio::select! {
                            connected = keeper.session.connected() => connected.is_err(),
                            _ = standing.changed() => false,
                        };
                        if is_over {
                            let _ = standing.changed().await;
                        }
                        continue;
                    }
                    AcquireReply::Queued(Queued {
                        remaining: None,
                        min_token: 1,
                        first: false,
                        foreign: false,
                    })
                }
                (Standing::Granted(token), Some(keeper)) => {
                    let deadline = tokio::select! {
                        deadline = keeper.lasting() => deadline,
                        _ = standing.changed() => continue,
                    };
                    match deadline {
                        Ok(deadline) if seat.is_granted() => {
                            return Ok(AcquireReply::Granted(token, Validity::Until(deadline)));
                        }
                        _ => {
                            let _ = standing.changed().await;
                            continue;
                        }
                    }
                }
                (Standing::Busy, _) => AcquireReply::Busy,
                (Standing::Full, _) => AcquireReply::Full,
                (Standing::Gone, _) => AcquireReply::Gone,
                (Standing::Refused(fault), _) => {
                    self.dismiss(seat);
                    return Err(self.ensemble.explain(&fault));
                }
                (Standing::Entering, _) | (_, None) => {
                    let _ = standing.changed().await;
                    continue;
                }
            };
            if matches!(look, AcquireReply::Busy | AcquireReply::Gone | AcquireReply::Full) {
                self.dismiss(seat);
            }
            return Ok(look);
        }
    }

    /// Removes a seat after a final answer. The caller doesn't ask for it again.
    fn dismiss(&self, seat: &Arc<Seat>) {
        seat.leave();
        self.forget(seat);
    }

    fn forget(&self, seat: &Arc<Seat>) {
        let mut seats = self.seats();
        // After `AcquireReply::Full`, a new seat can have the same owner id.
        if seats.get(&seat.owner()).is_some_and(|known| Arc::ptr_eq(known, seat)) {
            seats.remove(&seat.owner());
        }
    }

    /// Sends a write in the lease's session now, and returns the new deadline.
    async fn renew(&self, owner: OwnerId) -> Result<RenewReply> {
        let seat = self.seats().get(&owner).cloned();
        let Some((seat, keeper)) = seat.and_then(|seat| Some((seat.clone(), seat.keeper()?)))
        else {
            return Ok(RenewReply::Lost);
        };
        match keeper.fresh_beat().await {
            Ok(()) if seat.is_granted() && !seat.is_leaving() => {
                Ok(RenewReply::Renewed(Validity::Until(keeper.deadline())))
            }
            Ok(()) | Err(Fault::Ended) => Ok(RenewReply::Lost),
            Err(fault) => Err(self.ensemble.explain(&fault)),
        }
    }

    fn seats(&self) -> MutexGuard<'_, HashMap<OwnerId, Arc<Seat>>> {
        // No user code runs under this lock, so a poisoned map is still consistent.
        self.seats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
