//! Releases leases and withdraws waiters. Both continue in the background when their caller
//! stops waiting.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::sleep;

use super::held_lease::{HeldLease, State};
use super::{Shared, SharedRef};
use crate::backend::ReplyFuture;
use crate::error::{Error, Result};
use crate::protocol::messages::{AcquireReply, LockRequest, ReleaseReply};
use crate::runtime::clock::{Instant, with_timeout};

/// The pause after a failed request. Each further failure doubles it.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The longest time that a caller waits for its withdrawal.
///
/// The caller must return within 50 ms of its time limit. Timers count whole milliseconds, and
/// waking the caller's thread takes time too.
pub(crate) const WITHDRAWAL: Duration = Duration::from_millis(35);

/// Releases a lease and waits for the verdict, but at most `limit`.
///
/// After that, the release continues in the background until the lease ends by itself.
pub(crate) async fn release(
    shared: &Arc<Shared>,
    held: &Arc<HeldLease>,
    limit: Duration,
) -> Result<ReleaseReply> {
    match begin(shared, held) {
        State::Held | State::Releasing => {}
        State::Released => return Ok(ReleaseReply::Released),
        State::Lost => return Ok(ReleaseReply::Lost),
    }
    let problem = Arc::<Problem>::default();
    let work = end_lease(shared, held, problem.clone());
    match with_timeout(limit, Finished::new(shared, work)).await {
        Some(verdict) => verdict,
        None => {
            Err(problem.take().unwrap_or_else(|| Error::no_reply(limit).of_lock(&held.waiter.name)))
        }
    }
}

/// Releases a lease in the background, unless it has ended or its release has begun.
pub(crate) fn release_in_background(shared: &Arc<Shared>, held: &Arc<HeldLease>) {
    if begin(shared, held) == State::Held {
        shared.spawn(end_lease(shared, held, Arc::default()));
    }
}

/// Changes a held lease to [`State::Releasing`] and returns the state before.
fn begin(shared: &Shared, held: &HeldLease) -> State {
    let state = held.begin_release();
    // The watchdog cleans up after a lost lease.
    if state != State::Lost {
        shared.registry.forget(held.waiter.owner);
    }
    state
}

/// Sends release requests until the backend answers or the deadline passes.
fn end_lease(
    shared: &Arc<Shared>,
    held: &Arc<HeldLease>,
    problem: Arc<Problem>,
) -> impl Future<Output = Result<ReleaseReply>> + Send + 'static {
    let (shared, held) = (SharedRef::new(shared.clone()), held.clone());
    async move {
        let _turn = held.turn.lock().await;
        match held.state() {
            State::Released => return Ok(ReleaseReply::Released),
            State::Lost => return Ok(ReleaseReply::Lost),
            State::Held | State::Releasing => {}
        }
        // Even right before the deadline there is time for one request. Its answer tells if the
        // release came in time.
        let least = Instant::now().plus(shared.settings.request_timeout);
        let end = End {
            waiter: &held.waiter,
            lease: Some(&held),
            mark: held.unanswered,
            limit: held.request_limit,
            until: held.deadline().max(least),
        };
        let verdict = end.ask(&shared, &problem).await?;
        held.released(verdict);
        Ok(verdict)
    }
}

/// The withdrawal of a waiter that gives up.
pub(crate) struct Withdrawal {
    pub(crate) waiter: Arc<LockRequest>,
    /// The look under way.
    pub(crate) look: Option<ReplyFuture<AcquireReply>>,
    /// True if the withdrawal must leave a mark, because a request may still arrive.
    pub(crate) mark: bool,
    pub(crate) request_limit: Duration,
}

impl Withdrawal {
    /// Withdraws and waits a moment for the answer. After that, the withdrawal continues in the
    /// background.
    pub(crate) async fn run(self, shared: &Arc<Shared>) {
        let _ = with_timeout(WITHDRAWAL, Finished::new(shared, self.end(shared))).await;
    }

    pub(crate) fn run_in_background(self, shared: &Arc<Shared>) {
        shared.spawn(self.end(shared));
    }

    fn end(
        self,
        shared: &Arc<Shared>,
    ) -> impl Future<Output = Result<ReleaseReply>> + Send + use<> + 'static {
        let shared = SharedRef::new(shared.clone());
        let until = Instant::now()
            .plus(shared.settings.backend_kind.poll_schedule().waiter_ttl(self.waiter.ttl));
        async move {
            let Withdrawal { waiter, look, mark, request_limit: limit } = self;
            let answered = match look {
                Some(look) => matches!(with_timeout(limit, look).await, Some(Ok(_))),
                None => true,
            };
            let mark = mark || !answered;
            let end = End { waiter: &waiter, lease: None, mark, limit, until };
            let verdict = end.ask(&shared, &Problem::default()).await;
            shared.registry.forget(waiter.owner);
            verdict
        }
    }
}

/// The error of the last request that failed.
#[derive(Default)]
struct Problem(Mutex<Option<Error>>);

impl Problem {
    fn set(&self, error: Error) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
    }

    fn take(&self) -> Option<Error> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// The requests that end one owner id in the backend.
struct End<'a> {
    waiter: &'a Arc<LockRequest>,
    /// The lease, or `None` for a waiter.
    lease: Option<&'a HeldLease>,
    mark: bool,
    /// The time limit of one request.
    limit: Duration,
    until: Instant,
}

impl End<'_> {
    /// Sends requests until the backend answers, refuses for good, or the time is over.
    async fn ask(self, shared: &Shared, problem: &Problem) -> Result<ReleaseReply> {
        let End { waiter, lease, mark, mut limit, until } = self;
        let mut pause = FIRST_PAUSE;
        loop {
            let rest = lease.map(|held| (held.token, held.rest(Instant::now())));
            let request = match rest {
                Some((token, left)) if !left.is_zero() => {
                    shared.backend.release_after(waiter, token, mark, left)
                }
                _ => shared.backend.release(waiter, lease.map(|held| held.token), mark),
            };
            let error = match with_timeout(limit, request).await {
                Some(Ok(verdict)) => return Ok(verdict),
                Some(Err(error)) if !error.is_transient() => {
                    return Err(error.of_lock(&waiter.name));
                }
                Some(Err(error)) => error,
                None => {
                    let error = Error::no_reply(limit);
                    limit = (limit * 2).min(shared.settings.request_timeout);
                    error
                }
            };
            let error = error.of_lock(&waiter.name);
            if Instant::now().plus(pause) >= until {
                return Err(error);
            }
            problem.set(error);
            sleep(pause).await;
            pause = (pause * 2).min(limit);
        }
    }
}

/// Work that the caller polls. It continues in the background if the caller stops.
struct Finished<'a, F: Future<Output = Result<ReleaseReply>> + Send + 'static> {
    shared: &'a Arc<Shared>,
    work: Option<Pin<Box<F>>>,
}

impl<'a, F: Future<Output = Result<ReleaseReply>> + Send + 'static> Finished<'a, F> {
    fn new(shared: &'a Arc<Shared>, work: F) -> Self {
        Finished { shared, work: Some(Box::pin(work)) }
    }
}

impl<F: Future<Output = Result<ReleaseReply>> + Send + 'static> Future for Finished<'_, F> {
    type Output = Result<ReleaseReply>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let work = self.work.as_mut().expect("polled after its end");
        let verdict = ready!(work.as_mut().poll(cx));
        self.work = None;
        Poll::Ready(verdict)
    }
}

impl<F: Future<Output = Result<ReleaseReply>> + Send + 'static> Drop for Finished<'_, F> {
    fn drop(&mut self) {
        let Some(work) = self.work.take() else { return };
        if self.shared.is_forked() {
            // The work belongs to the parent process. Dropping it could wait forever for one of the
            // parent's threads.
            std::mem::forget(work);
        } else {
            self.shared.spawn(work);
        }
    }
}
