//! Gives holders a hint when the server drops a long lease, with `CLIENT TRACKING`.
//!
//! One more connection to each server reads the keys of such leases. The server reports the next
//! change of each key once, and the client then reads that key again. The client's own renewals
//! [don't count](super::tracked_connection) as changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use redis::{
    Cmd, ConnectionAddr, Msg, ProtocolVersion, PushInfo, PushKind, RedisConnectionInfo, Value, cmd,
    from_redis_value_ref, pipe,
};
use tokio::sync::{Notify, mpsc};

use super::error::{RequestError, mentions_missing_permission};
use super::keys::Prefix;
use super::runs::{Answer, Runs};
use super::topology::endpoint::Endpoint;
use super::tracked_connection::{TrackedConnection, TrackedConnections};
use super::transport::connection::Connection;
use super::transport::connector::Connector;
use super::transport::subscription::Message;
use super::{MAX_BATCH_SIZE, owner_value, replies, scripts};
use crate::backend::fallback::Fallback;
use crate::backend::watch_list::WatchList;
use crate::backend::{EventSink, Watch};
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::mutex::Mutex;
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
    pub(super) connections: Arc<TrackedConnections>,
    endpoint: Endpoint,
    connector: Connector,
    prefix: Prefix,
    client: ClientId,
    events: Arc<dyn EventSink>,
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
    ) -> Self {
        let leases = Arc::default();
        let fallback = Fallback::new("CLIENT TRACKING", Protection::Notice, events.clone());
        let inner = TrackingInner {
            leases,
            connections: Arc::default(),
            endpoint,
            connector,
            prefix,
            client,
            events,
            fallback,
            read_discarded: Notify::new(),
        };
        Tracking { inner: Arc::new(inner), task: Mutex::new(Task::NotStarted) }
    }

    pub(super) fn watch(&self, lease: Renewal) -> Watch {
        let mut task = self.task.lock();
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
        *self.task.lock() = Task::Closed;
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
            let tracked = Mutex::new(BTreeSet::from([first.clone()]));
            let opening = async {
                let address = endpoint.address().await?;
                Ok::<_, RequestError>((self.open(&address).await?, address))
            };
            match timeout(REPLY_TIMEOUT, opening).await {
                Ok(Ok((Some((connection, messages)), address))) => {
                    has_worked = true;
                    let session = Session { tracking: &self, tracked: &tracked };
                    tokio::select! {
                        biased;
                        () = endpoint.wait_until_replaced(&address) => {}
                        () = session.take_messages(messages) => {}
                        _ = session.run(connection, first, &mut reads, &mut backoff) => {}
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
            let mut tracked = tracked.lock();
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
    async fn open(
        &self,
        address: &ConnectionAddr,
    ) -> Result<Option<(Arc<Connection>, mpsc::UnboundedReceiver<PushInfo>)>, RequestError> {
        let (mut socket, settings) =
            (self.connector.open(address).await?, self.connector.settings());
        socket.log_in(&settings).await?;
        // A full, busy or absent server fails here, so that a later failure is a rejection.
        let first = match settings.db() {
            0 => cmd("PING"),
            database => cmd("SELECT").arg(database).clone(),
        };
        match socket.request(&first).await.map_err(RequestError::from) {
            Err(error) if !mentions_missing_permission(&error.text()) => return Err(error),
            _ => {}
        }
        let (sender, messages) = mpsc::unbounded_channel();
        let track = async {
            let resp3 = RedisConnectionInfo::default().set_protocol(ProtocolVersion::RESP3);
            let start =
                Connection::start(socket, resp3, Some(sender), address.clone(), &self.connector);
            let connection = start.await?;
            connection.send(&tracking_command()).await?.extract_error().map(|_| connection)
        };
        match track.await.map_err(RequestError::from) {
            Err(error) if error.is_rejection() => Ok(None),
            Err(error) => Err(error),
            Ok(connection) => Ok(Some((connection, messages))),
        }
    }

    /// Returns the commands that read the unread leases of a name, each with the leases that it covers.
    fn take_reads(&self, name: &Name) -> Vec<(Cmd, Vec<Renewal>)> {
        let ((leases, are_all), keys) = (self.leases.take_unread(name), self.prefix.keys(name));
        let value = |lease: &Renewal| owner_value::owner_value(&lease.waiter, self.client);
        let (shared, exclusive): (Vec<_>, Vec<_>) =
            leases.into_iter().partition(|lease| lease.waiter.limit > 1);
        let mut reads = Vec::new();
        if !exclusive.is_empty() {
            reads.push((cmd("GET").arg(&keys.lock).clone(), exclusive));
        }
        if are_all && !shared.is_empty() {
            let mut call = scripts::WATCH.call(2);
            call.arg(&keys.lock).arg(keys.leases()).arg(Vec::from_iter(shared.iter().map(value)));
            reads.push((scripts::WATCH.to_eval_with_source(&call), shared));
        } else {
            // The reads of the name's older leases cover the lock's own key.
            let score = |lease| cmd("ZSCORE").arg(keys.leases()).arg(value(lease)).clone();
            reads.extend(shared.iter().map(|lease| (score(lease), vec![lease.clone()])));
        }
        reads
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
        if from_redis_value_ref::<f64>(reply).is_ok_and(|score| score > 0.0)
            && leases.iter().all(|lease| lease.waiter.limit > 1)
        {
            return;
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

pub(super) fn tracking_command() -> Cmd {
    cmd("CLIENT").arg("TRACKING").arg("ON").arg("NOLOOP").clone()
}

/// The work on one connection that tracks keys.
struct Session<'a> {
    tracking: &'a TrackingInner,
    /// The names that must be read again if the connection ends.
    tracked: &'a Mutex<BTreeSet<Name>>,
}

impl Session<'_> {
    /// Reads one batch at a time, until the connection fails or is outdated.
    async fn run(
        &self,
        connection: Arc<Connection>,
        first: Name,
        reads: &mut mpsc::UnboundedReceiver<Name>,
        backoff: &mut Duration,
    ) -> Option<()> {
        let run_name = timeout(REPLY_TIMEOUT, self.run_name(&connection, &first)).await.ok()??;
        let shared = self.tracking.connections.add(connection, run_name);
        let (mut names, mut is_subscribed) = (vec![first], false);
        let read_forever = async {
            loop {
                shared.give_way(names.len()).await;
                let read = self.read(&shared, std::mem::take(&mut names), &mut is_subscribed);
                timeout(REPLY_TIMEOUT, read).await.ok()??;
                *backoff = MIN_BACKOFF;
                (reads.recv_many(&mut names, MAX_BATCH_SIZE).await > 0).then_some(())?;
                self.tracked.lock().extend(names.iter().cloned());
            }
        };
        tokio::select! {
            biased;
            () = shared.outdated.notified() => None,
            failure = read_forever => failure,
        }
    }

    /// Asks for the run, with a key of the server that the usual connection has asked.
    async fn run_name(&self, connection: &Connection, first: &Name) -> Option<Option<String>> {
        let key = match self.tracking.endpoint {
            Endpoint::AnyNode(_) => self.tracking.prefix.lock(first),
            _ => self.tracking.prefix.run_key(None),
        };
        let question = scripts::RUN.to_eval_with_source(&Runs::plain_question(key.as_bytes()));
        Some(Answer::parse(&connection.send(&question).await.ok()?).map(|answer| answer.name))
    }

    async fn read(
        &self,
        TrackedConnection { connection, .. }: &TrackedConnection,
        names: Vec<Name>,
        is_subscribed: &mut bool,
    ) -> Option<()> {
        let (mut commands, mut reads) = (pipe(), Vec::new());
        for name in &names {
            for (command, leases) in self.tracking.take_reads(name) {
                commands.add_command(command);
                reads.push((name, leases));
            }
            if self.tracking.leases.contains(name) {
                self.tracked.lock().insert(name.clone());
            } else {
                self.tracked.lock().remove(name);
            }
        }
        // The rate limit delays the reads of a contended lock, but a forced release sends a message.
        let is_shared = reads.iter().flat_map(|it| &it.1).any(|lease| lease.waiter.limit > 1);
        if is_shared && !std::mem::replace(is_subscribed, true) {
            let channel = self.tracking.prefix.channel(self.tracking.client);
            connection.send(cmd("SUBSCRIBE").arg(channel)).await.ok()?;
        }
        if reads.is_empty() {
            return Some(());
        }
        for ((name, leases), reply) in reads.iter().zip(connection.send_all(&commands).await.ok()?)
        {
            // After an error, the server tracks nothing, and the next read may go to another one.
            if matches!(reply, Value::ServerError(_)) {
                self.tracked.lock().remove(*name);
            }
            self.tracking.judge_reply(name, leases, &reply);
        }
        Some(())
    }

    /// Acts on the server's messages, until the connection ends.
    async fn take_messages(&self, mut messages: mpsc::UnboundedReceiver<PushInfo>) {
        let TrackingInner { leases, prefix, events, .. } = self.tracking;
        while let Some(message) = messages.recv().await {
            match (&message.kind, message.data.first()) {
                (PushKind::Invalidate, Some(Value::Array(keys))) => {
                    let keys = keys.iter().filter_map(replies::bytes);
                    for name in keys.filter_map(|key| prefix.parse_held_name(key)) {
                        self.tracked.lock().remove(&name);
                        leases.mark_changed(&name);
                    }
                }
                // A flush names no keys.
                (PushKind::Invalidate, _) => {
                    let names = std::mem::take(&mut *self.tracked.lock());
                    names.iter().for_each(|name| leases.mark_changed(name));
                }
                (PushKind::Message, _) => {
                    if let Some(message) = Msg::from_push_info(message)
                        && let Some(Message::Lost(owner)) =
                            Message::parse(message.get_payload_bytes())
                    {
                        events.on_revoked(owner);
                    }
                }
                (PushKind::Disconnection, _) => return,
                _ => {}
            }
        }
    }
}
