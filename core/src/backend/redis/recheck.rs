//! Tries missing commands again, so that a running client gains a protection after the operator's fix.
//!
//! A protection only returns once every primary accepts its commands. A round stops at the first
//! primary that doesn't, so it costs a large cluster no more than a single server.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{select, select_all};
use redis::{Pipeline, Value, from_redis_value, pipe};

use super::node::Node;
use super::node::primary::Answer;
use super::node::session::Session;
use super::node::tracking::tracking_command;
use super::router::Router;
use super::script::replies::is_not_primary;
use crate::backend::redis::fallback::RETRY_INTERVAL;
use crate::backend::select::warn_if_eviction_enabled;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::spawn;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Info,
    Replicas,
    Publish,
    Tracking,
}

/// Checks each active fallback at intervals. Without one, this sets no timer and sends nothing.
///
/// Most proxies lack tracking for good, so only a client with a long lease asks for it.
pub(super) async fn run(router: Arc<Router>) {
    let (context, tracking) = (&router.context, &router.context.tracking);
    // INFO comes first, because a newly named run knows nothing about its replicas.
    let checks = [
        (Check::Info, &context.runs.fallback),
        (Check::Replicas, &context.replicas.fallback),
        (Check::Publish, &context.publish_fallback),
    ];
    let (mut checker, mut last_round) = (Checker { router: &router, own: None }, Instant::now());
    loop {
        let any_fallback = select_all(checks.map(|(_, it)| Box::pin(it.wait_until(true))));
        select(any_fallback, pin!(tracking.wait_until_missed())).await;
        sleep(Instant::now().until(last_round.plus(RETRY_INTERVAL))).await;
        last_round = Instant::now();
        let tracking_check = tracking.is_missed().then_some((Check::Tracking, &tracking.fallback));
        for (check, fallback) in checks.into_iter().chain(tracking_check) {
            if fallback.is_active() && checker.is_accepted(check).await == Some(true) {
                fallback.end();
                if check == Check::Info {
                    spawn(router.clone().on_info_accepted());
                }
            }
        }
        checker
            .own
            .take_if(|_| !context.replicas.fallback.is_active() && !tracking.fallback.is_active());
    }
}

impl Router {
    /// Makes the requests and the holders use the newly named runs.
    async fn on_info_accepted(self: Arc<Self>) {
        let servers = with_timeout(self.context.request_timeout, self.primaries_of_prefix()).await;
        for (node, _) in servers.into_iter().flatten().flatten() {
            node.reconnect_waits();
        }
        // Holders only notice the next run once this one has confirmed their leases.
        self.context.events.on_incident();
        let limit = self.context.request_timeout;
        let risk = Box::pin(async move { self.eviction_risk().await });
        with_timeout(limit, warn_if_eviction_enabled(risk)).await;
    }
}

/// Sends the checks. Each method returns true if the commands are accepted, or `None` if no primary
/// has replied.
struct Checker<'a> {
    router: &'a Router,
    /// The connection for commands other than scripts, because some proxies reject a command by
    /// closing the connection. It stays open between rounds, which saves the server a login each time.
    own: Option<Arc<Session>>,
}

impl Checker<'_> {
    async fn is_accepted(&mut self, check: Check) -> Option<bool> {
        match (self.check_primaries(check).await, self.router.cluster()) {
            // An idle client would otherwise keep asking a node that a failover has replaced.
            (None, Some(cluster)) => {
                cluster.try_refresh_layout(self.router.context.request_timeout).await;
                self.check_primaries(check).await
            }
            (verdict, _) => verdict,
        }
    }

    async fn check_primaries(&mut self, check: Check) -> Option<bool> {
        let limit = self.router.context.request_timeout;
        for (node, slot) in with_timeout(limit, self.router.primaries_of_prefix()).await?.ok()? {
            if !with_timeout(limit, self.check(check, &node, slot)).await?? {
                return Some(false);
            }
        }
        Some(true)
    }

    async fn check(&mut self, check: Check, node: &Node, slot: Option<u16>) -> Option<bool> {
        let (context, main) = (&self.router.context, node.session().await.ok()?);
        let run_script = async |call| main.send_probe(&call).await.ok()?.extract_error().ok();
        match check {
            Check::Info => {
                // A run that has only lacked its name isn't new. The client treats it as a starting
                // client would, and so begins no grace period of its own.
                let was_nameless = main.primary().is_some_and(|it| it.answer.is_none());
                let (runs, key) = (&context.runs, context.prefix.run_key(slot));
                let answer = Answer::parse(&run_script(runs.question(&key, was_nameless)).await?);
                let record = |it| node.record_run(&main, &key, Some(it), was_nameless);
                Some(answer.is_some_and(|it| record(it).is_ok()))
            }
            Check::Publish => {
                let reply = run_script(node.permission_test(slot)).await?;
                let rejections: Vec<String> = from_redis_value(reply).ok()?;
                Some(!rejections.iter().any(|text| text.starts_with("PUBLISH:")))
            }
            Check::Replicas => {
                let commands = pipe().cmd("WAIT").arg(0).arg(1).cmd("ROLE").clone();
                match &self.send_optional(node, &main, &commands).await?[..] {
                    [_, role] if is_not_primary(role) => None,
                    [Value::Int(_), role] => {
                        Some(main.primary().unwrap_or_default().observe(Ok(role.clone())).is_ok())
                    }
                    _ => Some(false),
                }
            }
            Check::Tracking => {
                let mut commands = pipe();
                commands.cmd("HELLO").arg(3).add_command(tracking_command());
                let replies = self.send_optional(node, &main, &commands).await?;
                Some(matches!(replies[..], [Value::Map(_), Value::Okay]))
            }
        }
    }

    /// Sends commands to the server of `main`. Returns no replies if it closes the connection.
    async fn send_optional(
        &mut self,
        node: &Node,
        main: &Session,
        commands: &Pipeline,
    ) -> Option<Vec<Value>> {
        let own = match self.own.take() {
            Some(own) if own.address() == main.address() && own.is_usable() => own,
            _ => node.open_another().await.ok()?,
        };
        let replies = own.send_all(commands).await.unwrap_or_default();
        self.own = Some(own);
        Some(replies)
    }
}
