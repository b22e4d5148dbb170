//! Finds out which [run](crate::protocol::runs) is behind a connection, and when that run ends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use redis::{Cmd, Value, cmd, from_redis_value_ref};

use super::error::RequestError;
use super::keys::slot;
use super::script_runner::pipeline;
use super::topology::slots::first_slot_of_node;
use super::transport::connection::Connection;
use super::transport::manager::ConnectionManager;
use super::{RedisInner, Route, scripts};
use crate::backend::EventSink;
use crate::backend::fallback::Fallback;
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::mutex::Mutex;
use crate::protocol::replicas::ReplicaWatch;
use crate::protocol::runs::Run;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::host;

/// The time for which a client looks for the next run after its connection has ended. Sentinel
/// needs over 30 s for a failover by default.
const SEARCH_TIME: Duration = Duration::from_secs(60);
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The time after which a call also compares the server's eviction policy.
const POLICY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SEEN_STARTS: usize = 16;
/// The most ids of one run. With more shards behind a proxy, some calls need another question.
const MAX_IDS: usize = 128;

/// The newest values of run keys that this process has seen. A test suite may flush its server and
/// connect again for each test, and would otherwise wait for a grace period each time.
static SEEN_STARTS: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Returns `None` if another thread has the list, because that thread may be missing after a fork.
/// The simulator's processes share their memory, so they get no list.
fn seen_starts() -> Option<MutexGuard<'static, VecDeque<String>>> {
    SEEN_STARTS.try_lock().filter(|_| !host::is_simulated())
}

/// A primary during one run. All connections to it share this value.
#[derive(Default)]
pub(super) struct Primary {
    pub(super) run: Run,
    /// The server's first answer, if it names its run.
    pub(super) answer: Option<Answer>,
    /// The id in the newest answer, and then those of other shards behind a proxy; see `lua/view.lua`.
    ids: Mutex<VecDeque<String>>,
    /// True unless the server's newest answer says that deadlines are needless.
    needs_deadlines: AtomicBool,
    /// The instant from which a call compares the eviction policy, in nanoseconds.
    next_policy_check: AtomicU64,
    replicas: Mutex<ReplicaWatch>,
    /// The instant from which a connection that tracks another run is replaced, in nanoseconds.
    pub(super) next_tracking_replacement: AtomicU64,
}

impl Primary {
    /// Returns a primary whose id no server has, for calls that can't ask for their run yet.
    pub(super) fn unknown() -> Arc<Self> {
        Arc::new(Primary { ids: Mutex::new(["?".to_owned()].into()), ..Primary::default() })
    }

    pub(super) fn replicas(&self) -> MutexGuard<'_, ReplicaWatch> {
        self.replicas.lock()
    }

    pub(super) fn is_in_grace(&self) -> bool {
        !self.run.grace_left(Instant::now()).is_zero()
    }

    pub(super) fn has_id(&self, id: &str) -> bool {
        self.ids.lock().iter().any(|known| known == id)
    }

    /// Accepts the id of a server that has refused a call, although it doesn't answer for the run.
    pub(super) fn add_shard(&self, id: &str) {
        let mut ids = self.ids.lock();
        if !ids.is_empty() && !id.is_empty() && !ids.iter().any(|known| known == id) {
            ids.insert(1, id.to_owned());
            ids.truncate(MAX_IDS);
        }
    }

    /// Returns the argument that `lua/view.lua` compares with the server.
    pub(super) fn view(&self, is_in_grace: bool, checks_policy: bool, max_ids: usize) -> String {
        let mut view = String::from(if is_in_grace { "grace " } else { "" });
        if checks_policy {
            view.push_str(if self.needs_deadlines() { "deadlines:1 " } else { "deadlines:0 " });
        }
        for (index, id) in self.ids.lock().iter().take(max_ids).enumerate() {
            view.extend([if index == 0 { "ids:" } else { "," }, id]);
        }
        view
    }

    pub(super) fn is_policy_check_due(&self) -> bool {
        let due = self.next_policy_check.load(Ordering::Relaxed);
        self.answer.is_some() && due <= Instant::now().as_nanos()
    }

    /// Records that the server has confirmed its eviction policy.
    pub(super) fn postpone_policy_check(&self) {
        self.next_policy_check
            .store(Instant::now().plus(POLICY_INTERVAL).as_nanos(), Ordering::Relaxed);
    }

    /// Returns true if the scripts must keep deadlines; see `lua/eviction.lua`.
    pub(super) fn needs_deadlines(&self) -> bool {
        self.needs_deadlines.load(Ordering::Relaxed)
    }
}

/// The reply of `lua/run.lua`.
#[derive(Clone)]
pub(super) struct Answer {
    pub(super) name: String,
    /// The server's time at which the run's first client came, in microseconds.
    pub(super) start: u64,
    age: Duration,
    lacks_replicas: bool,
    needs_deadlines: bool,
    id: String,
    /// The key that was asked, if the shard of the run key was down.
    pub(super) spare_key: Option<String>,
}

impl Answer {
    /// Returns `None` if the server doesn't name its run.
    pub(super) fn parse(reply: &Value) -> Option<Self> {
        let (name, start, age, lacks_replicas, needs_deadlines, id) =
            from_redis_value_ref(reply).ok()?;
        let age = Duration::from_micros(age);
        Some(Answer { name, start, age, lacks_replicas, needs_deadlines, id, spare_key: None })
    }
}

/// The runs that a client has talked to.
pub(super) struct Runs {
    /// The primaries by the name of their run, or by their address if they don't tell that name.
    known: Mutex<BTreeMap<String, Arc<Primary>>>,
    /// Empty for the servers of a quorum, which has its own wait after a restart.
    pub(super) backend: Weak<RedisInner>,
    /// The option `restart_grace`. With zero, a client stores, checks and looks for no run.
    pub(super) grace: Duration,
    pub(super) events: Arc<dyn EventSink>,
    /// Active once a server hasn't named its run, until all do.
    pub(super) fallback: Fallback,
}

impl Runs {
    pub(super) fn new(
        backend: Weak<RedisInner>,
        grace: Duration,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let fallback = Fallback::new("INFO", Protection::Restart, events.clone());
        Runs { known: Mutex::default(), backend, grace, events, fallback }
    }

    /// Returns the call that asks the server of `key` for its run, and stores nothing.
    pub(super) fn plain_question(key: &[u8]) -> Cmd {
        scripts::RUN.call(1).arg(key).arg("read").arg("").clone()
    }

    /// Returns the command that asks a server for its run, and stores the start if it's the first.
    pub(super) fn question(&self, run_key: &str, is_handshake: bool) -> Cmd {
        let mode = match is_handshake || self.known.lock().is_empty() {
            _ if self.grace.is_zero() => "read",
            true => "first",
            false => "later",
        };
        let mut call = scripts::RUN.call(1);
        // A server that lacks a login would close the connection at a call with many arguments.
        let seen = seen_starts().map(|mut seen| seen.make_contiguous().join(","));
        call.arg(run_key).arg(mode).arg(seen.unwrap_or_default()).arg(self.grace.as_secs()).arg("");
        scripts::RUN.to_eval_with_source(&call)
    }

    /// Records a server's answer about `key`. Fails while a new run rejects writes, because its
    /// holders can't use the grace period yet.
    pub(super) fn record(
        &self,
        connection: &Connection,
        key: &[u8],
        answer: Option<Answer>,
        is_handshake: bool,
    ) -> Result<Arc<Primary>, RequestError> {
        if answer.is_none() && !self.grace.is_zero() && self.fallback.begin() {
            tracing::warn!(
                target: ADVICE,
                "scripts cannot call INFO, so a lock can have two holders after a restart; allow this user INFO"
            );
        }
        let id =
            answer.as_ref().map_or_else(|| connection.address().to_string(), |it| it.name.clone());
        let mut known = self.known.lock();
        let (number, is_new) = (known.len() as u32 + 1, !known.contains_key(&id));
        let (grace, now) = (self.grace, Instant::now());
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
        let needs_deadlines =
            !self.is_for_quorum() && answer.as_ref().is_none_or(|it| it.needs_deadlines);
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
            || connection.primary().is_some_and(|old| !Arc::ptr_eq(&old, &primary));
        connection.set_primary(Some(primary.clone()));
        if is_new || is_handshake {
            self.watch(connection, key);
        }
        if (is_new || has_changed) && !is_handshake {
            self.events.on_incident();
            self.backend.upgrade().iter().for_each(RedisInner::restore_cooldowns);
        }
        Ok(primary)
    }

    /// Returns true if the scripts keep deadlines on any server that this client has used.
    pub(super) fn may_need_deadlines(&self) -> bool {
        self.known.lock().values().any(|primary| primary.needs_deadlines())
    }

    /// Returns true if other servers than those that name the runs have locks, as behind a proxy.
    pub(super) fn has_shards(&self) -> bool {
        self.known.lock().values().any(|primary| primary.ids.lock().len() > 1)
    }

    /// Tells the holders when this connection ends, and then looks for the run that serves `key`.
    pub(super) fn watch(&self, connection: &Connection, key: &[u8]) {
        connection.on_end(|| {
            let (backend, events, key) = (self.backend.clone(), self.events.clone(), key.to_vec());
            async move {
                events.on_incident();
                search(backend, &key).await;
            }
        });
    }

    pub(super) fn is_for_quorum(&self) -> bool {
        self.backend.strong_count() == 0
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

impl RedisInner {
    /// Asks for the run behind a connection, and records it. In a cluster, `key` must be on that node.
    pub(super) async fn find_run(
        &self,
        manager: &ConnectionManager,
        connection: &Connection,
        key: &[u8],
        asking: bool,
    ) -> Result<Arc<Primary>, RequestError> {
        let ask = async |question, asking| {
            let reply = manager.send_all_on(connection, &pipeline(question, asking)).await?.pop();
            Ok::<_, RequestError>(Answer::parse(&reply.unwrap_or(Ok(Value::Nil))?))
        };
        if let Route::Single(_) = self.route {
            // Behind a proxy with several servers, different keys would look like different runs.
            let run_key = self.prefix.run_key(None);
            let answer = match ask(self.runs.question(&run_key, false), false).await {
                Err(error) if error.may_be_from_proxy() && connection.primary().is_none() => {
                    let question = |key: &str| {
                        scripts::RUN.to_eval_with_source(&Runs::plain_question(key.as_bytes()))
                    };
                    let spare = self.ask_other_shards(manager, connection, question).await;
                    let (key, reply) = spare.ok_or(error)?;
                    Answer::parse(&reply).map(|answer| Answer { spare_key: Some(key), ..answer })
                }
                answer => answer?,
            };
            return self.runs.record(connection, run_key.as_bytes(), answer, false);
        }
        let question = scripts::RUN.to_eval_with_source(&Runs::plain_question(key));
        let mut answer = ask(question, asking).await?;
        // All clients must choose the same key, so the node's own layout decides.
        if answer.as_ref().is_some_and(|it| !self.runs.known.lock().contains_key(&it.name))
            && let Ok(layout) = connection.send(cmd("CLUSTER").arg("SLOTS")).await
            && let Some(first) = first_slot_of_node(&layout, slot(key)).filter(|_| !asking)
        {
            let question = self.runs.question(&self.prefix.run_key(Some(first)), false);
            answer = ask(question, false).await.unwrap_or(answer);
        }
        self.runs.record(connection, key, answer, false)
    }

    /// Repeats a question with several keys, because a proxy may have failed it for one dead shard.
    /// Returns the first reply that isn't an error, with its key.
    pub(super) async fn ask_other_shards(
        &self,
        manager: &ConnectionManager,
        connection: &Connection,
        question: impl Fn(&str) -> Cmd,
    ) -> Option<(String, Value)> {
        let (keys, mut commands) = (self.prefix.spare_keys(), redis::pipe());
        keys.iter().for_each(|key| _ = commands.add_command(question(key)));
        let replies = manager.send_all_on(connection, &commands).await.ok()?;
        keys.into_iter().zip(replies).find_map(|(key, reply)| Some((key, reply.ok()?)))
    }
}

/// Asks for the run until a server replies. An idle client would otherwise only begin its grace
/// period at its next acquire.
async fn search(backend: Weak<RedisInner>, key: &[u8]) {
    let end = Instant::now().plus(SEARCH_TIME);
    while let Some(redis) =
        backend.upgrade().filter(|it| Instant::now() < end && !it.runs.grace.is_zero())
    {
        let runner = redis.runner(&scripts::RUN, None);
        let question = Runs::plain_question(key);
        match with_timeout(redis.request_timeout, redis.send(runner, &question, slot(key))).await {
            Some(Ok(_)) => return,
            Some(Err(error)) if !error.is_transient() => return,
            _ => drop(redis),
        }
        sleep(SEARCH_INTERVAL).await;
    }
}
