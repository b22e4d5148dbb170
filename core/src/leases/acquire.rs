//! Performs the I/O for an acquire, as directed by its [`WaitMachine`].

use std::future::{Future, pending};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client_handle::ClientHandle;
use super::client_inner::ClientInner;
use super::counters::{Counters, WaitOutcome};
use super::guard::LeaseGuard;
use super::held_lease::HeldLease;
use super::registry::Inbox;
use super::release::Withdrawal;
use super::wait_diagnostics::WaitDiagnostics;
use crate::backend::ReplyFuture;
use crate::config::settings::Settings;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::options::LockOptions;
use crate::protocol::messages::{AcquireMode, AcquireReply, LockRequest};
use crate::protocol::waiter::{Action, Event, Grant, Leftover, WaitConfig, WaitMachine};
use crate::runtime::caller::Caller;
use crate::runtime::clock::{Instant, sleep};

/// The validated names and options of a lock.
pub(crate) struct LockSpec {
    /// The names, sorted. Acquiring them in this order prevents deadlocks between multi-name locks.
    pub(crate) names: Vec<Name>,
    pub(crate) options: LockOptions,
    /// The cached statistics counters for each name, and the id of the process that they belong to.
    counters: OnceLock<(u32, Vec<Arc<Counters>>)>,
}

impl LockSpec {
    pub(crate) fn new(
        names: impl IntoIterator<Item = impl AsRef<str>>,
        options: LockOptions,
        settings: &Settings,
    ) -> Result<Self> {
        let names: Result<Vec<_>> =
            names.into_iter().map(|name| Name::new(name.as_ref())).collect();
        let mut names = names?;
        names.sort_unstable();
        names.dedup();
        let Some(name) = names.first() else {
            return Err(Error::invalid("no name given; a lock has at least one"));
        };
        let options = options.validate(settings).map_err(|e| e.for_lock(name))?;
        Ok(LockSpec { names, options, counters: OnceLock::new() })
    }

    /// Acquires the lock. Returns `None` if `mode` is [`AcquireMode::Try`] and the lock isn't free.
    pub(crate) async fn acquire(
        &self,
        client: &Arc<ClientInner>,
        caller: &Caller,
        mode: AcquireMode,
        timeout: Option<Duration>,
        cancelled: impl Future<Output = ()> + Send,
    ) -> Result<Option<LeaseGuard>> {
        let cancelled = pin!(cancelled);
        let [name] = &*self.names else {
            return self.acquire_all(client, caller, mode, timeout, cancelled).await;
        };
        let args = AcquireArgs { name, options: &self.options, caller, mode, timeout };
        self.acquire_one(client, args, cancelled).await
    }

    /// Acquires all names or none.
    async fn acquire_all(
        &self,
        client: &Arc<ClientInner>,
        caller: &Caller,
        mode: AcquireMode,
        timeout: Option<Duration>,
        mut cancelled: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<Option<LeaseGuard>> {
        let deadline = timeout.map(|timeout| Instant::now().plus(timeout));
        let options = &self.options;
        // Use interim options until all names are acquired. The leases acquired so far must not
        // expire while the other names are awaited. They also must not start a cooldown if the
        // acquire fails.
        let interim_options = options.clone().renew(true).max_hold(None).min_hold(None);
        loop {
            let mut all: Option<LeaseGuard> = None;
            for name in &self.names {
                let timeout = deadline.map(|deadline| Instant::now().until(deadline));
                let args = AcquireArgs { name, options: &interim_options, caller, mode, timeout };
                let lease = match self.acquire_one(client, args, cancelled.as_mut()).await {
                    Ok(Some(lease)) => lease,
                    result => {
                        if let Some(all) = all {
                            all.roll_back().await;
                        }
                        return result;
                    }
                };
                match &mut all {
                    Some(all) => all.merge(lease),
                    None => all = Some(lease),
                }
            }
            // Start over if one of the leases was lost while waiting for the remaining names.
            if let Some(mut all) = all.filter(LeaseGuard::is_held) {
                all.apply_options(options);
                return Ok(Some(all));
            }
        }
    }

    async fn acquire_one(
        &self,
        client: &Arc<ClientInner>,
        args: AcquireArgs<'_>,
        mut cancelled: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<Option<LeaseGuard>> {
        let config = WaitConfig {
            name: args.name.clone(),
            ttl: args.options.ttl,
            schedule: client.settings.backend_kind.poll_schedule(),
            timeout: args.timeout,
            connect_timeout: client.settings.connect_timeout,
            request_timeout: client.settings.request_timeout,
        };
        let now = Instant::now();
        let counters = self.counters(client, args.name);
        let timer = counters.start_wait(now);
        let mut wait = WaitMachine::new(config, args.mode, now);
        let mut diagnostics = WaitDiagnostics::new(args.timeout, now);
        let result = loop {
            let acquire = AcquireRunner::new(client, &args, &counters, &mut wait, &mut diagnostics);
            let result = match acquire {
                Ok(acquire) => acquire.run(cancelled.as_mut()).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(AcquireOutcome::Held(lease)) => break Ok(Some(lease)),
                Ok(AcquireOutcome::Busy) => break Ok(None),
                Ok(AcquireOutcome::Restart) => {}
                Err(error) => break Err(error),
            }
        };
        match &result {
            Ok(Some(lease)) => timer.finish(lease.acquired_at(), WaitOutcome::Acquired),
            Ok(None) => timer.finish(Instant::now(), WaitOutcome::Timeout),
            Err(error) => timer.finish(Instant::now(), error.into()),
        }
        result
    }

    /// Returns the `Timeout` error for a zero-timeout acquire that failed because the lock wasn't
    /// free. The message names the holder.
    pub(crate) async fn busy_error(&self, handle: &ClientHandle) -> Error {
        let waited = Duration::ZERO;
        for name in &self.names {
            let Ok(client) = handle.inner() else { break };
            let info = client.call(client.fetch_info_for_timeout_error(name)).await;
            if let Some(info) = info.filter(|info| info.is_in_use()) {
                return Error::timeout(name, waited).with_lock_info(info, None, waited);
            }
        }
        Error::timeout(&self.names[0], waited)
    }

    /// Withdraws a waiter that never queued. Redis hands a free lock over after each withdrawal.
    pub(crate) fn hand_over_if_free(&self, client: &Arc<ClientInner>) -> Result<()> {
        client.check_usable()?;
        for name in &self.names {
            let waiter = Arc::new(LockRequest {
                owner: client.backend.new_owner_id(),
                name: name.clone(),
                ttl: self.options.ttl,
                limit: self.options.holder_limit(),
                metadata: "".into(),
            });
            let request_timeout = client.settings.request_timeout;
            Withdrawal { waiter, in_flight: None, tombstone: false, request_timeout }
                .run_in_background(client);
        }
        Ok(())
    }

    fn counters(&self, client: &ClientInner, name: &Name) -> Arc<Counters> {
        let look_up = |name: &Name| {
            client.group_counters.counters_for(self.options.group.as_deref(), name.as_str())
        };
        let Some((pid, counters)) = self.counters.get() else {
            // Cache the process id too, so that a forked child doesn't use its parent's counters.
            let counters = self.names.iter().map(look_up).collect();
            let _ = self.counters.set((client.pid, counters));
            return look_up(name);
        };
        match self.names.iter().position(|other| other == name) {
            Some(index) if *pid == client.pid => counters[index].clone(),
            _ => look_up(name),
        }
    }
}

/// The arguments for acquiring one name.
struct AcquireArgs<'a> {
    name: &'a Name,
    options: &'a LockOptions,
    caller: &'a Caller,
    mode: AcquireMode,
    timeout: Option<Duration>,
}

/// Performs the I/O that the [`WaitMachine`] asks for, under one owner id. If the waiter restarts
/// with a new id, a new instance takes over.
///
/// Dropping it before it gets a lease removes the waiter from the backend in the background.
struct AcquireRunner<'a> {
    client: &'a Arc<ClientInner>,
    options: &'a LockOptions,
    counters: &'a Arc<Counters>,
    wait: &'a mut WaitMachine,
    diagnostics: &'a mut WaitDiagnostics,
    waiter: Arc<LockRequest>,
    inbox: Arc<Inbox>,
    /// The acquire request whose reply is pending.
    in_flight: Option<ReplyFuture<AcquireReply>>,
    /// True once the waiter has a lease or has started to leave the queue, so `drop` has nothing to
    /// clean up.
    is_settled: bool,
    /// Makes `Client::close` wait until this acquire has finished or has started to leave the
    /// queue.
    _close_blocker: TaskTrackerToken,
}

/// The result of an [`AcquireRunner`] that didn't fail.
enum AcquireOutcome {
    Held(LeaseGuard),
    Busy,
    Restart,
}

impl<'a> AcquireRunner<'a> {
    fn new(
        client: &'a Arc<ClientInner>,
        args: &AcquireArgs<'a>,
        counters: &'a Arc<Counters>,
        wait: &'a mut WaitMachine,
        diagnostics: &'a mut WaitDiagnostics,
    ) -> Result<Self> {
        client.check_usable()?;
        let options = args.options;
        let text = options.metadata.as_ref().unwrap_or(&client.metadata).clone();
        let waiter = Arc::new(LockRequest {
            owner: client.backend.new_owner_id(),
            name: args.name.clone(),
            ttl: options.ttl,
            limit: options.holder_limit(),
            metadata: args.caller.metadata(text),
        });
        Ok(AcquireRunner {
            client,
            options,
            counters,
            wait,
            diagnostics,
            inbox: client.registry.add_waiter(waiter.owner),
            waiter,
            in_flight: None,
            is_settled: false,
            _close_blocker: client.block_close(),
        })
    }

    async fn run(
        mut self,
        mut cancelled: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<AcquireOutcome> {
        let interval =
            self.client.settings.backend_kind.poll_schedule().poll_interval(self.waiter.ttl);
        let mut event = Event::Started { jitter: self.waiter.owner.jitter(interval / 10) };
        loop {
            match self.wait.handle(event, Instant::now()) {
                Action::Wait(to_send, until) => {
                    self.client.check_usable()?;
                    if let Some(mode) = to_send {
                        self.in_flight = Some(self.client.backend.acquire(&self.waiter, mode));
                    }
                    event = self.next_event(until, cancelled.as_mut()).await;
                }
                Action::Hold(grant) => return self.into_lease(grant).map(AcquireOutcome::Held),
                Action::Restart => return Ok(AcquireOutcome::Restart),
                Action::Busy => return Ok(AcquireOutcome::Busy),
                Action::Fail(error) => return Err(self.give_up(error).await),
            }
        }
    }

    /// Removes the waiter from the backend and returns `error`. If it is a timeout, adds the lock's
    /// holder and any detected deadlock to the message.
    async fn give_up(&mut self, error: Error) -> Error {
        let withdrawal = self.take_withdrawal();
        let withdrawing = async {
            if let Some(withdrawal) = withdrawal {
                withdrawal.run(self.client).await;
            }
        };
        if error.kind() != ErrorKind::Timeout {
            withdrawing.await;
            return error;
        }
        // Inspect the lock before leaving the queue, so that the reply still shows this waiter's
        // position.
        let (info, ()) =
            join(self.client.fetch_info_for_timeout_error(&self.waiter.name), withdrawing).await;
        let (owner, waited) = (self.waiter.owner.to_string(), self.wait.waited(Instant::now()));
        let error = match info {
            Some(info) => error.with_lock_info(info, Some(&owner), waited),
            None => error,
        };
        match self.diagnostics.deadlock() {
            Some(deadlock) => {
                error.with_message_suffix(&format!("; possible deadlock: {deadlock}"))
            }
            None => error,
        }
    }

    async fn next_event(
        &mut self,
        until: Instant,
        cancelled: Pin<&mut impl Future<Output = ()>>,
    ) -> Event {
        let now = Instant::now();
        if now >= self.diagnostics.next_search {
            self.diagnostics.start_deadlock_search(self.client, &self.waiter, now);
        }
        // Also wake up for the next deadlock search. This extra wake-up is harmless, because the
        // state machine ignores a timer that fires early.
        let delay = now.until(until.min(self.diagnostics.next_search));
        let next_reply = async {
            match &mut self.in_flight {
                Some(reply) => reply.await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            reply = next_reply => {
                self.in_flight = None;
                if matches!(reply, Ok(AcquireReply::Queued(_))) {
                    self.diagnostics.fetch_holder_trace(self.client, &self.waiter);
                }
                Event::Reply(reply)
            }
            notification = self.inbox.next() => Event::Notification(notification),
            () = cancelled => Event::Cancelled,
            () = sleep(delay) => Event::Timer,
        }
    }

    fn into_lease(mut self, grant: Grant) -> Result<LeaseGuard> {
        self.is_settled = true;
        let held = Arc::new(HeldLease::new(
            self.waiter.clone(),
            grant,
            self.options,
            self.wait.request_timeout(),
            self.wait.leftover() == Leftover::Unanswered,
            Instant::now(),
            self.counters.clone(),
        ));
        self.client.add_lease(&held, grant.handed_over);
        let lease = LeaseGuard::new(held, self.client.clone(), self.diagnostics.holder_trace());
        // `close` releases only the leases that it finds in the registry, so it may have missed
        // this one. If the client is closed, dropping `lease` here releases it.
        self.client.check_usable().map(|()| lease)
    }

    /// Returns the request that removes this waiter from the backend. Returns `None` if no cleanup
    /// is needed, and on every call after the first.
    fn take_withdrawal(&mut self) -> Option<Withdrawal> {
        if std::mem::replace(&mut self.is_settled, true) {
            return None;
        }
        if self.wait.leftover() == Leftover::None {
            self.client.registry.unregister(self.waiter.owner);
            return None;
        }
        Some(Withdrawal {
            waiter: self.waiter.clone(),
            in_flight: self.in_flight.take(),
            tombstone: self.wait.leftover() == Leftover::Unanswered,
            request_timeout: self.wait.request_timeout(),
        })
    }
}

impl Drop for AcquireRunner<'_> {
    fn drop(&mut self) {
        if !self.client.is_forked()
            && let Some(withdrawal) = self.take_withdrawal()
        {
            withdrawal.run_in_background(self.client);
        }
    }
}
