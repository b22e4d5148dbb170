//! Finds out which [run](crate::protocol::runs) is behind a connection, and when that run ends.
//!
//! An idle client looks for the next run when its connection ends, so that the grace period is over
//! before its next acquire. If a proxy fails the question, the first shard that answers for a spare
//! key stands in, with a full grace period.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use redis::{Cmd, Value, cmd, pipe};
use tokio::sync::oneshot;

use super::Node;
use super::context::Supervisor;
use super::primary::{Answer, Primary};
use super::session::Session;
use crate::backend::EventSink;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::fallback::Fallback;
use crate::backend::redis::keys::slot;
use crate::backend::redis::script::slots::first_slot_of_node;
use crate::backend::redis::script::{self, Call};
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::mutex::Mutex;
use crate::protocol::runs::Run;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::host;
use crate::runtime::task::spawn;

/// The time for which a client looks for the next run after its connection has ended. Sentinel
/// needs over 30 s for a failover by default.
const SEARCH_TIME: Duration = Duration::from_secs(60);
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
const MAX_SEEN_STARTS: usize = 16;

/// The newest values of run keys that this process has seen. A test suite may flush its server and
/// connect again for each test, and would otherwise wait for a grace period each time.
static SEEN_STARTS: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Returns `None` if another thread has the list, because that thread may be missing after a fork.
/// The simulator's processes share their memory, so they get no list.
fn seen_starts() -> Option<MutexGuard<'static, VecDeque<String>>> {
    SEEN_STARTS.try_lock().filter(|_| !host::is_simulated())
}

type Found = Result<Arc<Primary>, RequestError>;
/// A connection's newest question for the run, with the id in the refusal that has caused it.
pub(super) type SharedQuestion = Mutex<Option<(String, Shared<oneshot::Receiver<Found>>)>>;

/// The runs that a client has talked to.
pub(crate) struct Runs {
    /// The primaries by the name of their run, or by their address if they don't tell that name.
    known: Mutex<BTreeMap<String, Arc<Primary>>>,
    /// The option `restart_grace`. With zero, a client stores, checks and looks for no run.
    pub(crate) grace: Duration,
    /// Active once a server hasn't named its run, until all do.
    pub(crate) fallback: Fallback,
}

impl Runs {
    pub(super) fn new(grace: Duration, events: Arc<dyn EventSink>) -> Self {
        let fallback = Fallback::new("INFO", Protection::Restart, events);
        Runs { known: Mutex::default(), grace, fallback }
    }

    /// Returns the call that asks the server of `key` for its run, and stores nothing.
    pub(crate) fn plain_question(key: &str) -> Call {
        script::RUN.call([key.to_owned()]).arg("read").arg("")
    }

    /// Returns the command that asks a server for its run, and stores the start if it's the first.
    pub(crate) fn question(&self, run_key: &str, is_handshake: bool) -> Cmd {
        let mode = match is_handshake || self.known.lock().is_empty() {
            _ if self.grace.is_zero() => "read",
            true => "first",
            false => "later",
        };
        // A server that lacks a login would close the connection at a call with many arguments.
        let seen = seen_starts().map(|mut seen| seen.make_contiguous().join(","));
        let call = script::RUN.call([run_key.to_owned()]).arg(mode).arg(seen.unwrap_or_default());
        call.arg(self.grace.as_secs()).arg("").eval()
    }

    /// Returns true if the scripts keep deadlines on any server that this client has used.
    pub(crate) fn may_need_deadlines(&self) -> bool {
        self.known.lock().values().any(|primary| primary.needs_deadlines())
    }

    /// Returns true if other servers than those that name the runs have locks, as behind a proxy.
    pub(crate) fn has_shards(&self) -> bool {
        self.known.lock().values().any(|primary| primary.ids.lock().len() > 1)
    }
}

impl Node {
    /// Asks for the run behind a connection, and records it. In a cluster, `key` must be on this node.
    pub(super) async fn find_run(&self, session: &Session, key: &str, is_asking: bool) -> Found {
        let (prefix, runs) = (&self.context.prefix, &self.context.runs);
        let ask = async |question, is_asking: bool| {
            let mut commands = pipe();
            if is_asking {
                commands.cmd("ASKING");
            }
            let reply = session.request(commands.add_command(question)).await?.pop();
            Ok::<_, RequestError>(Answer::parse(&reply.unwrap_or(Ok(Value::Nil))?))
        };
        if !self.context.is_cluster() {
            // Behind a proxy with several servers, different keys would look like different runs.
            let run_key = prefix.run_key(None);
            let answer = match ask(runs.question(&run_key, false), false).await {
                Err(error) if error.may_be_from_proxy() && session.primary().is_none() => {
                    let question = |key: &str| Runs::plain_question(key).eval();
                    let (key, reply) =
                        self.ask_other_shards(session, question).await.ok_or(error)?;
                    Answer::parse(&reply).map(|answer| Answer { spare_key: Some(key), ..answer })
                }
                answer => answer?,
            };
            return self.record_run(session, &run_key, answer, false);
        }
        let mut answer = ask(Runs::plain_question(key).eval(), is_asking).await?;
        // All clients must choose the same key, so the node's own layout decides.
        if answer.as_ref().is_some_and(|it| !runs.known.lock().contains_key(&it.name))
            && let Ok(layout) = session.send(cmd("CLUSTER").arg("SLOTS")).await
            && let Some(first) = first_slot_of_node(&layout, slot(key.as_bytes()))
            && !is_asking
        {
            answer = ask(runs.question(&prefix.run_key(Some(first)), false), false)
                .await
                .unwrap_or(answer);
        }
        self.record_run(session, key, answer, false)
    }

    /// Asks for the run, because a server with this `id` has refused a call on `key`. All calls that
    /// have met the same refusal share the question.
    ///
    /// The id belongs to the answer's run even if the answer has another one, because each shard
    /// behind a proxy has its own. The question has its own task, since on a slow server no call
    /// would live to see the answer.
    pub(super) async fn find_run_of(
        self: &Arc<Self>,
        id: &str,
        session: &Arc<Session>,
        key: &str,
        is_asking: bool,
    ) -> Found {
        if let Some(primary) = session.primary().filter(|it| it.has_id(id)) {
            return Ok(primary);
        }
        let ask = || {
            let (node, session, limit) =
                (self.clone(), session.clone(), self.context.request_timeout * 2);
            let (id, key, (result, answer)) = (id.to_owned(), key.to_owned(), oneshot::channel());
            spawn(async move {
                let found = with_timeout(limit, node.find_run(&session, &key, is_asking)).await;
                let found = found.unwrap_or(Err(RequestError::TimedOut(limit)));
                let _ = result.send(found.inspect(|primary| primary.add_shard(&id)));
            });
            answer.shared()
        };
        let answer = {
            let mut newest = session.question.lock();
            newest.take_if(|(cause, it)| cause != id || it.clone().now_or_never().is_some());
            newest.get_or_insert_with(|| (id.to_owned(), ask())).1.clone()
        };
        answer.await.map_err(|_| RequestError::RuntimeShutDown)?
    }

    /// Repeats a question with several keys, because a proxy may have failed it for one dead shard.
    /// Returns the first reply that isn't an error, with its key.
    pub(super) async fn ask_other_shards(
        &self,
        session: &Session,
        question: impl Fn(&str) -> Cmd,
    ) -> Option<(String, Value)> {
        let (keys, mut commands) = (self.context.prefix.spare_keys(), pipe());
        keys.iter().for_each(|key| _ = commands.add_command(question(key)));
        let replies = session.request(&commands).await.ok()?;
        keys.into_iter().zip(replies).find_map(|(key, reply)| Some((key, reply.ok()?)))
    }

    /// Records a server's answer about `key`. Fails while a new run rejects writes, because its
    /// holders can't use the grace period yet.
    pub(crate) fn record_run(
        &self,
        session: &Session,
        key: &str,
        answer: Option<Answer>,
        is_handshake: bool,
    ) -> Found {
        let runs = &self.context.runs;
        if answer.is_none() && !runs.grace.is_zero() && runs.fallback.begin() {
            tracing::warn!(
                target: ADVICE,
                "scripts cannot call INFO, so a lock can have two holders after a restart; allow this user INFO"
            );
        }
        let id =
            answer.as_ref().map_or_else(|| session.address().to_string(), |it| it.name.clone());
        let mut known = runs.known.lock();
        let (number, is_new) = (known.len() as u32 + 1, !known.contains_key(&id));
        let (grace, now) = (runs.grace, Instant::now());
        let run = match &answer {
            None => Run::default(),
            Some(answer) if is_new && answer.lacks_replicas => {
                return Err(RequestError::TooFewReplicas);
            }
            Some(answer @ Answer { spare_key: None, .. }) if is_handshake || known.is_empty() => {
                Run::new(number, grace, answer.age, now)
            }
            // The address may have moved to a server that has run for long. A spare key has no start.
            Some(answer) => Run::new(number, grace, answer.age, now).with_full_grace(grace, now),
        };
        let needs_deadlines = self.context.can_keep_deadlines()
            && answer.as_ref().is_none_or(|it| it.needs_deadlines);
        let new_primary = || {
            answer.iter().for_each(remember_start);
            Arc::new(Primary { run, answer: answer.clone(), ..Primary::default() })
        };
        let primary = known.entry(id).or_insert_with(new_primary).clone();
        drop(known);
        if let Some(answer) = answer.filter(|_| !grace.is_zero()) {
            let mut ids = primary.ids.lock();
            ids.pop_front();
            ids.push_front(answer.id);
        }
        primary.postpone_policy_check();
        // After a change of the policy, each holder's next request writes its deadline.
        let has_changed = primary.needs_deadlines.swap(needs_deadlines, Ordering::Relaxed)
            != needs_deadlines
            || session.primary().is_some_and(|old| !Arc::ptr_eq(&old, &primary));
        *session.primary.lock() = Some(primary.clone());
        if is_new || is_handshake {
            self.watch(session, key);
        }
        if (is_new || has_changed) && !is_handshake {
            self.context.events.on_incident();
            self.context.supervisor().into_iter().for_each(Supervisor::on_new_run);
        }
        Ok(primary)
    }

    /// Tells the holders when this connection ends, and then looks for the run that serves `key`.
    /// Only the first call for a connection counts.
    pub(super) fn watch(&self, session: &Session, key: &str) {
        let is_watched = &session.is_watched;
        if is_watched.load(Ordering::Relaxed) || is_watched.swap(true, Ordering::Relaxed) {
            return;
        }
        let (context, key) = (&self.context, key.to_owned());
        let supervisor = context.supervisor.get().filter(|_| !context.runs.grace.is_zero());
        let (supervisor, events) = (supervisor.cloned(), context.events.clone());
        session.on_end(async move {
            events.on_incident();
            if let Some(supervisor) = supervisor {
                search(supervisor, key).await;
            }
        });
    }
}

/// Asks for the run until a server replies. An idle client would otherwise only begin its grace
/// period at its next acquire.
async fn search(supervisor: Weak<dyn Supervisor>, key: String) {
    let end = Instant::now().plus(SEARCH_TIME);
    while let Some(supervisor) = supervisor.upgrade().filter(|_| Instant::now() < end)
        && !supervisor.ask_for_run(key.clone()).await
    {
        sleep(SEARCH_INTERVAL).await;
    }
}

fn remember_start(answer: &Answer) {
    let value = format!("{} {}", answer.name, answer.start);
    if let Some(mut seen) = seen_starts().filter(|seen| answer.start > 0 && !seen.contains(&value))
    {
        seen.truncate(MAX_SEEN_STARTS - 1);
        seen.push_front(value);
    }
}
