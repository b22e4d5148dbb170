//! Gives holders a hint when the server drops a long lease, with `CLIENT TRACKING`.
//!
//! One more connection to each server reads the keys of such leases. The server reports the next
//! change of each key once, and the client then reads that key again. The client's own renewals
//! [don't count](super::tracked) as changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use redis::{
    Cmd, Msg, ProtocolVersion, PushInfo, PushKind, RedisConnectionInfo, Value, cmd,
    from_redis_value_ref, pipe,
};
use tokio::sync::{Notify, mpsc};

use super::context::Context;
use super::primary::Answer;
use super::run::Runs;
use super::session::{Endpoint, Session};
use super::watch_list::WatchList;
use super::{MAX_BATCH_SIZE, Node};
use crate::backend::EventSink;
use crate::backend::redis::error::{RequestError, mentions_missing_permission};
use crate::backend::redis::fallback::Fallback;
use crate::backend::redis::link::connection::Connection;
use crate::backend::redis::script;
use crate::backend::redis::script::replies::{self, Message};
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::link::{Backoff, TRACKING_TIMEOUT};
use crate::protocol::messages::Renewal;
use crate::runtime::clock::{sleep, timeout};
use crate::runtime::task::OwnedTask;

type Messages = mpsc::UnboundedReceiver<PushInfo>;

/// The long leases of one client.
pub(crate) struct Tracking {
    pub(crate) leases: Arc<WatchList>,
    pub(crate) fallback: Fallback,
    read_discarded: Notify,
}

impl Tracking {
    pub(super) fn new(events: Arc<dyn EventSink>) -> Self {
        let fallback = Fallback::new("CLIENT TRACKING", Protection::Notice, events);
        Tracking { leases: Arc::default(), fallback, read_discarded: Notify::new() }
    }

    /// Returns true while a long lease goes without tracking.
    pub(crate) fn is_missed(&self) -> bool {
        self.fallback.is_active() && !self.leases.is_empty()
    }

    pub(crate) async fn wait_until_missed(&self) {
        while !self.is_missed() {
            self.read_discarded.notified().await;
        }
    }

    /// Discards the reads until the fallback has ended.
    async fn wait_until_accepted(&self, reads: &mut Reads) {
        if self.fallback.begin() {
            tracing::warn!(
                target: ADVICE,
                "the server rejects HELLO or CLIENT TRACKING, so a holder only finds out about a deleted lock at its next renewal"
            );
        }
        reads.has_discarded = true;
        let discard_reads = async {
            self.read_discarded.notify_one();
            while reads.queue.recv().await.is_some() {
                self.read_discarded.notify_one();
            }
        };
        tokio::select! {
            biased;
            () = self.fallback.wait_until(false) => {}
            () = discard_reads => {}
        }
    }
}

/// The names that one node reads. If the node is dropped, others take them over.
struct Reads {
    leases: Arc<WatchList>,
    queue: mpsc::UnboundedReceiver<Name>,
    /// The names that must be read again if the connection ends.
    tracked: Mutex<BTreeSet<Name>>,
    /// True if reads were discarded, so that all names must be read again.
    has_discarded: bool,
}

impl Reads {
    /// Schedules all these names again, because another node may have them by now.
    fn give_back(&mut self) {
        let mut names = std::mem::take(&mut *self.tracked.lock());
        names.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
        if std::mem::take(&mut self.has_discarded) {
            names.extend(self.leases.names());
        }
        names.iter().for_each(|name| self.leases.mark_changed(name));
    }
}

impl Drop for Reads {
    fn drop(&mut self) {
        self.give_back();
    }
}

impl Node {
    /// Reads the leases of a name on the connection that tracks keys, which opens for the first name.
    pub(crate) fn track(self: &Arc<Self>, name: Name) {
        let (mut tasks, leases) = (self.tasks.lock(), &self.context.tracking.leases);
        // The node may just have left its cluster.
        let Some(tasks) = &mut *tasks else { return leases.mark_changed(&name) };
        let (queue, _) = tasks.tracking.get_or_insert_with(|| {
            let (sender, queue) = mpsc::unbounded_channel();
            let reads = Reads {
                leases: leases.clone(),
                queue,
                tracked: Mutex::default(),
                has_discarded: false,
            };
            (sender, OwnedTask::spawn(self.clone().keep_tracking(reads)))
        });
        let _ = queue.send(name);
    }

    /// Connects whenever there is a name to read, unless the server rejects the commands.
    async fn keep_tracking(self: Arc<Self>, mut reads: Reads) {
        let (mut backoff, mut has_worked) = (Backoff::TRACKING, false);
        while let Some(first) = reads.queue.recv().await {
            reads.tracked.lock().insert(first.clone());
            match timeout(TRACKING_TIMEOUT, self.context.open_tracking(&self.endpoint)).await {
                Ok(Ok(Some((connection, messages)))) => {
                    has_worked = true;
                    let (address, reader) = (
                        connection.address().clone(),
                        Reader { node: &self, tracked: &reads.tracked },
                    );
                    tokio::select! {
                        biased;
                        () = self.endpoint.wait_until_replaced(&address) => {}
                        () = reader.take_messages(messages) => {}
                        _ = reader.run(connection, first, &mut reads.queue, &mut backoff) => {}
                    }
                }
                // A restart can look like one rejection.
                Ok(Ok(None)) if !std::mem::take(&mut has_worked) => {
                    self.context.tracking.wait_until_accepted(&mut reads).await;
                }
                _ => tracing::debug!("cannot connect to track the keys of long leases"),
            }
            sleep(backoff.delay).await;
            backoff = backoff.after_failure();
            reads.give_back();
        }
    }
}

impl Context {
    /// Opens a connection that tracks keys. Returns `None` if the server rejects that.
    pub(crate) async fn open_tracking(
        &self,
        endpoint: &Endpoint,
    ) -> Result<Option<(Connection, Messages)>, RequestError> {
        let address = endpoint.address().await?;
        let (mut socket, settings) =
            (self.connector.open(&address).await?, self.connector.settings());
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
            let connection = Connection::start(socket, resp3, Some(sender), address).await?;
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
        let ((leases, are_all), keys) =
            (self.tracking.leases.take_unread(name), self.prefix.keys(name));
        let value = |lease: &Renewal| self.owner_value(&lease.waiter);
        let (shared, exclusive): (Vec<_>, Vec<_>) =
            leases.into_iter().partition(|lease| lease.waiter.limit > 1);
        let mut reads = Vec::new();
        if !exclusive.is_empty() {
            reads.push((cmd("GET").arg(&keys.lock).clone(), exclusive));
        }
        if are_all && !shared.is_empty() {
            let call = script::WATCH.call([keys.lock.clone(), keys.leases()]);
            reads.push((call.arg(Vec::from_iter(shared.iter().map(value))).eval(), shared));
        } else {
            // The reads of the name's older leases cover the lock's own key.
            let score = |lease| cmd("ZSCORE").arg(keys.leases()).arg(value(lease)).clone();
            reads.extend(shared.iter().map(|lease| (score(lease), vec![lease.clone()])));
        }
        reads
    }

    /// Gives a hint for each lease that the reply to its read lacks.
    fn judge_read(&self, name: &Name, leases: &[Renewal], reply: &Value) {
        if let Value::ServerError(error) = &reply {
            self.tracking.leases.mark_changed(name);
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
            if !held.contains(self.owner_value(&lease.waiter).as_bytes()) {
                self.events.on_loss_suspected(lease.waiter.owner);
            }
        }
    }
}

pub(crate) fn tracking_command() -> Cmd {
    cmd("CLIENT").arg("TRACKING").arg("ON").arg("NOLOOP").clone()
}

/// The work on one connection that tracks keys.
struct Reader<'a> {
    node: &'a Node,
    tracked: &'a Mutex<BTreeSet<Name>>,
}

impl Reader<'_> {
    /// Reads one batch at a time, until the connection fails or is outdated.
    async fn run(
        &self,
        connection: Connection,
        first: Name,
        reads: &mut mpsc::UnboundedReceiver<Name>,
        backoff: &mut Backoff,
    ) -> Option<()> {
        let run_name =
            timeout(TRACKING_TIMEOUT, self.run_name(&connection, &first)).await.ok()??;
        let shared = self.node.offer_tracked(Session::new(connection), run_name);
        let (mut names, mut is_subscribed) = (vec![first], false);
        let read_forever = async {
            loop {
                shared.give_way(names.len()).await;
                let read =
                    self.read(&shared.session, std::mem::take(&mut names), &mut is_subscribed);
                timeout(TRACKING_TIMEOUT, read).await.ok()??;
                *backoff = Backoff::TRACKING;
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
        let prefix = &self.node.context.prefix;
        let key =
            if self.node.context.is_cluster() { prefix.lock(first) } else { prefix.run_key(None) };
        let reply = connection.send(&Runs::plain_question(&key).eval()).await.ok()?;
        Some(Answer::parse(&reply).map(|answer| answer.name))
    }

    async fn read(
        &self,
        connection: &Connection,
        names: Vec<Name>,
        is_subscribed: &mut bool,
    ) -> Option<()> {
        let (context, mut commands, mut reads) = (&self.node.context, pipe(), Vec::new());
        for name in &names {
            for (command, leases) in context.take_reads(name) {
                commands.add_command(command);
                reads.push((name, leases));
            }
            if context.tracking.leases.contains(name) {
                self.tracked.lock().insert(name.clone());
            } else {
                self.tracked.lock().remove(name);
            }
        }
        // The rate limit delays the reads of a contended lock, but a forced release sends a message.
        let is_shared = reads.iter().flat_map(|it| &it.1).any(|lease| lease.waiter.limit > 1);
        if is_shared && !std::mem::replace(is_subscribed, true) {
            connection.send(cmd("SUBSCRIBE").arg(context.channel())).await.ok()?;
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
            context.judge_read(name, leases, &reply);
        }
        Some(())
    }

    /// Acts on the server's messages, until the connection ends.
    async fn take_messages(&self, mut messages: Messages) {
        let Context { tracking: Tracking { leases, .. }, prefix, events, .. } = &*self.node.context;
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
