//! Notices a new [run](crate::protocol::runs) although no connection breaks, as when a host dies,
//! a primary becomes a replica, or a proxy stays connected.
//!
//! A client probes each server that has a long lease of that client. Probes never delay a request,
//! and a missing reply only leads to another connection, never to a loss.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::future::select_all;
use redis::{Value, cmd};
use tokio::sync::Notify;

use super::Node;
use super::session::Session;
use crate::backend::redis::error::{Redirection, RequestError};
use crate::backend::redis::script;
use crate::mutex::Mutex;
use crate::protocol::link::{self, MIN_PATIENCE};
use crate::protocol::timing::WATCH_DELAY;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::OwnedTask;

const PROBES_PER_GRACE_PERIOD: u32 = 6;
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The cluster slots that have a long lease. Without a cluster, all leases are in slot 0.
#[derive(Default)]
pub(crate) struct ProbedSlots {
    /// A mark for each slot, which its leases share.
    marks: Mutex<BTreeMap<u16, Arc<()>>>,
    pub(crate) added: Notify,
}

impl ProbedSlots {
    /// Adds a slot until the result is dropped.
    pub(crate) fn add(&self, slot: u16) -> Arc<()> {
        let mut marks = self.marks.lock();
        self.added.notify_one();
        marks.entry(slot).or_default().clone()
    }

    /// Returns the marks of the slots that have a lease.
    pub(crate) fn marks(&self) -> MutexGuard<'_, BTreeMap<u16, Arc<()>>> {
        let mut marks = self.marks.lock();
        marks.retain(|_, mark| Arc::strong_count(mark) > 1);
        marks
    }
}

impl Node {
    /// Returns the slot whose key the running probes use.
    pub(crate) fn probed_slot(&self) -> Option<u16> {
        Some(self.tasks.lock().as_ref()?.probes.as_ref()?.0)
    }

    /// Probes this node with a key of `slot`, or stops doing so.
    pub(crate) fn set_probes(self: &Arc<Self>, slot: Option<u16>) {
        let Some(tasks) = &mut *self.tasks.lock() else { return };
        tasks.probes.take_if(|(own, _)| Some(*own) != slot);
        if let Some(slot) = slot.filter(|_| tasks.probes.is_none()) {
            let key = self.context.prefix.run_key(self.context.is_cluster().then_some(slot));
            tasks.probes = Some((slot, OwnedTask::spawn(Prober { node: self.clone(), key }.run())));
        }
    }
}

/// The probes of one node.
struct Prober {
    node: Arc<Node>,
    /// A key of the node.
    key: String,
}

impl Prober {
    async fn run(self) {
        let context = &self.node.context;
        let interval = (context.runs.grace / PROBES_PER_GRACE_PERIOD).max(MIN_INTERVAL);
        let mut last_reply = None;
        // The lease has already had this age when its watch began.
        sleep(interval.saturating_sub(WATCH_DELAY)).await;
        loop {
            let (began, is_needed) = (Instant::now(), !context.probed.marks().is_empty());
            let has_reply = is_needed && self.probe(link::patience(last_reply)).await.is_some();
            last_reply = has_reply.then(|| began.until(Instant::now()));
            sleep(Instant::now().until(began.plus(interval))).await;
        }
    }

    /// Returns `None` unless the usual connection has replied.
    async fn probe(&self, patience: Duration) -> Option<()> {
        let session = tokio::select! {
            biased;
            session = self.node.session() => session.ok()?,
            () = self.replace(None, patience) => return None,
        };
        tokio::select! {
            biased;
            reply = self.ask(&session) => reply.ok(),
            () = self.replace(Some(&session), patience) => None,
        }
    }

    async fn ask(&self, session: &Session) -> Result<(), RequestError> {
        let Some(primary) = session.primary() else {
            self.node.watch(session, &self.key);
            return self.find_run(session).await;
        };
        let Some(known) = &primary.answer else {
            return Ok(session.send_probe(&cmd("PING")).await.map(drop)?);
        };
        let (key, checks_policy) =
            (known.spare_key.as_ref().unwrap_or(&self.key), primary.is_policy_check_due());
        // Only the run's own id may answer for this key. A proxy that drains can look like two shards.
        let probe =
            script::RUN.call([key.clone()]).arg("probe").arg(primary.view(false, checks_policy, 1));
        if session.send_probe(&probe.encode(false, None)).await? == Value::Int(1) {
            if checks_policy {
                primary.postpone_policy_check();
            }
            return Ok(());
        }
        // A replica's reply to this question ends the connection.
        let found = self.find_run(session).await;
        if let Some(Redirection::Moved(..)) = found.as_ref().err().and_then(|it| it.redirection()) {
            // The holders' requests follow the redirection.
            self.node.context.events.on_incident();
        }
        found
    }

    /// Opens new connections while the `old` one is silent or missing. Returns once one has replied
    /// and has taken that place. At most two attempts are open, including the link's own. The older
    /// keeps its timeout, because DNS or TLS can be slow, and the newer is replaced, because it may hang.
    async fn replace(&self, old: Option<&Session>, patience: Duration) {
        let read_count = || old.map(|it| it.read_count());
        let (mut attempts, mut seen) = (Vec::new(), read_count());
        sleep(patience).await;
        loop {
            // A connection on which replies arrive only has a backlog.
            if std::mem::replace(&mut seen, read_count()) == seen {
                attempts.truncate(usize::from(!self.node.main.is_connecting()));
                attempts.push(Box::pin(self.open()));
                self.node.context.supervisor().inspect(|it| it.on_silence());
            }
            let first_success = async {
                while !attempts.is_empty() {
                    let (attempt, index, _) = select_all(&mut attempts).await;
                    drop(attempts.remove(index));
                    if attempt.is_some() {
                        return attempt;
                    }
                }
                sleep(MIN_PATIENCE / 2).await;
                None
            };
            if let Some(Some(new)) = with_timeout(patience * 3 / 2, first_success).await {
                self.node.watch(&new, &self.key);
                self.node.main.replace(Some(new));
                self.node.reconnect_waits();
                return self.node.context.events.on_incident();
            }
        }
    }

    async fn open(&self) -> Option<Arc<Session>> {
        let session = self.node.open_another().await.ok()?;
        let timeout = self.node.context.request_timeout;
        with_timeout(timeout, self.find_run(&session)).await?.ok().map(|()| session)
    }

    async fn find_run(&self, session: &Session) -> Result<(), RequestError> {
        self.node.find_run(session, &self.key, false).await.map(drop)
    }
}
