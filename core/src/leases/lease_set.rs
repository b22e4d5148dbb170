//! The leases of one acquire: one for each name of its lock.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::client_inner::ClientInner;
use super::held_lease::{HeldLease, LeaseEnd};
use crate::error::{Error, ErrorKind};
use crate::protocol::lease::{Event, State};
use crate::protocol::loss::LossCause;
use crate::runtime::clock::Instant;

/// One or more leases. The holder has all of them or none.
#[derive(Clone)]
pub(crate) struct LeaseSet(pub(super) Vec<Arc<HeldLease>>);

impl LeaseSet {
    pub(crate) fn new(held: Arc<HeldLease>) -> Self {
        LeaseSet(vec![held])
    }

    pub(crate) fn first(&self) -> &HeldLease {
        &self.0[0]
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<HeldLease>> {
        self.0.iter()
    }

    /// Returns a lease that was lost first, if there is one.
    pub(crate) fn find_lost(&self) -> Option<&HeldLease> {
        if self.is_known_as_held() {
            return None;
        }
        self.0.iter().find(|held| held.loss_cause().is_some()).map(|held| &**held)
    }

    /// Works like [`find_lost`](Self::find_lost), for a result that the holder gets to see.
    pub(crate) fn report_loss(&self) -> Option<&HeldLease> {
        let lost = self.find_lost()?;
        self.0.iter().for_each(|held| _ = held.handle(Event::Told, Instant::now()));
        Some(lost)
    }

    /// Works like [`ended`](Self::ended), for a result that the holder gets to see.
    pub(crate) async fn report_end(&self) -> LeaseEnd {
        let end = self.ended().await;
        self.report_loss();
        end
    }

    /// Returns the error that explains the loss, if a lease was lost.
    pub(crate) fn lost_error(&self) -> Option<Error> {
        self.describe_loss(|cause| {
            format!(
                "the lease is lost because {cause}; others may hold the lock now, so stop the work that it protects"
            )
        })
    }

    /// Returns the error for a release whose outcome the server can no longer tell.
    pub(super) fn unknown_outcome_error(&self) -> Option<Error> {
        self.describe_loss(|cause| {
            format!(
                "others may have held the lock during your work, or hold it now (outcome unknown): the release found no record of the lease, because {cause}"
            )
        })
    }

    fn describe_loss(&self, message: impl FnOnce(&LossCause) -> String) -> Option<Error> {
        let held = self.report_loss()?;
        Some(Error::new(ErrorKind::Lost, message(held.loss_cause()?)).for_lock(&held.waiter.name))
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_known_as_held() || self.0.iter().all(|held| held.is_held())
    }

    fn is_known_as_held(&self) -> bool {
        let status = self.first().set_status.get();
        status.is_some_and(|status| status.are_all_held(|| self.deadline()))
    }

    /// Returns the lease of a name. The leases are sorted by their names.
    pub(crate) fn get(&self, name: &str) -> Option<&HeldLease> {
        let index = self.0.binary_search_by_key(&name, |held| held.waiter.name.as_str());
        Some(&self.0[index.ok()?])
    }

    /// Returns the state of the whole set, which is [`State::Lost`] if any lease is lost.
    pub(crate) fn state(&self) -> State {
        match self.find_lost() {
            Some(_) => State::Lost,
            None => self.first().state(),
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.0.iter().map(|held| held.deadline()).min().unwrap_or(Instant::NEVER)
    }

    /// Disables `min_hold`, so that a release starts no cooldown.
    pub(crate) fn skip_min_hold(&self) {
        self.0.iter().for_each(|held| held.machine().deadline.skip_min_hold());
    }

    /// Waits until one of the leases ends. Cancel-safe.
    async fn ended(&self) -> LeaseEnd {
        if let [held] = &*self.0 {
            return held.ended().await;
        }
        // Each lease wakes at its old deadline, which must not poll all the others.
        FuturesUnordered::from_iter(self.0.iter().map(|held| held.ended())).next().await;
        if self.find_lost().is_some() { LeaseEnd::Lost } else { LeaseEnd::Released }
    }

    /// Tells the other leases as soon as one is lost. The holder may still be working, so their names
    /// stay locked until it releases them, or until their deadlines.
    pub(crate) fn run_out_after_loss(&self, client: &ClientInner) {
        let leases = self.clone();
        client.engine.spawn(async move {
            if leases.ended().await == LeaseEnd::Lost {
                let is_kept = leases.iter().any(|held| held.state() == State::Kept);
                let event = Event::OtherNameLost { is_kept };
                leases.iter().for_each(|held| _ = held.handle(event, Instant::now()));
            }
        });
    }
}
