//! The pub/sub subscription that notifies a client of grants and losses, for all of its locks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::{BoxStream, unfold};
use redis::{
    Cmd, ConnectionAddr, Msg, RedisConnectionInfo, RedisResult, Value, cmd, parse_redis_value_async,
};
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::Notify;

use super::connector::Connector;
use super::socket::Socket;
use crate::backend::EventSink;
use crate::backend::redis::error::{RequestError, ServerName};
use crate::backend::redis::owner_value::LockValue;
use crate::backend::redis::topology::endpoint::Endpoint;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::{sleep, timeout};
use crate::runtime::task::OwnedTask;

/// Receives the messages of a subscription.
pub(crate) trait Listener: Send + Sync {
    /// Makes the waiters poll, because the subscription has just started or can't be had.
    fn on_messages_missed(&self);

    fn on_message(&self, message: &[u8]);

    /// Returns true if a handover message may have been lost. This is called when a waiter finds
    /// out by polling that it already holds the lock.
    fn may_have_lost_message(&self) -> bool {
        true
    }
}

/// The initial delay before resubscribing. It doubles after each failure.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The longest delay before subscribing again to a server that has rejected it.
const MAX_BACKOFF_AFTER_REJECTION: Duration = Duration::from_secs(10);
/// The time between the polls of waiters that get no messages.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The timeout for the repeated SUBSCRIBE that tests a possibly dead connection.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// A subscription to the client's channel. It begins when the first waiter is queued, and lasts as
/// long as the client.
///
/// It sends no pings, so an idle client costs the server no commands. Instead, TCP keepalive probes
/// the connection. If a waiter learns of a handover by polling instead of by message, fencelock
/// tests the connection by subscribing again. A lost message delays a waiter by one poll interval.
///
/// If the server rejects SUBSCRIBE or PUBLISH, the waiters poll quickly instead.
pub(crate) struct Subscription {
    inner: Arc<SubscriptionInner>,
    task: Mutex<Option<OwnedTask>>,
}

struct SubscriptionInner {
    endpoint: Endpoint,
    connector: Connector,
    server: ServerName,
    channel: String,
    listener: Arc<dyn Listener>,
    is_running: AtomicBool,
    is_closed: AtomicBool,
    check_requested: Notify,
    is_subscribe_rejected: AtomicBool,
    is_publish_rejected: AtomicBool,
    poll_requested: Notify,
}

/// Determines if a handover message grants the lock, or only prompts the waiter to poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PushMode {
    /// The waiter holds the lock as soon as the message arrives.
    Grant,
    /// The message only makes the waiter poll the server. A release doesn't wait for replication,
    /// so the waiter's own request must run WAIT before the grant is safe.
    Hint,
}

impl Subscription {
    pub(crate) fn new(
        endpoint: Endpoint,
        connector: Connector,
        server: ServerName,
        channel: String,
        listener: Arc<dyn Listener>,
    ) -> Self {
        let inner = SubscriptionInner {
            endpoint,
            connector,
            server,
            channel,
            listener,
            is_running: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            check_requested: Notify::new(),
            is_subscribe_rejected: AtomicBool::new(false),
            is_publish_rejected: AtomicBool::new(false),
            poll_requested: Notify::new(),
        };
        Subscription { inner: Arc::new(inner), task: Mutex::default() }
    }

    /// Starts listening, unless the subscription is already running. Call this after each reply
    /// that leaves a waiter in the queue.
    pub(crate) fn start(&self) {
        let rejections = [&self.inner.is_subscribe_rejected, &self.inner.is_publish_rejected];
        if rejections.iter().any(|flag| flag.load(Ordering::Acquire)) {
            self.inner.poll_requested.notify_one();
        }
        if self.inner.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut task = self.task();
        if !self.inner.is_closed.load(Ordering::Acquire) {
            let running = RunningFlagGuard(self.inner.clone());
            *task = Some(OwnedTask::spawn(async move { running.0.run().await }));
        }
    }

    /// Makes waiters poll, because the server has rejected a script's PUBLISH with this error.
    pub(crate) fn poll_instead(&self, error: &str) {
        if !self.inner.is_publish_rejected.swap(true, Ordering::AcqRel) {
            tracing::warn!(
                error,
                "scripts cannot publish, so waiters poll; allow this user PUBLISH and the channels that begin with the prefix, or on ElastiCache Serverless use a prefix with a hash tag such as {{fencelock}}:"
            );
        }
    }

    /// Tests the connection if a handover message may have been lost. Call this when a waiter finds
    /// out by polling that it already holds the lock.
    pub(crate) fn check_connection_if_message_lost(&self) {
        if self.inner.listener.may_have_lost_message() {
            self.inner.check_requested.notify_one();
        }
    }

    /// Stops listening permanently.
    pub(crate) fn close(&self) {
        let mut task = self.task();
        self.inner.is_closed.store(true, Ordering::Release);
        *task = None;
    }

    fn task(&self) -> MutexGuard<'_, Option<OwnedTask>> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.close();
    }
}

/// Clears `is_running` when the subscription's task ends, for example because its runtime shuts
/// down. The next queued waiter then starts a new task.
struct RunningFlagGuard(Arc<SubscriptionInner>);

impl Drop for RunningFlagGuard {
    fn drop(&mut self) {
        self.0.is_running.store(false, Ordering::Release);
    }
}

impl SubscriptionInner {
    async fn run(&self) {
        if self.is_publish_rejected.load(Ordering::Acquire) {
            return self.make_waiters_poll().await;
        }
        join(self.keep_subscribed(), self.make_waiters_poll()).await;
    }

    /// The reply to each poll requests the next one, so a client without waiters stays idle.
    async fn make_waiters_poll(&self) {
        loop {
            self.poll_requested.notified().await;
            sleep(POLL_INTERVAL).await;
            self.listener.on_messages_missed();
        }
    }

    async fn keep_subscribed(&self) {
        let mut backoff = MIN_BACKOFF;
        loop {
            let mut max_backoff = MAX_BACKOFF;
            match timeout(self.connector.timeout(), self.subscribe()).await {
                Ok(Ok((connection, address))) => {
                    backoff = MIN_BACKOFF;
                    self.is_subscribe_rejected.store(false, Ordering::Release);
                    self.listener.on_messages_missed();
                    tokio::select! {
                        // Check for a failover first, so that no grant from the old primary is
                        // delivered.
                        biased;
                        () = self.endpoint.wait_until_replaced(&address) => {}
                        _ = self.listen(connection) => {}
                    }
                    tracing::debug!("the wake-up subscription broke; subscribing again");
                }
                Ok(Err(error)) if error.is_rejection() => {
                    max_backoff = MAX_BACKOFF_AFTER_REJECTION;
                    self.on_rejection(&error.text());
                }
                Ok(Err(error)) => {
                    tracing::debug!(error = %self.server.translate_error(&error), "cannot subscribe");
                }
                Err(_) => self.on_rejection("no reply within the connect timeout"),
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(max_backoff);
        }
    }

    async fn subscribe(&self) -> Result<(Subscriber, ConnectionAddr), RequestError> {
        let address = self.endpoint.address().await?;
        let mut connection = Subscriber::new(self.connector.open(&address).await?);
        connection.log_in(&self.connector.settings()).await?;
        connection.subscribe(&self.channel).await?;
        Ok((connection, address))
    }

    fn on_rejection(&self, error: &str) {
        if !self.is_subscribe_rejected.swap(true, Ordering::AcqRel) {
            self.poll_requested.notify_one();
            let (server, error) = (&self.server, self.connector.passwords().hide(error));
            tracing::warn!(%server, error, channel = self.channel, "cannot subscribe, so waiters poll");
        }
    }

    /// Listens until the connection is dead.
    ///
    /// To test the connection, this repeats the SUBSCRIBE. That works like PING, but needs no extra
    /// permission.
    async fn listen(&self, mut connection: Subscriber) -> RedisResult<()> {
        loop {
            let value = tokio::select! {
                biased;
                value = connection.receive() => value?,
                () = self.check_requested.notified() => {
                    match timeout(CONFIRMATION_TIMEOUT, connection.subscribe(&self.channel)).await {
                        Ok(value) => value?,
                        Err(_) => return Ok(()),
                    }
                }
            };
            if let Some(message) = Msg::from_owned_value(value) {
                self.listener.on_message(message.get_payload_bytes());
            }
        }
    }
}

/// The connection of a subscription. The `PubSub` of the `redis` crate would spawn its own task,
/// which a [`Host`](crate::runtime::host::Host) can't run.
struct Subscriber {
    requests: WriteHalf<Socket>,
    values: BoxStream<'static, RedisResult<Value>>,
}

impl Subscriber {
    fn new(socket: Socket) -> Self {
        let (reader, requests) = tokio::io::split(socket);
        let values = unfold((Default::default(), reader), |(mut decoder, mut reader)| async {
            let value = parse_redis_value_async(&mut decoder, &mut reader).await;
            Some((value, (decoder, reader)))
        });
        Subscriber { requests, values: values.boxed() }
    }

    async fn log_in(&mut self, settings: &RedisConnectionInfo) -> RedisResult<()> {
        let Some(password) = settings.password() else { return Ok(()) };
        match self.request(cmd("AUTH").arg(settings.username()).arg(password)).await {
            // Redis 5 has no users.
            Err(error) if error.to_string().contains("wrong number of arguments") => {
                self.request(cmd("AUTH").arg(password)).await.map(drop)
            }
            reply => reply.map(drop),
        }
    }

    async fn subscribe(&mut self, channel: &str) -> RedisResult<Value> {
        self.request(cmd("SUBSCRIBE").arg(channel)).await
    }

    /// Sends a command, and returns the next value, which is its reply or a message.
    async fn request(&mut self, command: &Cmd) -> RedisResult<Value> {
        self.requests.write_all(&command.get_packed_command()).await?;
        self.requests.flush().await?;
        self.receive().await
    }

    /// Returns the next value from the server. Cancel-safe.
    async fn receive(&mut self) -> RedisResult<Value> {
        self.values.next().await.expect("the stream has no end")?.extract_error()
    }
}

/// Passes the messages of one server, or of a cluster, to the waiters of a client.
pub(crate) struct WaiterNotifier {
    events: Arc<dyn EventSink>,
    push_mode: PushMode,
    /// True if a handover message has arrived since the last call of `may_have_lost_message`.
    has_received_grant: AtomicBool,
}

impl WaiterNotifier {
    pub(crate) fn new(events: Arc<dyn EventSink>, push_mode: PushMode) -> Self {
        WaiterNotifier { events, push_mode, has_received_grant: AtomicBool::new(false) }
    }
}

impl Listener for WaiterNotifier {
    fn on_messages_missed(&self) {
        self.events.on_notifications_missed();
    }

    fn on_message(&self, message: &[u8]) {
        match Message::parse(message) {
            Some(Message::Granted(owner, token)) => match self.push_mode {
                PushMode::Grant => self.events.on_granted(owner, token),
                PushMode::Hint => {
                    self.has_received_grant.store(true, Ordering::Release);
                    self.events.on_lock_changed(owner);
                }
            },
            Some(Message::Poll(owner)) => self.events.on_lock_changed(owner),
            Some(Message::Lost(owner)) => self.events.on_revoked(owner),
            // The handshake publishes this empty message to test its permissions.
            None if message.is_empty() => {}
            None => tracing::debug!("ignored a malformed message"),
        }
    }

    /// With [`PushMode::Hint`], waiters always get the lock by polling, even if no message was
    /// lost. In that mode, this returns true only if no handover message has arrived since the last
    /// call.
    fn may_have_lost_message(&self) -> bool {
        self.push_mode == PushMode::Grant || !self.has_received_grant.swap(false, Ordering::AcqRel)
    }
}

/// The messages that the scripts publish.
#[derive(Debug, PartialEq, Eq)]
enum Message {
    /// `<owner value> <token>`: a handover.
    Granted(OwnerId, u64),
    /// `poll <owner value>`: the first waiter is behind a cooldown or an unfinished handover.
    Poll(OwnerId),
    /// `lost <owner value>`: a forced release.
    Lost(OwnerId),
}

impl Message {
    fn parse(message: &[u8]) -> Option<Self> {
        if let Some(value) = message.strip_prefix(b"lost ") {
            return Some(Message::Lost(parse_owner_id(value)?));
        }
        if let Some(value) = message.strip_prefix(b"poll ") {
            return Some(Message::Poll(parse_owner_id(value)?));
        }
        // The text in an owner value may contain spaces, but the token doesn't.
        let space = message.iter().rposition(|&b| b == b' ')?;
        let token = std::str::from_utf8(&message[space + 1..]).ok()?.parse().ok()?;
        Some(Message::Granted(parse_owner_id(&message[..space])?, token))
    }
}

/// Returns the owner id in an owner value.
pub(crate) fn parse_owner_id(value: &[u8]) -> Option<OwnerId> {
    match LockValue::parse(value) {
        LockValue::Lease { owner, .. } => Some(owner),
        LockValue::Group | LockValue::Newer | LockValue::Foreign => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g4_only_grants_polls_and_losses_parse_as_messages() {
        let id = OwnerId::random();
        let value = format!("fl1:{id}:0123456789abcdef:30000:a b 7");
        let parse = |text: &str| Message::parse(text.as_bytes());
        assert_eq!(parse(&format!("{value} 12")), Some(Message::Granted(id, 12)));
        assert_eq!(parse(&format!("lost {value}")), Some(Message::Lost(id)));
        assert_eq!(parse(&format!("poll {value}")), Some(Message::Poll(id)));
        for malformed in
            ["", " ", "lost ", "12", &value[..50], &format!("{value} -1"), "lost x", "x 12"]
        {
            assert_eq!(parse(malformed), None, "{malformed:?}");
        }
        assert_eq!(Message::parse(b"\xff 1"), None);
    }
}
