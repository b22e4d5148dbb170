//! Redis Sentinel: finds the primary of a service.
//!
//! A replaced primary keeps its connections and accepts writes until Sentinel demotes it, about ten
//! seconds later. So a request needs a recent answer of the sentinels. fencelock asks them instead
//! of waiting for `+switch-master`, because a client can miss that message without noticing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redis::{ConnectionAddr, from_redis_value};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::endpoint::Endpoint;
use crate::backend::redis::error::Fault;
use crate::backend::redis::transport::dialer::Dialer;
use crate::backend::redis::transport::manager::Link;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::engine::Engine;

/// The time limit for the answer of one sentinel.
const ANSWER: Duration = Duration::from_millis(500);
/// The same limit for a connected client. It leaves time for the releases at exit.
const CONFIRMATION: Duration = Duration::from_millis(300);
/// The time for which an answer of the sentinels is valid, counted from before the question.
pub(crate) const FRESH: Duration = Duration::from_millis(100);

/// The sentinels of one service.
pub(crate) struct Sentinels {
    all: Vec<Arc<Sentinel>>,
    /// The time limit for one answer.
    limit: Duration,
    /// The primary that the sentinels named last.
    named: watch::Sender<Option<ConnectionAddr>>,
}

struct Sentinel {
    service: String,
    link: Link,
    /// The end of the time in which confirmations don't wait for this sentinel, in nanoseconds of
    /// [`Instant`]. The time is short, or a minority could decide long after an outage.
    skipped_until: AtomicU64,
}

impl Sentinels {
    pub(crate) fn new(service: &str, addresses: Vec<ConnectionAddr>, dialer: &Dialer) -> Self {
        let sentinel = |address| {
            let link = Link::new(Endpoint::Fixed(address), dialer.clone());
            Arc::new(Sentinel { service: service.to_owned(), link, skipped_until: 0.into() })
        };
        Sentinels {
            all: addresses.into_iter().map(sentinel).collect(),
            limit: ANSWER.min(dialer.limit() / 2),
            named: watch::Sender::new(None),
        }
    }

    /// Returns the address that more than half of the sentinels name. Without such a majority, all
    /// sentinels that answer within the time limit must agree. A sentinel that is cut off may still
    /// name a primary that the others have replaced.
    pub(crate) async fn primary(&self) -> Result<ConnectionAddr, Fault> {
        self.ask_all(self.limit, |_| true).await
    }

    /// Works like [`primary`](Self::primary), but doesn't wait for sentinels that have just failed.
    pub(crate) async fn primary_without_delay(&self) -> Result<ConnectionAddr, Fault> {
        let is_awaited = |sentinel: &Sentinel| {
            sentinel.skipped_until.load(Ordering::Relaxed) <= Instant::now().as_nanos()
        };
        self.ask_all(self.limit.min(CONFIRMATION), is_awaited).await
    }

    /// Waits until a request finds that the sentinels name another primary.
    pub(crate) async fn replaced(&self, primary: &ConnectionAddr) {
        // The wait can't fail, because `self` owns the sender.
        let _ = self.named.subscribe().wait_for(|named| named.as_ref() != Some(primary)).await;
    }

    /// Closes the connections permanently.
    pub(crate) fn end(&self) {
        self.all.iter().for_each(|sentinel| sentinel.link.end());
    }

    async fn ask_all(
        &self,
        limit: Duration,
        waits_for: fn(&Sentinel) -> bool,
    ) -> Result<ConnectionAddr, Fault> {
        let engine = Engine::current().map_err(|_| Fault::Interrupted)?;
        let (mut answers, mut awaited) = (FuturesUnordered::new(), 0);
        for sentinel in &self.all {
            let is_awaited = waits_for(sentinel);
            awaited += usize::from(is_awaited);
            let answer = sentinel.clone().spawn_question(engine, limit);
            answers.push(answer.map(move |answer| (is_awaited, answer.ok().flatten())));
        }
        let mut votes = Vec::new();
        let (mut trouble, mut is_late) = (None, false);
        while awaited > 0
            && let Some((is_awaited, answer)) = answers.next().await
        {
            awaited -= usize::from(is_awaited);
            let address = match answer {
                Some(Ok(address)) => address,
                Some(Err(fault)) => {
                    trouble = Some(fault);
                    continue;
                }
                None => {
                    is_late = true;
                    continue;
                }
            };
            votes.push(address.clone());
            if votes.iter().filter(|vote| **vote == address).count() * 2 > self.all.len() {
                votes = vec![address];
                break;
            }
        }
        match votes.pop() {
            // Nothing tells which sentinel has missed a failover.
            Some(address) if votes.iter().any(|vote| *vote != address) => Err(Fault::Disputed),
            Some(address) => {
                self.named.send_replace(Some(address.clone()));
                Ok(address)
            }
            None => Err(match trouble {
                Some(fault @ (Fault::Certificate(_) | Fault::Sentinel { .. })) => fault,
                Some(fault) if !is_late || !fault.is_outage() => {
                    no_answer(&format!("none can be reached ({})", fault.text()))
                }
                _ => Fault::Late(limit),
            }),
        }
    }
}

impl Sentinel {
    /// Asks in a separate task, so that the outcome is noted even if the caller stops waiting.
    fn spawn_question(
        self: Arc<Self>,
        engine: &Engine,
        limit: Duration,
    ) -> JoinHandle<Option<Result<ConnectionAddr, Fault>>> {
        engine.spawn(async move {
            let answer = with_timeout(limit, self.ask()).await;
            let has_failed = !matches!(answer, Some(Ok(_)));
            let until = if has_failed { Instant::now().plus(ANSWER).as_nanos() } else { 0 };
            self.skipped_until.store(until, Ordering::Relaxed);
            answer
        })
    }

    async fn ask(&self) -> Result<ConnectionAddr, Fault> {
        let mut question = redis::cmd("SENTINEL");
        question.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.service);
        let answer = self.link.send(&question).await.map_err(|fault| match fault {
            // A proxy in front of a dead sentinel hangs up. That is only an outage.
            Fault::HungUp(error) => Fault::Redis(error),
            other => other.of_sentinel(),
        })?;
        let address: Option<(String, u16)> =
            from_redis_value(answer).map_err(|_| no_answer("one gave an unexpected answer"))?;
        match address {
            Some((host, port)) => Ok(ConnectionAddr::Tcp(host, port)),
            None => Err(Fault::Sentinel {
                refused: false,
                text: format!("the sentinels know no service {:?}", self.service).into(),
            }),
        }
    }
}

fn no_answer(why: &str) -> Fault {
    Fault::Sentinel {
        refused: false,
        text: Arc::from(format!("no sentinel says where the primary is: {why}")),
    }
}
