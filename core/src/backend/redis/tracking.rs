//! Gives holders a hint when the server drops a long lease, with `CLIENT TRACKING`.
//!
//! One more connection to each server reads the keys of such leases. The server reports the next
//! change of each key once, whatever its cause, and the client then reads that key again.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redis::{Cmd, ConnectionAddr, Msg, PushKind, Value, cmd};
use tokio::sync::{Notify, mpsc};

use super::error::{RequestError, mentions_missing_permission};
use super::keys::Prefix;
use super::topology::endpoint::Endpoint;
use super::transport::connector::Connector;
use super::transport::listener::Listener;
use super::transport::subscription::Message;
use super::{MAX_BATCH_SIZE, owner_value, replies, scripts};
use crate::backend::fallback::Fallback;
use crate::backend::watch_list::WatchList;
use crate::backend::{EventSink, Watch};
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::name::Name;
use crate::protocol::messages::Renewal;
use crate::protocol::owner::ClientId;
use crate::runtime::clock::{sleep, timeout};
use crate::runtime::task::OwnedTask;

/// The initial delay before reconnecting. It doubles until the server replies to a read.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// The time without a reply after which the connection counts as dead. It is long, so that a slow
/// server gets no further connections.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Watches the long leases of one client. It only connects for the first of them.
pub(super) struct Tracking {
    pub(super) inner: Arc<TrackingInner>,
    task: Mutex<Task>,
}

enum Task {
    NotStarted,
    Running { _task: OwnedTask },
    Closed,
}

pub(super) struct TrackingInner {
    leases: Arc<WatchList>,
    endpoint: Endpoint,
    connector: Connector,
    prefix: Prefix,
    client: ClientId,
    events: Arc<dyn EventSink>,
    /// Becomes true when a server accepts the commands.
    is_tracked: Arc<AtomicBool>,
    pub(super) fallback: Fallback,
    read_discarded: Notify,
}

impl Tracking {
    pub(super) fn new(
        endpoint: Endpoint,
        connector: Connector,
        prefix: Prefix,
        client: ClientId,
        events: Arc<dyn EventSink>,
        is_tracked: Arc<AtomicBool>,
    ) -> Self {
        let leases = Arc::default();
        let fallback = Fallback::new("CLIENT TRACKING", Protection::Notice, events.clone());
        let inner = TrackingInner {
            leases,
            endpoint,
            connector,
            prefix,
            client,
            events,
            is_tracked,
            fallback,
            read_discarded: Notify::new(),
        };
        Tracking { inner: Arc::new(inner), task: Mutex::new(Task::NotStarted) }
    }

    pub(super) fn watch(&self, lease: Renewal) -> Watch {
        let mut task = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*task, Task::NotStarted) {
            *task = Task::Running { _task: OwnedTask::spawn(self.inner.clone().route_reads()) };
        }
        self.inner.leases.add(lease)
    }

    /// Returns true if a server accepts the commands, or `None` if it doesn't reply.
    pub(super) fn is_accepted(
        &self,
        limit: Duration,
    ) -> impl Future<Output = Option<bool>> + use<> {
        let inner = self.inner.clone();
        let opening = async move { inner.open(&inner.endpoint.address().await?).await };
        async move { Some(timeout(limit, opening).await.ok()?.ok()?.is_some()) }
    }

    /// Closes the connections permanently.
    pub(super) fn close(&self) {
        *self.task.lock().unwrap_or_else(PoisonError::into_inner) = Task::Closed;
    }
}

impl TrackingInner {
    /// Returns true while a long lease goes without tracking.
    pub(super) fn is_missed(&self) -> bool {
        self.fallback.is_active() && !self.leases.is_empty()
    }

    pub(super) async fn wait_until_missed(&self) {
        while !self.is_missed() {
            self.read_discarded.notified().await;
        }
    }

    /// Passes each read to the task of its server. Only a cluster has several.
    async fn route_reads(self: Arc<Self>) {
        let mut servers: Vec<(Option<ConnectionAddr>, mpsc::UnboundedSender<_>, _)> = Vec::new();
        loop {
            for name in self.leases.next_reads().await {
                let node = match &self.endpoint {
                    Endpoint::AnyNode(cluster) => Some(cluster.node(self.prefix.keys(&name).slot)),
                    _ => None,
                };
                let index = servers.iter().position(|it| it.0 == node).unwrap_or_else(|| {
                    let (sender, reads) = mpsc::unbounded_channel();
                    let endpoint = node.clone().map_or(self.endpoint.clone(), Endpoint::Fixed);
                    let task = OwnedTask::spawn(self.clone().serve(endpoint, reads));
                    servers.push((node, sender, task));
                    servers.len() - 1
                });
                let _ = servers[index].1.send(name);
            }
        }
    }

    /// Connects whenever there is a name to read, unless the server rejects the commands.
    async fn serve(self: Arc<Self>, endpoint: Endpoint, mut reads: mpsc::UnboundedReceiver<Name>) {
        let (mut backoff, mut has_worked) = (MIN_BACKOFF, false);
        while let Some(first) = reads.recv().await {
            let mut tracked = BTreeSet::from([first.clone()]);
            let opening = async {
                let address = endpoint.address().await?;
                Ok::<_, RequestError>((self.open(&address).await?, address))
            };
            match timeout(REPLY_TIMEOUT, opening).await {
                Ok(Ok((Some(listener), address))) => {
                    has_worked = true;
                    let (tracking, tracked, backoff) = (&*self, &mut tracked, &mut backoff);
                    let session = Session { tracking, listener, tracked, is_subscribed: false };
                    tokio::select! {
                        biased;
                        () = endpoint.wait_until_replaced(&address) => {}
                        _ = session.run(first, &mut reads, backoff) => {}
                    }
                }
                // A restart can look like one rejection.
                Ok(Ok((None, _))) if !std::mem::take(&mut has_worked) => {
                    self.wait_until_accepted(&mut reads).await;
                }
                _ => tracing::debug!("cannot connect to track the keys of long leases"),
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
            // Another node may have these names by now.
            tracked.extend(std::iter::from_fn(|| reads.try_recv().ok()));
            tracked.iter().for_each(|name| self.leases.mark_changed(name));
        }
    }

    /// Discards the reads until the fallback has ended, and then schedules all of them again.
    async fn wait_until_accepted(&self, reads: &mut mpsc::UnboundedReceiver<Name>) {
        if self.fallback.begin() {
            tracing::warn!(
                target: ADVICE,
                "the server rejects HELLO or CLIENT TRACKING, so a holder only finds out about a deleted lock at its next renewal"
            );
        }
        let discard_reads = async {
            self.read_discarded.notify_one();
            while reads.recv().await.is_some() {
                self.read_discarded.notify_one();
            }
        };
        tokio::select! {
            biased;
            () = self.fallback.wait_until(false) => {}
            () = discard_reads => {}
        }
        self.leases.names().iter().for_each(|name| self.leases.mark_changed(name));
    }

    /// Opens a connection that tracks keys. Returns `None` if the server rejects that.
    async fn open(&self, address: &ConnectionAddr) -> Result<Option<Listener>, RequestError> {
        let mut listener = Listener::open(&self.connector, address).await?;
        // A full, busy or absent server fails here, so that a later failure is a rejection.
        let first = match self.connector.settings().db() {
            0 => cmd("PING"),
            database => cmd("SELECT").arg(database).clone(),
        };
        match listener.request(&first).await.map_err(RequestError::from) {
            Err(error) if !mentions_missing_permission(&error.text()) => return Err(error),
            _ => {}
        }
        for command in [cmd("HELLO").arg(3), cmd("CLIENT").arg("TRACKING").arg("ON")] {
            match listener.request(command).await.map_err(RequestError::from) {
                Err(error) if error.is_rejection() => return Ok(None),
                reply => drop(reply?),
            }
        }
        self.is_tracked.store(true, Ordering::Relaxed);
        Ok(Some(listener))
    }

    /// Returns the command whose reply has the owner values of these leases, while they are held.
    fn read_command(&self, name: &Name, leases: &[Renewal]) -> Cmd {
        if leases.iter().all(|lease| lease.waiter.limit == 1) {
            return cmd("GET").arg(self.prefix.lock(name)).clone();
        }
        let (keys, mut call) = (self.prefix.keys(name), scripts::WATCH.call(2));
        call.arg(&keys.lock).arg(keys.leases());
        for lease in leases {
            call.arg(owner_value::owner_value(&lease.waiter, self.client));
        }
        scripts::WATCH.to_eval_with_source(&call)
    }

    /// Gives a hint for each lease that the reply to its read lacks.
    fn judge_reply(&self, name: &Name, leases: &[Renewal], reply: &Value) {
        if let Value::ServerError(error) = &reply {
            self.leases.mark_changed(name);
            // A renewal follows a redirection, so that the next read goes to the right node.
            if !matches!(error.code(), "MOVED" | "ASK") {
                return;
            }
        }
        let values = reply.as_sequence().unwrap_or(std::slice::from_ref(reply));
        let held: BTreeSet<_> = values.iter().filter_map(replies::bytes).collect();
        for lease in leases {
            if !held.contains(owner_value::owner_value(&lease.waiter, self.client).as_bytes()) {
                self.events.on_loss_suspected(lease.waiter.owner);
            }
        }
    }
}

/// One connection that tracks keys.
struct Session<'a> {
    tracking: &'a TrackingInner,
    listener: Listener,
    /// The names that must be read again if the connection ends.
    tracked: &'a mut BTreeSet<Name>,
    is_subscribed: bool,
}

impl Session<'_> {
    /// Reads one batch at a time and takes the server's messages, until the connection ends.
    async fn run(
        mut self,
        first: Name,
        reads: &mut mpsc::UnboundedReceiver<Name>,
        backoff: &mut Duration,
    ) -> Option<()> {
        let mut names = vec![first];
        loop {
            if !names.is_empty() {
                timeout(REPLY_TIMEOUT, self.read(&std::mem::take(&mut names))).await.ok()??;
                *backoff = MIN_BACKOFF;
            }
            tokio::select! {
                biased;
                value = self.listener.receive() => drop(self.take_message(value.ok()?)),
                1.. = reads.recv_many(&mut names, MAX_BATCH_SIZE) => {}
            }
        }
    }

    async fn read(&mut self, names: &[Name]) -> Option<()> {
        let TrackingInner { leases: list, prefix, client, .. } = self.tracking;
        let mut reads = Vec::from_iter(names.iter().map(|name| (name, list.leases(name))));
        reads.retain(|(_, leases)| !leases.is_empty());
        self.tracked.extend(reads.iter().map(|(name, _)| Name::clone(name)));
        // The rate limit delays the reads of a contended lock, but a forced release sends a message.
        let is_shared = reads.iter().flat_map(|it| &it.1).any(|lease| lease.waiter.limit > 1);
        if is_shared && !std::mem::replace(&mut self.is_subscribed, true) {
            let subscribe = cmd("SUBSCRIBE").arg(prefix.channel(*client)).get_packed_command();
            self.listener.send(&subscribe).await.ok()?;
            self.next_reply().await?;
        }
        let commands = reads.iter().map(|(name, leases)| self.tracking.read_command(name, leases));
        let commands = Vec::from_iter(commands.flat_map(|command| command.get_packed_command()));
        self.listener.send(&commands).await.ok()?;
        for (name, leases) in reads {
            let reply = self.next_reply().await?;
            // After an error, the server tracks nothing, and the next read may go to another one.
            match reply {
                Value::ServerError(_) => self.tracked.remove(name),
                _ => self.tracked.insert(name.clone()),
            };
            self.tracking.judge_reply(name, &leases, &reply);
        }
        Some(())
    }

    async fn next_reply(&mut self) -> Option<Value> {
        loop {
            let value = self.listener.receive().await.ok()?;
            if let Some(reply) = self.take_message(value) {
                return Some(reply);
            }
        }
    }

    /// Acts on a message. Returns any other value, which is a reply.
    fn take_message(&mut self, value: Value) -> Option<Value> {
        let TrackingInner { leases, prefix, events, .. } = self.tracking;
        match &value {
            Value::Push { kind: PushKind::Invalidate, data } => {
                let names = match data.first() {
                    Some(Value::Array(keys)) => {
                        let keys = keys.iter().filter_map(replies::bytes);
                        keys.filter_map(|key| prefix.parse_held_name(key)).collect()
                    }
                    // A flush names no keys.
                    _ => self.tracked.clone(),
                };
                for name in names {
                    self.tracked.remove(&name);
                    leases.mark_changed(&name);
                }
            }
            Value::Push { kind: PushKind::Message, .. } => {
                let message = Msg::from_owned_value(value)?;
                if let Some(Message::Lost(owner)) = Message::parse(message.get_payload_bytes()) {
                    events.on_revoked(owner);
                }
            }
            _ => return Some(value),
        }
        None
    }
}
