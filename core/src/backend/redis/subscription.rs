//! The pub/sub subscription that wakes a client's waiters and reports its losses, for all of its locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join;
use redis::{ConnectionAddr, Msg, RedisResult, cmd};
use tokio::sync::Notify;

use super::error::RequestError;
use super::link::listener::Listener;
use super::node::context::Context;
use super::node::session::Endpoint;
use super::router::Router;
use super::script::replies::Message;
use crate::backend::redis::fallback::{Fallback, RETRY_INTERVAL};
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::mutex::Mutex;
use crate::protocol::link::{Backoff, MAX_MESSAGE_AGE, SUBSCRIPTION_TIMEOUT};
use crate::protocol::messages::AcquireMode;
use crate::runtime::clock::{Instant, sleep, timeout};
use crate::runtime::task::OwnedTask;

/// The time between the polls of waiters that get no messages.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Many waiters poll less often, at this interval for each, but still twice in a claim window.
const POLL_INTERVAL_PER_WAITER: Duration = Duration::from_micros(400);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// A subscription to the client's channel. It begins when the first waiter is queued, and lasts as
/// long as the client.
///
/// It sends no pings, so an idle client costs the server no commands. Instead, TCP keepalive probes
/// the connection. If a waiter detects a handover by polling instead of by message, fencelock tests
/// the connection by subscribing again. A lost message delays a waiter by one poll interval.
///
/// If the server rejects SUBSCRIBE or PUBLISH, the waiters poll quickly instead.
pub(super) struct Subscription {
    inner: Arc<SubscriptionInner>,
    task: Mutex<Option<OwnedTask>>,
}

struct SubscriptionInner {
    router: Arc<Router>,
    context: Arc<Context>,
    /// The time of the last message, in nanoseconds of [`Instant`].
    last_message: AtomicU64,
    /// The number of polls in the current round of waiters that get no messages.
    poll_count: AtomicU32,
    is_running: AtomicBool,
    is_closed: AtomicBool,
    check_requested: Notify,
    subscribe_fallback: Fallback,
    poll_requested: Notify,
}

impl Subscription {
    pub(super) fn new(router: Arc<Router>) -> Self {
        let context = router.context.clone();
        let inner = SubscriptionInner {
            subscribe_fallback: Fallback::new(
                "SUBSCRIBE",
                Protection::Handover,
                context.events.clone(),
            ),
            router,
            context,
            last_message: AtomicU64::new(0),
            poll_count: AtomicU32::new(0),
            is_running: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            check_requested: Notify::new(),
            poll_requested: Notify::new(),
        };
        Subscription { inner: Arc::new(inner), task: Mutex::default() }
    }

    /// Starts listening, unless the subscription is already running. Call this after each reply
    /// that leaves a waiter in the queue.
    pub(super) fn start(&self, mode: AcquireMode) {
        if self.inner.subscribe_fallback.is_active()
            || self.inner.context.publish_fallback.is_active()
        {
            self.inner.poll_count.fetch_add((mode == AcquireMode::Poll).into(), Ordering::Relaxed);
            self.inner.poll_requested.notify_one();
        }
        if self.inner.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut task = self.task.lock();
        if !self.inner.is_closed.load(Ordering::Acquire) {
            let running = RunningFlagGuard(self.inner.clone());
            *task = Some(OwnedTask::spawn(async move { running.0.run().await }));
        }
    }

    /// Tests the connection, unless a message has just arrived. Call this when a waiter claims or
    /// misses a reservation, which the server has announced.
    pub(super) fn check_if_silent(&self) {
        let last_message = Instant::from_nanos(self.inner.last_message.load(Ordering::Relaxed));
        if last_message.until(Instant::now()) > MAX_MESSAGE_AGE {
            self.inner.check_requested.notify_one();
        }
    }

    /// Stops listening permanently.
    pub(super) fn close(&self) {
        let mut task = self.task.lock();
        self.inner.is_closed.store(true, Ordering::Release);
        *task = None;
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
        join(self.keep_subscribed(), self.make_waiters_poll()).await;
    }

    /// The reply to each poll requests the next one, so a client without waiters stays idle.
    async fn make_waiters_poll(&self) {
        loop {
            self.poll_requested.notified().await;
            sleep(POLL_INTERVAL).await;
            let interval = POLL_INTERVAL_PER_WAITER * self.poll_count.swap(0, Ordering::Relaxed);
            if interval > POLL_INTERVAL {
                sleep(interval.min(MAX_POLL_INTERVAL) - POLL_INTERVAL).await;
            }
            self.context.events.on_notifications_missed();
        }
    }

    async fn keep_subscribed(&self) {
        self.context.publish_fallback.wait_until(false).await;
        let mut backoff = Backoff::SUBSCRIPTION;
        loop {
            let endpoint = self.router.any_endpoint();
            backoff.max = Backoff::SUBSCRIPTION.max;
            match timeout(self.context.connector.timeout(), self.subscribe(&endpoint)).await {
                Ok(Ok((connection, address))) => {
                    backoff = Backoff::SUBSCRIPTION;
                    self.subscribe_fallback.end();
                    self.context.events.on_notifications_missed();
                    tokio::select! {
                        biased;
                        () = endpoint.wait_until_replaced(&address) => {}
                        _ = self.listen(connection) => {}
                    }
                    tracing::debug!("the wake-up subscription broke; subscribing again");
                }
                Ok(Err(error)) if error.is_rejection() => {
                    backoff.max = RETRY_INTERVAL;
                    self.on_rejection(&error.text());
                }
                Ok(Err(error)) => {
                    tracing::debug!(error = %self.context.server.translate_error(&error), "cannot subscribe");
                }
                Err(_) => self.on_rejection("no reply within the connect timeout"),
            }
            sleep(backoff.delay).await;
            backoff = backoff.after_failure();
        }
    }

    async fn subscribe(
        &self,
        endpoint: &Endpoint,
    ) -> Result<(Listener, ConnectionAddr), RequestError> {
        let address = endpoint.address().await?;
        let mut connection = Listener::open(&self.context.connector, &address).await?;
        connection.request(cmd("SUBSCRIBE").arg(self.context.channel())).await?;
        Ok((connection, address))
    }

    fn on_rejection(&self, error: &str) {
        if self.subscribe_fallback.begin() {
            self.poll_requested.notify_one();
            let (server, error) =
                (&self.context.server, self.context.connector.passwords().hide(error));
            tracing::warn!(target: ADVICE, %server, error, channel = self.context.channel(), "cannot subscribe, so waiters poll");
        }
    }

    /// Listens until the connection is dead.
    ///
    /// To test the connection, this repeats the SUBSCRIBE. That works like PING, but needs no extra
    /// permission.
    async fn listen(&self, mut connection: Listener) -> RedisResult<()> {
        loop {
            let value = tokio::select! {
                biased;
                value = connection.receive() => value?.extract_error()?,
                () = self.check_requested.notified() => {
                    let subscribe = cmd("SUBSCRIBE").arg(self.context.channel()).clone();
                    match timeout(SUBSCRIPTION_TIMEOUT, connection.request(&subscribe)).await {
                        Ok(value) => value?,
                        Err(_) => return Ok(()),
                    }
                }
            };
            if let Some(message) = Msg::from_owned_value(value) {
                self.last_message.store(Instant::now().as_nanos(), Ordering::Relaxed);
                match Message::parse(message.get_payload_bytes()) {
                    Some(Message::Poll(owner)) => self.context.events.on_lock_changed(owner),
                    Some(Message::Lost(owner)) => self.context.events.on_revoked(owner),
                    None => {}
                }
            }
        }
    }
}
