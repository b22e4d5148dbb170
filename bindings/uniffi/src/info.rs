//! The state of locks, and the numbers of a client.

use std::collections::HashMap;

use fencelock_shared::duration::to_millis;

/// The kind of a lock's holder.
#[derive(Clone, Copy, Debug, uniffi::Enum)]
pub enum LockState {
    /// The lock is free.
    Free,
    /// A lease of fencelock holds the lock.
    Held,
    /// The last lease was released, but the name stays taken until its `min_hold` is over.
    Cooldown,
    /// A client other than fencelock holds the lock.
    Foreign,
}

/// The state of one name in the backend, at one instant.
#[derive(Clone, Debug, uniffi::Record)]
pub struct LockInfo {
    /// The name of the lock.
    pub name: String,
    /// The kind of the holder, or free.
    pub state: LockState,
    /// The owner id of the holder; for a foreign holder, its value.
    pub owner: Option<String>,
    /// The fencing token.
    pub token: Option<u64>,
    /// The time for which it has been held, in milliseconds.
    pub held_ms: Option<i64>,
    /// The time until the lease ends without a renewal, in milliseconds.
    pub ttl_left_ms: Option<i64>,
    /// The metadata of the holder's lock.
    pub metadata: Option<String>,
    /// All leases, oldest first.
    pub holders: Vec<HolderInfo>,
    /// The waiters in the order of service.
    pub queue: Vec<WaiterInfo>,
}

/// One lease of a name.
#[derive(Clone, Debug, uniffi::Record)]
pub struct HolderInfo {
    /// The kind of the holder: held, cooldown or foreign.
    pub state: LockState,
    /// The owner id; for a foreign holder, its value.
    pub owner: String,
    /// The fencing token.
    pub token: Option<u64>,
    /// The time for which it has been held, in milliseconds.
    pub held_ms: Option<i64>,
    /// The time until the lease ends without a renewal, in milliseconds.
    pub ttl_left_ms: Option<i64>,
    /// The number of leases that this one allows at the same time.
    pub limit: Option<u32>,
    /// The metadata of its lock.
    pub metadata: Option<String>,
    /// The id of the thread or task.
    pub task_id: Option<String>,
    /// The trace, in the format of the header `traceparent`.
    pub trace: Option<String>,
}

/// One waiter of a queue.
#[derive(Clone, Debug, uniffi::Record)]
pub struct WaiterInfo {
    /// The owner id of this place in the queue.
    pub owner: String,
    /// The time for which it has been waiting, in milliseconds.
    pub waiting_ms: i64,
    /// The metadata of its lock.
    pub metadata: Option<String>,
    /// The id of the thread or task.
    pub task_id: Option<String>,
    /// The trace, in the format of the header `traceparent`.
    pub trace: Option<String>,
}

impl From<fencelock::LockInfo> for LockInfo {
    fn from(info: fencelock::LockInfo) -> Self {
        LockInfo {
            name: info.name,
            state: info.state.into(),
            owner: info.owner,
            token: info.token.map(|token| token.get()),
            held_ms: info.held.map(to_millis),
            ttl_left_ms: info.ttl_left.map(to_millis),
            metadata: info.metadata,
            holders: info.holders.into_iter().map(HolderInfo::from).collect(),
            queue: info.queue.into_iter().map(WaiterInfo::from).collect(),
        }
    }
}

impl From<fencelock::LockState> for LockState {
    fn from(state: fencelock::LockState) -> Self {
        match state {
            fencelock::LockState::Free => LockState::Free,
            fencelock::LockState::Held => LockState::Held,
            fencelock::LockState::Cooldown => LockState::Cooldown,
            _ => LockState::Foreign,
        }
    }
}

impl From<fencelock::HolderInfo> for HolderInfo {
    fn from(holder: fencelock::HolderInfo) -> Self {
        HolderInfo {
            state: holder.state.into(),
            owner: holder.owner,
            token: holder.token.map(|token| token.get()),
            held_ms: holder.held.map(to_millis),
            ttl_left_ms: holder.ttl_left.map(to_millis),
            limit: holder.limit,
            metadata: holder.metadata,
            task_id: holder.task_id,
            trace: holder.trace,
        }
    }
}

impl From<fencelock::WaiterInfo> for WaiterInfo {
    fn from(waiter: fencelock::WaiterInfo) -> Self {
        WaiterInfo {
            owner: waiter.owner,
            waiting_ms: to_millis(waiter.waiting),
            metadata: waiter.metadata,
            task_id: waiter.task_id,
            trace: waiter.trace,
        }
    }
}

/// The holder and the place in the queue when a wait reached its time limit.
#[derive(Clone, Debug, uniffi::Record)]
pub struct Blocked {
    /// The holder of the lock.
    pub holder: Option<HolderInfo>,
    /// The number of waiters ahead of this one.
    pub ahead: Option<u32>,
}

impl From<&fencelock::Error> for Blocked {
    fn from(error: &fencelock::Error) -> Self {
        Blocked {
            holder: error.holder().cloned().map(HolderInfo::from),
            ahead: error.ahead().map(|ahead| ahead as u32),
        }
    }
}

/// The numbers of one group of locks.
#[derive(Clone, Debug, uniffi::Record)]
pub struct Stats {
    /// The option `group`, or the names up to their last slash.
    pub group: String,
    /// The number of waiters that wait now.
    pub waiting: u64,
    /// The number of leases held now.
    pub held: u64,
    /// The number of leases that ended because no renewal came in time, or because their time was
    /// limited.
    pub expired: u64,
    /// The number of leases that the backend ended early.
    pub revoked: u64,
    /// The number of renewals that failed.
    pub renewal_failures: u64,
    /// The length of waits, by outcome.
    pub wait_time: HashMap<String, Vec<Bucket>>,
    /// The time for which ended leases were held.
    pub use_time: Vec<Bucket>,
}

/// The time spans of about the same length.
#[derive(Clone, Debug, uniffi::Record)]
pub struct Bucket {
    /// The longest span in this bucket; `None` for the last bucket.
    pub up_to_ms: Option<i64>,
    /// The number of spans.
    pub count: u64,
    /// Their total length.
    pub sum_ms: f64,
}

impl From<fencelock::Stats> for Stats {
    fn from(stats: fencelock::Stats) -> Self {
        let waits = stats.wait_time.iter().map(|(how, time)| ((*how).to_owned(), buckets(time)));
        Stats {
            wait_time: waits.collect(),
            use_time: buckets(&stats.use_time),
            group: stats.group,
            waiting: stats.waiting,
            held: stats.held,
            expired: stats.expired,
            revoked: stats.revoked,
            renewal_failures: stats.renewal_failures,
        }
    }
}

fn buckets(time: &fencelock::Histogram) -> Vec<Bucket> {
    let bucket = |bucket: &fencelock::Bucket| Bucket {
        up_to_ms: bucket.up_to.map(to_millis),
        count: bucket.count,
        sum_ms: bucket.sum.as_secs_f64() * 1000.0,
    };
    time.buckets.iter().map(bucket).collect()
}

/// The effect of one event in the deployment on its locks.
#[derive(Clone, Debug, uniffi::Record)]
pub struct Guarantee {
    /// The event, such as `restart`.
    pub subject: String,
    /// `safe`, `unknown` or `risk`.
    pub safety: String,
    /// The consequence, in one sentence.
    pub text: String,
    /// The command or setting that improves the guarantee.
    pub remedy: Option<String>,
}

impl From<fencelock::Guarantee> for Guarantee {
    fn from(guarantee: fencelock::Guarantee) -> Self {
        Guarantee {
            subject: guarantee.subject.to_owned(),
            safety: guarantee.safety.as_str().to_owned(),
            text: guarantee.text,
            remedy: guarantee.remedy,
        }
    }
}
