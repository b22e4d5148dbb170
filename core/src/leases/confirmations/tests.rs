//! Tests of the confirmations of one grant. Each test polls their task, and plays the backend.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::{Fuse, LocalBoxFuture};
use tokio::sync::oneshot::{self, Sender};

use super::*;
use crate::backend::testing::ms;
use crate::backend::{Backend, ReplyFuture};
use crate::config::settings::BackendKind;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::name::Name;
use crate::options::{ClientOptions, LockOptions};
use crate::protocol::lease::LeaseMachine;
use crate::protocol::messages::ReleaseReply::{Lost, Released};
use crate::protocol::messages::{AcquireMode, AcquireReply, FollowerGrants, LockRequest, Release};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::protocol::waiter::Grant;
use crate::runtime::clock::Instant;
use crate::runtime::engine::Engine;

/// Longer than any test, so that no request is repeated.
const HOUR: Duration = Duration::from_secs(3_600);
/// Shorter than the limit of `make mutants`, so that a hang counts as a failure there.
const HANG_TIMEOUT: Duration = Duration::from_secs(15);
const FOUND: Result<RenewReply> = Ok(RenewReply::Renewed(Validity::FullTtl));

/// The requests that wait for the test's reply.
struct Requests<T>(Mutex<VecDeque<Sender<Result<T>>>>);

impl<T: Send + 'static> Requests<T> {
    fn add(&self) -> ReplyFuture<T> {
        let (sender, reply) = oneshot::channel();
        self.0.lock().push_back(sender);
        Box::pin(reply.map(|reply| reply.unwrap_or_else(|_| Err(Error::closed()))))
    }

    fn take(&self) -> Option<Sender<Result<T>>> {
        self.0.lock().pop_front()
    }
}

struct ManualBackend {
    renewals: Requests<RenewReply>,
    releases: Requests<ReleaseReply>,
}

impl Backend for ManualBackend {
    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        assert!(matches!(leases[..], [Renewal { is_confirmation: true, .. }]));
        Box::pin(self.renewals.add().map(|reply| Ok(vec![reply])))
    }

    fn release(&self, _: Release) -> ReplyFuture<ReleaseReply> {
        self.releases.add()
    }

    fn acquire(
        &self,
        _: &Arc<LockRequest>,
        _: AcquireMode,
        _: &[Arc<LockRequest>],
    ) -> ReplyFuture<(AcquireReply, FollowerGrants)> {
        unreachable!()
    }

    fn inspect(&self, _: &Name) -> ReplyFuture<LockInfo> {
        unreachable!()
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        unreachable!()
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        unreachable!()
    }

    fn force_release(&self, _: &Name, _: Option<Token>) -> ReplyFuture<bool> {
        unreachable!()
    }

    fn close(&self) -> ReplyFuture<()> {
        unreachable!()
    }
}

/// One grant, whose callers have the tokens 1, 2 and so on.
struct Fixture {
    confirmations: Arc<Confirmations>,
    backend: Arc<ManualBackend>,
    client: Arc<ClientInner>,
    held: Arc<HeldLease>,
    task: Fuse<LocalBoxFuture<'static, ()>>,
}

fn token(caller: u64) -> Token {
    Token::new(caller).unwrap()
}

impl Fixture {
    fn new() -> Self {
        let (renewals, releases) = (Requests(Mutex::default()), Requests(Mutex::default()));
        let backend = Arc::new(ManualBackend { renewals, releases });
        let settings = ClientOptions::new().into_settings(BackendKind::Redis).unwrap();
        let engine = Engine::current().unwrap();
        let create = async { ClientInner::new(engine, &settings, Arc::default(), backend.clone()) };
        let client = engine.block_on(create).unwrap();
        let waiter = Arc::new(LockRequest {
            owner: OwnerId::random(),
            name: Name::new("a").unwrap(),
            ttl: HOUR,
            limit: 1,
            metadata: "".into(),
            missed_claim: false,
            history: Default::default(),
        });
        let (now, options) = (Instant::now(), LockOptions::new());
        let grant = Grant { token: token(1), sent: now, deadline: now.plus(HOUR) };
        let machine = LeaseMachine::new(waiter, grant, options.limits(), HOUR, true, now);
        let held = Arc::new(HeldLease::new(machine, Arc::default()));
        client.registry.add_lease(&held, now);
        Fixture { confirmations: Arc::default(), backend, client, held, task: Fuse::terminated() }
    }

    /// Passes the grant on. Returns true if that has started the task.
    fn pass_on(&mut self, caller: u64) -> bool {
        let must_start = self.confirmations.add(token(caller));
        if must_start {
            let (this, client, held) =
                (self.confirmations.clone(), self.client.clone(), self.held.clone());
            self.task = async move { this.run(&client, &held).await }.boxed_local().fuse();
        }
        self.poll();
        must_start
    }

    fn delegate_release(&mut self) {
        assert!(self.confirmations.delegate_release());
        self.poll();
    }

    fn answer_renewal(&mut self, reply: Result<RenewReply>) {
        self.backend.renewals.take().expect("a renewal").send(reply).unwrap();
        self.poll();
    }

    fn answer_release(&mut self, reply: ReleaseReply) {
        self.backend.releases.take().expect("a release").send(Ok(reply)).unwrap();
        self.poll();
    }

    fn poll(&mut self) {
        (&mut self.task).now_or_never();
    }

    /// Returns the outcome of a caller's release, unless that caller still waits.
    fn outcome(&self, caller: u64) -> Option<Result<ReleaseReply, ErrorKind>> {
        let outcome = self.confirmations.outcome(token(caller)).now_or_never()?;
        Some(outcome.map_err(|error| error.kind()))
    }

    /// Polls the task until the backend has one of these requests.
    async fn await_request<T>(&mut self, requests: &Requests<T>) {
        let start = Instant::now();
        while requests.0.lock().is_empty() {
            assert!(start.until(Instant::now()) < HANG_TIMEOUT, "no request arrived");
            tokio::time::sleep(ms(1)).await;
            self.poll();
        }
    }
}

#[tokio::test]
async fn a_renewal_only_confirms_the_releases_before_its_request() {
    let mut turn = Fixture::new();
    assert_eq!([1, 2, 3].map(|caller| turn.pass_on(caller)), [true, false, false]);
    assert_eq!(turn.outcome(1), None);
    turn.answer_renewal(FOUND);
    assert_eq!([1, 2, 3].map(|caller| turn.outcome(caller)), [Some(Ok(Released)), None, None]);
    turn.answer_renewal(FOUND);
    assert_eq!([2, 3].map(|caller| turn.outcome(caller)), [Some(Ok(Released)); 2]);
    assert!(turn.backend.renewals.take().is_none() && turn.backend.releases.take().is_none());
}

#[tokio::test]
async fn the_task_stops_when_all_are_confirmed_and_the_next_release_starts_it_again() {
    let mut turn = Fixture::new();
    turn.pass_on(1);
    turn.answer_renewal(FOUND);
    assert!(!turn.confirmations.delegate_release(), "the last caller must release by itself");
    assert!(turn.pass_on(2));
    turn.answer_renewal(FOUND);
    assert_eq!(turn.outcome(2), Some(Ok(Released)));
}

#[test]
fn only_callers_up_to_the_last_release_have_passed_the_grant_on() {
    let confirmations = Confirmations::default();
    assert!(!confirmations.has_passed(token(1)));
    confirmations.add(token(2));
    assert_eq!(
        [1, 2, 3].map(|caller| confirmations.has_passed(token(caller))),
        [true, true, false]
    );
}

#[tokio::test]
async fn a_missing_grant_is_a_loss_for_the_holder_and_all_unconfirmed_callers() {
    let mut turn = Fixture::new();
    turn.pass_on(1);
    turn.pass_on(2);
    turn.answer_renewal(FOUND);
    turn.answer_renewal(Ok(RenewReply::Lost));
    assert!(turn.held.state().is_lost());
    turn.pass_on(3);
    let outcomes = [1, 2, 3].map(|caller| turn.outcome(caller));
    assert_eq!(outcomes, [Some(Ok(Released)), Some(Ok(Lost)), Some(Ok(Lost))]);
    assert!(turn.backend.renewals.take().is_none(), "a loss is final");
}

#[tokio::test]
async fn a_failed_renewal_confirms_nothing_and_the_next_release_asks_again() {
    let mut turn = Fixture::new();
    turn.pass_on(1);
    turn.answer_renewal(Err(Error::invalid("staged")));
    assert_eq!(turn.outcome(1), Some(Err(ErrorKind::InvalidArgument)));
    assert!(turn.pass_on(2));
    assert_eq!(turn.outcome(2), None);
    turn.answer_renewal(FOUND);
    assert_eq!([1, 2].map(|caller| turn.outcome(caller)), [Some(Ok(Released)); 2]);
}

#[tokio::test]
async fn the_last_release_waits_for_the_renewal_and_decides_for_the_remaining_callers() {
    for reply in [Released, Lost] {
        let mut turn = Fixture::new();
        turn.pass_on(1);
        turn.pass_on(2);
        turn.delegate_release();
        assert!(turn.backend.releases.take().is_none(), "the release has overtaken the renewal");
        turn.answer_renewal(FOUND);
        assert_eq!(turn.outcome(2), None);
        turn.answer_release(reply);
        let outcomes = [1, 2, 3].map(|caller| turn.outcome(caller));
        assert_eq!(outcomes, [Some(Ok(Released)), Some(Ok(reply)), Some(Ok(reply))]);
        assert!(!turn.confirmations.delegate_release(), "the task has ended");
    }
}

#[tokio::test]
async fn the_last_release_makes_up_for_a_failed_renewal_but_not_for_a_loss() {
    let staged = Err(Error::invalid("staged"));
    for (renewal, expected) in [(staged, Released), (Ok(RenewReply::Lost), Lost)] {
        let mut turn = Fixture::new();
        turn.pass_on(1);
        turn.delegate_release();
        turn.answer_renewal(renewal);
        turn.answer_release(Released);
        assert_eq!([1, 2].map(|caller| turn.outcome(caller)), [Some(Ok(expected)); 2]);
    }
}

#[tokio::test]
async fn a_closing_client_releases_ahead_of_a_late_renewal_and_ignores_its_reply() {
    let mut turn = Fixture::new();
    turn.pass_on(1);
    turn.client.closing.cancel();
    turn.delegate_release();
    turn.await_request(&turn.backend.clone().releases).await;
    turn.answer_renewal(Ok(RenewReply::Lost));
    assert_eq!(turn.outcome(1), None);
    turn.answer_release(Released);
    assert_eq!(turn.outcome(1), Some(Ok(Released)));
    assert!(!turn.held.state().is_lost());
}

#[tokio::test]
async fn the_started_task_runs_although_no_caller_is_polled() {
    let mut turn = Fixture::new();
    assert!(turn.confirmations.add(token(1)));
    turn.confirmations.start(&turn.client, &turn.held);
    turn.await_request(&turn.backend.clone().renewals).await;
    turn.answer_renewal(FOUND);
    let outcome = tokio::time::timeout(HANG_TIMEOUT, turn.confirmations.outcome(token(1))).await;
    assert_eq!(outcome.expect("an outcome").unwrap(), Released);
}
