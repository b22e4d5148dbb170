//! A lock: a name plus options, with the functions that acquire it.

use std::fmt;
use std::future::{Future, pending};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join;
use tokio::time::sleep;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::backend::ReplyFuture;
use crate::diagnostics::describe::{explained, timeout as timed_out};
use crate::diagnostics::stats::{Counters, Outcome as Waited};
use crate::error::{Error, ErrorKind, Result};
use crate::lease::Lease;
use crate::leases::Shared;
use crate::leases::held_lease::HeldLease;
use crate::leases::home::ClientHandle;
use crate::leases::registry::Inbox;
use crate::leases::release::Withdrawal;
use crate::leases::suspicion::DeadlockProbe;
use crate::name::Name;
use crate::options::{CallTimeout, LockOptions, check_timeout};
use crate::protocol::messages::{AcquireMode, AcquireReply, LockRequest};
use crate::protocol::sql::check_transaction;
use crate::protocol::waiter::{Action, Event, Grant, Leftover, Limits, Wait};
use crate::runtime::caller::{Caller, OwnerMetadata};
use crate::runtime::clock::Instant;
use crate::runtime::engine::Engine;

/// A lock: a name plus options. Creating one doesn't acquire anything.
///
/// A lock is cheap to clone and to share. Two tasks that share one lock object exclude each other.
#[derive(Clone)]
#[must_use = "a lock holds nothing before it is acquired"]
pub struct Lock {
    home: Arc<ClientHandle>,
    spec: Arc<Spec>,
    /// The caller, if a binding set one. Otherwise it is the current task or thread, in this trace.
    caller: Option<Caller>,
    trace: Option<Arc<str>>,
}

struct Spec {
    /// The names in the order in which they are acquired. All locks use the same order.
    names: Vec<Name>,
    options: LockOptions,
    /// The counters of each name, and the process to which they belong.
    numbers: OnceLock<(u32, Vec<Arc<Counters>>)>,
}

impl Spec {
    fn numbers(&self, shared: &Shared, name: &Name) -> Arc<Counters> {
        let of = |name: &Name| shared.groups.of(self.options.group.as_deref(), name.as_str());
        let Some((process, numbers)) = self.numbers.get() else {
            // Both processes may use a lock that was created before a fork.
            let numbers = self.names.iter().map(of).collect();
            let _ = self.numbers.set((shared.pid, numbers));
            return of(name);
        };
        match self.names.iter().position(|known| known == name) {
            Some(at) if *process == shared.pid => numbers[at].clone(),
            _ => of(name),
        }
    }
}

impl Lock {
    pub(crate) fn new(
        home: Arc<ClientHandle>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
        options: LockOptions,
    ) -> Result<Self> {
        let names: Result<Vec<_>> =
            names.into_iter().map(|name| Name::new(name.as_ref())).collect();
        let mut names = names?;
        names.sort_unstable();
        names.dedup();
        let Some(name) = names.first() else {
            return Err(Error::invalid("no name given; a lock has at least one"));
        };
        let options = options.checked(home.settings()).map_err(|e| e.of_lock(name))?;
        let spec = Spec { names, options, numbers: OnceLock::new() };
        Ok(Lock { home, spec: Arc::new(spec), caller: None, trace: None })
    }

    /// Returns the name. If there are several names, it is the first in byte order.
    pub fn name(&self) -> &str {
        self.spec.names[0].as_str()
    }

    /// Returns all names, in byte order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.spec.names.iter().map(Name::as_str)
    }

    /// Returns the option [`timeout`](LockOptions::timeout). `None` means forever.
    pub fn timeout(&self) -> Option<Duration> {
        self.spec.options.timeout
    }

    /// Returns the same lock for acquires in this trace. The format is that of the header
    /// `traceparent`.
    ///
    /// [`inspect`](crate::Client::inspect) then shows the trace.
    /// [`Lease::waited_for`](crate::Lease::waited_for) returns the trace that held the lock before.
    pub fn in_trace(&self, traceparent: &str) -> Self {
        Lock { trace: Some(traceparent.into()), ..self.clone() }
    }

    /// Returns the same lock for another caller than the current task or thread.
    ///
    /// For bindings, because core doesn't know their tasks.
    #[doc(hidden)]
    pub fn called_by(&self, caller: Caller) -> Self {
        Lock { caller: Some(caller), ..self.clone() }
    }

    /// Checks that a transaction can run under this lock; see [`fence`](crate::fence). For
    /// bindings.
    #[doc(hidden)]
    pub fn check_transaction(&self) -> Result<()> {
        check_transaction(&self.spec.names, self.spec.options.waiter_limit())
    }

    /// Waits for the lock, up to its [`timeout`](LockOptions::timeout). The default is forever.
    ///
    /// Cancel-safe: an acquire that you drop leaves nothing behind. fencelock waits in the
    /// background for the reply to a request under way, and then undoes it.
    ///
    /// # Errors
    ///
    /// - `Timeout` if the lock has a timeout, as in [`acquire_timeout`](Lock::acquire_timeout).
    /// - `Unavailable` if the backend never answered within the connect timeout. Once the waiter
    ///   is in the queue, it tolerates 30 s without an answer.
    /// - `AuthFailed`, `Conflict` or `Unsupported` if the backend reports such an error.
    /// - `Closed` or `Forked` if you can no longer use this client.
    pub async fn acquire(&self) -> Result<Lease> {
        self.acquire_unless(CallTimeout::NotGiven, pending()).await
    }

    /// Waits for the lock, but at most this long. This timeout overrides the lock's own.
    ///
    /// Zero makes one attempt, which can succeed. It neither queues nor overtakes another
    /// waiter.
    ///
    /// Returns by `timeout` + 50 ms, even if the server is silent. With a zero timeout, it returns
    /// by the request timeout + 50 ms. Cancel-safe like [`acquire`](Lock::acquire).
    ///
    /// # Errors
    ///
    /// - `Timeout` if the time is over.
    /// - `Unavailable` if the backend gave no answer at all within `timeout`.
    /// - `InvalidArgument` if `timeout` is above 10 years.
    /// - The errors of [`acquire`](Lock::acquire).
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Lease> {
        self.acquire_unless(CallTimeout::After(timeout), pending()).await
    }

    /// Waits like [`acquire`](Lock::acquire), but gives up when `cancelled` completes.
    ///
    /// For bindings that interrupt a call. The waiter then waits up to 50 ms for its
    /// withdrawal. If you drop the future instead, it withdraws in the background.
    ///
    /// # Errors
    ///
    /// `Cancelled`, and the errors of [`acquire_timeout`](Lock::acquire_timeout).
    #[doc(hidden)]
    pub async fn acquire_unless(
        &self,
        timeout: CallTimeout,
        cancelled: impl Future<Output = ()> + Send,
    ) -> Result<Lease> {
        let timeout = match timeout {
            CallTimeout::NotGiven => self.timeout(),
            CallTimeout::Forever => None,
            CallTimeout::After(timeout) => Some(timeout),
        };
        check_timeout(timeout)?;
        let (first, limit) = match timeout {
            Some(limit) if limit.is_zero() => (AcquireMode::Try, None),
            limit => (AcquireMode::Enqueue, limit),
        };
        match self.contend(first, limit, cancelled).await? {
            Some(lease) => Ok(lease),
            None => Err(self.taken().await),
        }
    }

    /// Returns the error of a single attempt that found the lock taken.
    async fn taken(&self) -> Error {
        let now = Duration::ZERO;
        for name in &self.spec.names {
            let Ok(shared) = self.home.shared() else { break };
            if let Some(info) = shared.call(shared.look_at(name)).await.filter(|i| i.is_in_use()) {
                return explained(timed_out(name, now), info, None, now);
            }
        }
        timed_out(&self.spec.names[0], now)
    }

    /// Takes the lock if it is free and no waiter waits for it. It makes one request and never
    /// queues.
    ///
    /// Returns by the request timeout + 50 ms. Cancel-safe like [`acquire`](Lock::acquire).
    ///
    /// # Errors
    ///
    /// `Unavailable` if the request got no answer, and the other errors of
    /// [`acquire`](Lock::acquire).
    pub async fn try_acquire(&self) -> Result<Option<Lease>> {
        self.contend(AcquireMode::Try, None, pending()).await
    }

    /// Waits for the lock, runs `work` and releases the lock.
    ///
    /// If the lease is lost, `work` is dropped at its next `await`.
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # async fn run(client: &fencelock::Client) -> fencelock::Result<()> {
    /// let lock = client.lock("orders/42")?;
    /// let work = async |lease: Arc<fencelock::Lease>| {
    ///     println!("token {}", lease.token());
    ///     Ok::<_, fencelock::Error>(())
    /// };
    /// lock.with(work).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// To override the lock's timeout, write `lock.acquire_timeout(timeout).await?.with(…)`.
    ///
    /// # Errors
    ///
    /// The error of `work`, or an error of [`acquire`](Lock::acquire).
    ///
    /// `Lost` if the lease was lost, even if `work` had succeeded.
    pub async fn with<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(Arc<Lease>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire().await?.with(work).await
    }

    pub(crate) fn engine(&self) -> Result<&'static Engine> {
        self.home.shared()?.engine()
    }

    async fn contend(
        &self,
        first: AcquireMode,
        timeout: Option<Duration>,
        cancelled: impl Future<Output = ()> + Send,
    ) -> Result<Option<Lease>> {
        let shared = self.home.shared()?;
        let here = || Caller::here().in_trace(self.trace.as_deref());
        let caller = self.caller.clone().unwrap_or_else(here);
        let work = async {
            let mut cancelled = pin!(cancelled);
            let [name] = &*self.spec.names else {
                return self.acquire_all(shared, &caller, first, timeout, cancelled).await;
            };
            let asked =
                Asked { name, options: &self.spec.options, caller: &caller, first, timeout };
            self.acquire_one(shared, asked, cancelled.as_mut()).await
        };
        shared.call(work).await
    }

    /// Acquires all names or none.
    async fn acquire_all(
        &self,
        shared: &Arc<Shared>,
        caller: &Caller,
        first: AcquireMode,
        timeout: Option<Duration>,
        mut cancelled: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<Option<Lease>> {
        let end = timeout.map(|timeout| Instant::now().plus(timeout));
        let options = &self.spec.options;
        // While this lock waits for the last name, the leases of the first ones must neither end
        // nor rest.
        let waiting = options.clone().renew(true).max_hold(None).min_hold(None);
        loop {
            let mut all: Option<Lease> = None;
            for name in &self.spec.names {
                let timeout = end.map(|end| Instant::now().until(end));
                let asked = Asked { name, options: &waiting, caller, first, timeout };
                let lease = match self.acquire_one(shared, asked, cancelled.as_mut()).await {
                    Ok(Some(lease)) => lease,
                    end => {
                        if let Some(all) = all {
                            all.give_back().await;
                        }
                        return end;
                    }
                };
                match &mut all {
                    Some(all) => all.join(lease),
                    None => all = Some(lease),
                }
            }
            // The first names may have been lost while this lock waited for the last one.
            if let Some(mut all) = all.filter(Lease::is_held) {
                all.begin(options);
                return Ok(Some(all));
            }
        }
    }

    async fn acquire_one(
        &self,
        shared: &Arc<Shared>,
        asked: Asked<'_>,
        mut cancelled: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<Option<Lease>> {
        let limits = Limits {
            name: asked.name.clone(),
            ttl: asked.options.ttl,
            pace: shared.settings.backend_kind.poll_schedule(),
            timeout: asked.timeout,
            connect: shared.settings.connect_timeout,
            request: shared.settings.request_timeout,
        };
        let now = Instant::now();
        let numbers = self.spec.numbers(shared, asked.name);
        let counted = numbers.wait(now);
        let mut wait = Wait::new(limits, asked.first, now);
        let mut suspicion = DeadlockProbe::new(asked.timeout, now);
        let end = loop {
            let acquire = Acquire::begin(shared, &asked, &numbers, &mut wait, &mut suspicion);
            let end = match acquire {
                Ok(acquire) => acquire.run(cancelled.as_mut()).await,
                Err(error) => Err(error),
            };
            match end {
                Ok(Outcome::Held(lease)) => break Ok(Some(lease)),
                Ok(Outcome::Busy) => break Ok(None),
                Ok(Outcome::BeginAgain) => {}
                Err(error) => break Err(error),
            }
        };
        match &end {
            Ok(Some(lease)) => counted.ends(lease.since(), Waited::Acquired),
            Ok(None) => counted.ends(Instant::now(), Waited::Timeout),
            Err(error) => counted.ends(Instant::now(), error.into()),
        }
        end
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("names", &self.spec.names).finish_non_exhaustive()
    }
}

/// The request of one acquire for one name.
struct Asked<'a> {
    name: &'a Name,
    options: &'a LockOptions,
    caller: &'a Caller,
    first: AcquireMode,
    timeout: Option<Duration>,
}

/// An acquire under way with one owner id. [`Wait`] makes the decisions, and this type does the
/// I/O.
///
/// If it is dropped without a lease, it withdraws in the background.
struct Acquire<'a> {
    shared: &'a Arc<Shared>,
    options: &'a LockOptions,
    numbers: &'a Arc<Counters>,
    wait: &'a mut Wait,
    suspicion: &'a mut DeadlockProbe,
    waiter: Arc<LockRequest>,
    inbox: Arc<Inbox>,
    look: Option<ReplyFuture<AcquireReply>>,
    /// True if the waiter has a lease, or if its withdrawal has begun.
    is_settled: bool,
    /// Makes closing the client wait until the withdrawal has begun.
    _tracked: TaskTrackerToken,
}

enum Outcome {
    Held(Lease),
    Busy,
    BeginAgain,
}

impl<'a> Acquire<'a> {
    fn begin(
        shared: &'a Arc<Shared>,
        asked: &Asked<'a>,
        numbers: &'a Arc<Counters>,
        wait: &'a mut Wait,
        suspicion: &'a mut DeadlockProbe,
    ) -> Result<Self> {
        shared.check_usable()?;
        let options = asked.options;
        let text = options.metadata.as_ref().unwrap_or(&shared.metadata).clone();
        let waiter = Arc::new(LockRequest {
            owner: shared.backend.new_owner_id(),
            name: asked.name.clone(),
            ttl: options.ttl,
            limit: options.waiter_limit(),
            metadata: OwnerMetadata { text, caller: asked.caller.clone() },
        });
        Ok(Acquire {
            shared,
            options,
            numbers,
            wait,
            suspicion,
            inbox: shared.registry.add_waiter(waiter.owner),
            waiter,
            look: None,
            is_settled: false,
            _tracked: shared.track(),
        })
    }

    async fn run(
        mut self,
        mut cancelled: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<Outcome> {
        let period =
            self.shared.settings.backend_kind.poll_schedule().poll_interval(self.waiter.ttl);
        let mut event = Event::Begun { jitter: self.waiter.owner.jitter(period / 10) };
        loop {
            match self.wait.on(event, Instant::now()) {
                Action::Wait(look, until) => {
                    self.shared.check_usable()?;
                    if let Some(mode) = look {
                        self.look = Some(self.shared.backend.acquire(&self.waiter, mode));
                    }
                    event = self.next_event(until, cancelled.as_mut()).await;
                }
                Action::Hold(grant) => return self.hold(grant).map(Outcome::Held),
                Action::BeginAgain => return Ok(Outcome::BeginAgain),
                Action::Busy => return Ok(Outcome::Busy),
                Action::Fail(error) => return Err(self.give_up(error).await),
            }
        }
    }

    /// Withdraws and returns the error. After a timeout, the error also names the holder of the
    /// lock.
    async fn give_up(&mut self, error: Error) -> Error {
        let withdrawal = self.withdrawal();
        let withdrawing = async {
            if let Some(withdrawal) = withdrawal {
                withdrawal.run(self.shared).await;
            }
        };
        if error.kind() != ErrorKind::Timeout {
            withdrawing.await;
            return error;
        }
        // The inspection is sent first, so it still finds this waiter's place.
        let (info, ()) = join(self.shared.look_at(&self.waiter.name), withdrawing).await;
        let (me, waited) = (Some(self.waiter.owner), self.wait.waited(Instant::now()));
        let error = match info {
            Some(info) => explained(error, info, me, waited),
            None => error,
        };
        match self.suspicion.found() {
            Some(deadlock) => error.with_more(&format!("; deadlock: {deadlock}")),
            None => error,
        }
    }

    async fn next_event(
        &mut self,
        until: Instant,
        cancelled: Pin<&mut impl Future<Output = ()>>,
    ) -> Event {
        let now = Instant::now();
        if now >= self.suspicion.next {
            self.suspicion.search(self.shared, &self.waiter, now);
        }
        // This may wake the waiter early. Its wait then simply continues.
        let pause = now.until(until.min(self.suspicion.next));
        let answer = async {
            match &mut self.look {
                Some(look) => look.await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            look = answer => {
                self.look = None;
                if matches!(look, Ok(AcquireReply::Queued(_))) {
                    self.suspicion.queued(self.shared, &self.waiter);
                }
                Event::Answer(look)
            }
            notice = self.inbox.next() => Event::Notification(notice),
            () = cancelled => Event::Cancelled,
            () = sleep(pause) => Event::Time,
        }
    }

    fn hold(mut self, grant: Grant) -> Result<Lease> {
        self.is_settled = true;
        let held = Arc::new(HeldLease::new(
            self.waiter.clone(),
            grant,
            self.options,
            self.wait.request_limit(),
            self.wait.leftover() == Leftover::Unanswered,
            Instant::now(),
            self.numbers.clone(),
        ));
        self.shared.add_lease(&held, grant.handed_over);
        let lease = Lease::new(held, self.shared.clone(), self.suspicion.held_in());
        // A client that closes releases all leases in its registry. Later ones end here.
        self.shared.check_usable().map(|()| lease)
    }

    /// Returns the withdrawal that this owner id still needs.
    fn withdrawal(&mut self) -> Option<Withdrawal> {
        if std::mem::replace(&mut self.is_settled, true) {
            return None;
        }
        if self.wait.leftover() == Leftover::None {
            self.shared.registry.forget(self.waiter.owner);
            return None;
        }
        Some(Withdrawal {
            waiter: self.waiter.clone(),
            look: self.look.take(),
            mark: self.wait.leftover() == Leftover::Unanswered,
            request_limit: self.wait.request_limit(),
        })
    }
}

impl Drop for Acquire<'_> {
    fn drop(&mut self) {
        if !self.shared.is_forked()
            && let Some(withdrawal) = self.withdrawal()
        {
            withdrawal.run_in_background(self.shared);
        }
    }
}
