//! Exports the types of [`fencelock_shared::model`] as uniffi records. The compiler checks that
//! these declarations match the model.

use std::collections::{BTreeMap, HashMap};

use fencelock_shared::model::{
    Bucket, Guarantee, HolderInfo, LockInfo, LockState, Stats, WaiterInfo,
};

#[uniffi::remote(Enum)]
enum LockState {
    Free,
    Held,
    Cooldown,
    Foreign,
}

#[uniffi::remote(Record)]
struct LockInfo {
    name: String,
    state: LockState,
    owner: Option<String>,
    token: Option<u64>,
    held_ms: Option<i64>,
    ttl_left_ms: Option<i64>,
    metadata: Option<String>,
    holders: Vec<HolderInfo>,
    queue: Vec<WaiterInfo>,
}

#[uniffi::remote(Record)]
struct HolderInfo {
    state: LockState,
    owner: String,
    token: Option<u64>,
    held_ms: Option<i64>,
    ttl_left_ms: Option<i64>,
    limit: Option<u32>,
    metadata: Option<String>,
    trace: Option<String>,
}

#[uniffi::remote(Record)]
struct WaiterInfo {
    owner: String,
    waiting_ms: i64,
    metadata: Option<String>,
    trace: Option<String>,
}

#[uniffi::remote(Record)]
struct Guarantee {
    subject: String,
    safety: String,
    text: String,
    remedy: Option<String>,
}

#[uniffi::remote(Record)]
struct Stats {
    group: String,
    waiting: u64,
    held: u64,
    expired: u64,
    revoked: u64,
    renewal_failures: u64,
    unprotected: FlagsByProtection,
    paused_time_ms: f64,
    wait_time: HistogramsByOutcome,
    use_time: Vec<Bucket>,
    oldest_lease_age_ms: f64,
}

#[uniffi::remote(Record)]
struct Bucket {
    up_to_ms: Option<i64>,
    count: u64,
    sum_ms: f64,
}

type HistogramsByOutcome = BTreeMap<String, Vec<Bucket>>;
type FlagsByProtection = BTreeMap<String, bool>;

// uniffi has no `BTreeMap`.
uniffi::custom_type!(FlagsByProtection, HashMap<String, bool>, {
    remote,
    lower: |map| map.into_iter().collect(),
    try_lift: |map| Ok(map.into_iter().collect()),
});
uniffi::custom_type!(HistogramsByOutcome, HashMap<String, Vec<Bucket>>, {
    remote,
    lower: |map| map.into_iter().collect(),
    try_lift: |map| Ok(map.into_iter().collect()),
});
