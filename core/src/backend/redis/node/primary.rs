//! The facts that a client knows about one [run](crate::protocol::runs) of a primary.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::{Value, from_redis_value_ref};

use crate::mutex::Mutex;
use crate::protocol::replicas::ReplicaWatch;
use crate::protocol::runs::Run;
use crate::runtime::clock::Instant;

/// The time after which a call also compares the server's eviction policy.
const POLICY_INTERVAL: Duration = Duration::from_secs(1);
/// The most ids of one run. With more shards behind a proxy, some calls need another question.
const MAX_IDS: usize = 128;

/// A primary during one run. All connections to it share this value.
#[derive(Default)]
pub(crate) struct Primary {
    pub(crate) run: Run,
    /// The server's first answer, if it names its run.
    pub(crate) answer: Option<Answer>,
    /// The id in the newest answer, and then those of other shards behind a proxy; see `script/lua/view.lua`.
    pub(super) ids: Mutex<VecDeque<String>>,
    /// True unless the server's newest answer says that deadlines are needless.
    pub(super) needs_deadlines: AtomicBool,
    /// The instant from which a call compares the eviction policy, in nanoseconds.
    pub(super) next_policy_check: AtomicU64,
    pub(super) replicas: Mutex<ReplicaWatch>,
    /// The instant from which a connection that tracks another run is replaced, in nanoseconds.
    pub(crate) next_tracking_replacement: AtomicU64,
}

impl Primary {
    /// Returns a primary whose id no server has, for calls that can't ask for their run yet.
    pub(crate) fn unknown() -> Arc<Self> {
        Arc::new(Primary { ids: Mutex::new(["?".to_owned()].into()), ..Primary::default() })
    }

    pub(crate) fn is_in_grace(&self) -> bool {
        !self.run.grace_left(Instant::now()).is_zero()
    }

    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.ids.lock().iter().any(|known| known == id)
    }

    /// Accepts the id of a server that has refused a call, although it doesn't answer for the run.
    pub(crate) fn add_shard(&self, id: &str) {
        let mut ids = self.ids.lock();
        if !ids.is_empty() && !id.is_empty() && !ids.iter().any(|known| known == id) {
            ids.insert(1, id.to_owned());
            ids.truncate(MAX_IDS);
        }
    }

    /// Returns the argument that `script/lua/view.lua` compares with the server.
    pub(crate) fn view(&self, is_in_grace: bool, checks_policy: bool, max_ids: usize) -> String {
        let mut view = String::with_capacity(48);
        view.push_str(if is_in_grace { "grace " } else { "" });
        if checks_policy {
            view.push_str(if self.needs_deadlines() { "deadlines:1 " } else { "deadlines:0 " });
        }
        for (index, id) in self.ids.lock().iter().take(max_ids).enumerate() {
            view.extend([if index == 0 { "ids:" } else { "," }, id]);
        }
        view
    }

    pub(crate) fn is_policy_check_due(&self) -> bool {
        let due = self.next_policy_check.load(Ordering::Relaxed);
        self.answer.is_some() && due <= Instant::now().as_nanos()
    }

    /// Records that the server has confirmed its eviction policy.
    pub(crate) fn postpone_policy_check(&self) {
        self.next_policy_check
            .store(Instant::now().plus(POLICY_INTERVAL).as_nanos(), Ordering::Relaxed);
    }

    /// Returns true if the scripts must keep deadlines; see `script/lua/eviction.lua`.
    pub(crate) fn needs_deadlines(&self) -> bool {
        self.needs_deadlines.load(Ordering::Relaxed)
    }
}

/// The reply of `script/lua/run.lua`.
#[derive(Clone)]
pub(crate) struct Answer {
    pub(crate) name: String,
    /// The server's time at which the run's first client came, in microseconds.
    pub(crate) start: u64,
    pub(super) age: Duration,
    pub(super) lacks_replicas: bool,
    pub(super) needs_deadlines: bool,
    pub(super) id: String,
    /// The key that was asked, if the shard of the run key was down.
    pub(crate) spare_key: Option<String>,
}

impl Answer {
    /// Returns `None` if the server doesn't name its run.
    pub(crate) fn parse(reply: &Value) -> Option<Self> {
        let (name, start, age, lacks_replicas, needs_deadlines, id) =
            from_redis_value_ref(reply).ok()?;
        let age = Duration::from_micros(age);
        Some(Answer { name, start, age, lacks_replicas, needs_deadlines, id, spare_key: None })
    }
}
