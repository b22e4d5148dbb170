//! The wake-up channel of a client: one subscription for any number of locks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use redis::ConnectionAddr;
use redis::aio::{PubSub, PubSubSink};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::dialer::Dialer;
use crate::backend::EventSink;
use crate::backend::redis::error::{Fault, Server};
use crate::backend::redis::owner_value::Value;
use crate::backend::redis::topology::endpoint::Endpoint;
use crate::protocol::owner::OwnerId;

/// Receives the messages of a subscription.
pub(crate) trait Listener: Send + Sync {
    /// Reports that the subscription has begun. Earlier messages may be missing.
    fn subscribed(&self);

    fn heard(&self, message: &[u8]);

    /// Returns true if a message is missing, after a look has found an earlier grant.
    fn misses_a_message(&self) -> bool {
        true
    }
}

/// The pause between two attempts to connect. It doubles each time.
const BACKOFF: Duration = Duration::from_millis(50);
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);
/// The time limit for the server to confirm a subscription that seems dead.
const CONFIRM: Duration = Duration::from_secs(2);

/// A subscription to the client's channel. It begins when the first waiter has to wait, and
/// lasts as long as the client.
///
/// It sends no pings, so an idle client costs the server no commands. Instead, the kernel probes
/// the connection. If a look finds a grant without the message about it, fencelock subscribes
/// again. This tests the whole way to the server and back. Until then, a lost message delays a
/// waiter by one look period.
pub(crate) struct Subscription {
    shared: Arc<Shared>,
    task: Mutex<Option<AbortHandle>>,
}

struct Shared {
    endpoint: Endpoint,
    dialer: Dialer,
    server: Server,
    channel: String,
    listener: Arc<dyn Listener>,
    running: AtomicBool,
    ended: AtomicBool,
    doubted: Notify,
}

/// The meaning of a pushed grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The push is a grant.
    Grants,
    /// The push says that a look may find a grant. The releasing client can't know that the
    /// replicas have the new holder. Only the new holder's own look asks them.
    Hints,
}

impl Subscription {
    pub(crate) fn new(
        endpoint: Endpoint,
        dialer: Dialer,
        server: Server,
        channel: String,
        listener: Arc<dyn Listener>,
    ) -> Self {
        let shared = Shared {
            endpoint,
            dialer,
            server,
            channel,
            listener,
            running: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            doubted: Notify::new(),
        };
        Subscription { shared: Arc::new(shared), task: Mutex::default() }
    }

    /// Starts listening, unless the subscription already runs.
    pub(crate) fn start(&self) {
        if self.shared.running.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut task = self.task();
        if !self.shared.ended.load(Ordering::Acquire) {
            let running = Running(self.shared.clone());
            *task = Some(tokio::spawn(async move { running.0.run().await }).abort_handle());
        }
    }

    /// Reports that a look found an earlier grant. If the message about it is missing, the
    /// subscription may be dead, so it is tested.
    pub(crate) fn found_a_grant(&self) {
        if self.shared.listener.misses_a_message() {
            self.shared.doubted.notify_one();
        }
    }

    /// Stops listening permanently.
    pub(crate) fn end(&self) {
        let mut task = self.task();
        self.shared.ended.store(true, Ordering::Release);
        if let Some(task) = task.take() {
            task.abort();
        }
    }

    fn task(&self) -> MutexGuard<'_, Option<AbortHandle>> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.end();
    }
}

/// A running subscription task. If the task ends, for example with its runtime, the next waiting
/// waiter starts it again.
struct Running(Arc<Shared>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Release);
    }
}

impl Shared {
    async fn run(&self) {
        let mut backoff = BACKOFF;
        loop {
            match timeout(self.dialer.limit(), self.subscribe()).await {
                Ok(Ok((connection, address))) => {
                    backoff = BACKOFF;
                    self.listener.subscribed();
                    tokio::select! {
                        // A grant from a replaced primary must not count.
                        biased;
                        () = self.endpoint.replaced(&address) => {}
                        () = self.listen(connection) => {}
                    }
                    tracing::debug!("the wake-up subscription broke; subscribing again");
                }
                Ok(Err(fault)) => self.report(&fault),
                Err(_) => tracing::debug!("no wake-up subscription within the connect timeout"),
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(LONGEST_BACKOFF);
        }
    }

    async fn subscribe(&self) -> Result<(PubSub, ConnectionAddr), Fault> {
        let address = self.endpoint.address().await?;
        let socket = self.dialer.open(&address).await?;
        let mut connection = PubSub::new(self.dialer.settings(), socket).await?;
        connection.subscribe(&self.channel).await?;
        Ok((connection, address))
    }

    /// Logs the fault. Without a subscription, waiters still get the lock, but only when they
    /// look.
    fn report(&self, fault: &Fault) {
        let error = self.server.explain(fault);
        if fault.is_refusal() {
            tracing::warn!(%error, channel = self.channel, "cannot subscribe; handovers are slow");
        } else {
            tracing::debug!(%error, "cannot subscribe");
        }
    }

    /// Listens until the connection is dead.
    async fn listen(&self, connection: PubSub) {
        let (mut commands, mut messages) = connection.split();
        loop {
            tokio::select! {
                message = messages.next() => match message {
                    Some(message) => self.listener.heard(message.get_payload_bytes()),
                    None => return,
                },
                () = self.doubted.notified() => if !self.is_confirmed(&mut commands).await {
                    return;
                },
            }
        }
    }

    /// Subscribes again, and returns true if the server confirms it. This changes nothing, and
    /// needs no further permission.
    async fn is_confirmed(&self, commands: &mut PubSubSink) -> bool {
        matches!(timeout(CONFIRM, commands.subscribe(&self.channel)).await, Ok(Ok(())))
    }
}

/// Passes the messages of one server, or of a cluster, to the waiters of a client.
pub(crate) struct Wakeups {
    events: Arc<dyn EventSink>,
    trust: Trust,
    /// A message has come since the last check for a missing one.
    has_heard: AtomicBool,
}

impl Wakeups {
    pub(crate) fn new(events: Arc<dyn EventSink>, trust: Trust) -> Self {
        Wakeups { events, trust, has_heard: AtomicBool::new(false) }
    }
}

impl Listener for Wakeups {
    fn subscribed(&self) {
        self.events.all_changed();
    }

    fn heard(&self, message: &[u8]) {
        match Message::parse(message) {
            Some(Message::Granted(owner, token)) => match self.trust {
                Trust::Grants => self.events.granted(owner, token),
                Trust::Hints => {
                    self.has_heard.store(true, Ordering::Release);
                    self.events.changed(owner);
                }
            },
            Some(Message::Lost(owner)) => self.events.revoked(owner),
            // The handshake publishes this empty message to test its permissions.
            None if message.is_empty() => {}
            None => tracing::debug!("ignored a malformed message"),
        }
    }

    /// Returns false if the subscription works. With [`Trust::Hints`], each message leads to a
    /// look. So any message since the last check proves that it works.
    fn misses_a_message(&self) -> bool {
        self.trust == Trust::Grants || !self.has_heard.swap(false, Ordering::AcqRel)
    }
}

/// The messages that the scripts publish.
#[derive(Debug, PartialEq, Eq)]
enum Message {
    /// `<owner value> <token>`: a handover.
    Granted(OwnerId, u64),
    /// `lost <owner value>`: a forced release.
    Lost(OwnerId),
}

impl Message {
    fn parse(message: &[u8]) -> Option<Self> {
        if let Some(value) = message.strip_prefix(b"lost ") {
            return Some(Message::Lost(owner(value)?));
        }
        // The text in an owner value may contain spaces, but the token doesn't.
        let space = message.iter().rposition(|&b| b == b' ')?;
        let token = std::str::from_utf8(&message[space + 1..]).ok()?.parse().ok()?;
        Some(Message::Granted(owner(&message[..space])?, token))
    }
}

/// Returns the owner id in an owner value.
pub(crate) fn owner(value: &[u8]) -> Option<OwnerId> {
    match Value::of(value) {
        Value::Ours { owner, .. } => Some(owner),
        Value::Group | Value::Newer | Value::Foreign => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g4_messages_are_grants_and_notices_and_nothing_else() {
        let id = OwnerId::random();
        let value = format!("fl1:{id}:0123456789abcdef:30000:a b 7");
        let parse = |text: &str| Message::parse(text.as_bytes());
        assert_eq!(parse(&format!("{value} 12")), Some(Message::Granted(id, 12)));
        assert_eq!(parse(&format!("lost {value}")), Some(Message::Lost(id)));
        for malformed in
            ["", " ", "lost ", "12", &value[..50], &format!("{value} -1"), "lost x", "x 12"]
        {
            assert_eq!(parse(malformed), None, "{malformed:?}");
        }
        assert_eq!(Message::parse(b"\xff 1"), None);
    }
}
