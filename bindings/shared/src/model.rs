//! Lock info, statistics, guarantees and the fence's actions, as every binding gets them.
//!
//! Python, Node and Java read this model as JSON and fill their own types by field name. C's
//! getters read it directly, and uniffi exports it as records. The command prints it with `--json`,
//! so a field's name never changes. Times are milliseconds, in fields that end in `_ms`.
//!
//! To add a field, add it here and in `tests/model.json`. Each language's tests then fail until its
//! type declares the field.

// Each field is documented on the core's type of the same name.
#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::Duration;

use fencelock::{Token, fence};
use serde::{Deserialize, Serialize};

/// Returns the whole milliseconds of a duration, at most `i64::MAX`.
pub fn to_millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the milliseconds of a duration with their fraction.
pub fn to_float_millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LockState {
    Free,
    Held,
    Cooldown,
    Foreign,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct LockInfo {
    pub name: String,
    pub state: LockState,
    pub owner: Option<String>,
    pub token: Option<u64>,
    pub held_ms: Option<i64>,
    pub ttl_left_ms: Option<i64>,
    pub metadata: Option<String>,
    pub holders: Vec<HolderInfo>,
    pub queue: Vec<WaiterInfo>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct HolderInfo {
    pub state: LockState,
    pub owner: String,
    pub token: Option<u64>,
    pub held_ms: Option<i64>,
    pub ttl_left_ms: Option<i64>,
    pub limit: Option<u32>,
    pub metadata: Option<String>,
    pub trace: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct WaiterInfo {
    pub owner: String,
    pub waiting_ms: i64,
    pub metadata: Option<String>,
    pub trace: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Guarantee {
    pub subject: String,
    pub safety: String,
    pub text: String,
    pub remedy: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Stats {
    pub group: String,
    pub waiting: u64,
    pub held: u64,
    pub expired: u64,
    pub revoked: u64,
    pub renewal_failures: u64,
    pub unprotected: BTreeMap<String, bool>,
    pub paused_time_ms: f64,
    pub wait_time: BTreeMap<String, Vec<Bucket>>,
    pub use_time: Vec<Bucket>,
    pub oldest_lease_age_ms: f64,
}

/// One bucket of a histogram. A histogram is a list of these.
#[derive(Debug, Deserialize, Serialize)]
pub struct Bucket {
    pub up_to_ms: Option<i64>,
    pub count: u64,
    pub sum_ms: f64,
}

/// An error. `holder` and `ahead` are only set after a timeout.
#[derive(Debug, Serialize)]
pub struct ErrorInfo {
    pub code: &'static str,
    pub message: String,
    pub cause: Option<String>,
    pub holder: Option<HolderInfo>,
    pub ahead: Option<u32>,
}

/// The next step of a fenced transaction. `kind` is `execute`, `retry`, `done` or `rethrow`. The
/// first kind uses the next four fields, and the second kind the last two.
#[derive(Debug, Default, Serialize)]
pub struct Action {
    pub kind: &'static str,
    pub sql: String,
    pub values: Vec<String>,
    pub column: Option<&'static str>,
    pub joins_next: bool,
    pub delay_ms: f64,
    pub release: bool,
}

/// Converts a type of the core to its counterpart in this module.
pub trait ToModel {
    type Model: Serialize;

    fn to_model(&self) -> Self::Model;

    fn to_json(&self) -> String {
        // This fails only for maps with keys that aren't strings, and for writers.
        serde_json::to_string(&self.to_model()).unwrap_or_default()
    }
}

impl<T: ToModel> ToModel for [T] {
    type Model = Vec<T::Model>;

    fn to_model(&self) -> Self::Model {
        self.iter().map(T::to_model).collect()
    }
}

impl ToModel for fencelock::LockState {
    type Model = LockState;

    fn to_model(&self) -> LockState {
        match self {
            Self::Free => LockState::Free,
            Self::Held => LockState::Held,
            Self::Cooldown => LockState::Cooldown,
            // A state that is missing here must not look free.
            _ => LockState::Foreign,
        }
    }
}

impl ToModel for fencelock::LockInfo {
    type Model = LockInfo;

    fn to_model(&self) -> LockInfo {
        LockInfo {
            name: self.name.clone(),
            state: self.state.to_model(),
            owner: self.owner.clone(),
            token: self.token.map(Token::get),
            held_ms: self.held.map(to_millis),
            ttl_left_ms: self.ttl_left.map(to_millis),
            metadata: self.metadata.clone(),
            holders: self.holders.to_model(),
            queue: self.queue.to_model(),
        }
    }
}

impl ToModel for fencelock::HolderInfo {
    type Model = HolderInfo;

    fn to_model(&self) -> HolderInfo {
        HolderInfo {
            state: self.state.to_model(),
            owner: self.owner.clone(),
            token: self.token.map(Token::get),
            held_ms: self.held.map(to_millis),
            ttl_left_ms: self.ttl_left.map(to_millis),
            limit: self.limit,
            metadata: self.metadata.clone(),
            trace: self.trace.clone(),
        }
    }
}

impl ToModel for fencelock::WaiterInfo {
    type Model = WaiterInfo;

    fn to_model(&self) -> WaiterInfo {
        WaiterInfo {
            owner: self.owner.clone(),
            waiting_ms: to_millis(self.waiting),
            metadata: self.metadata.clone(),
            trace: self.trace.clone(),
        }
    }
}

impl ToModel for fencelock::Guarantee {
    type Model = Guarantee;

    fn to_model(&self) -> Guarantee {
        Guarantee {
            subject: self.subject.to_owned(),
            safety: self.safety.as_str().to_owned(),
            text: self.text.clone(),
            remedy: self.remedy.clone(),
        }
    }
}

impl ToModel for fencelock::Stats {
    type Model = Stats;

    fn to_model(&self) -> Stats {
        let wait_time = self
            .wait_time
            .iter()
            .map(|(outcome, histogram)| ((*outcome).to_owned(), histogram.buckets.to_model()));
        Stats {
            group: self.group.clone(),
            waiting: self.waiting,
            held: self.held,
            expired: self.expired,
            revoked: self.revoked,
            renewal_failures: self.renewal_failures,
            unprotected: self
                .unprotected
                .iter()
                .map(|(it, off)| ((*it).to_owned(), *off))
                .collect(),
            paused_time_ms: to_float_millis(self.paused_time),
            wait_time: wait_time.collect(),
            use_time: self.use_time.buckets.to_model(),
            oldest_lease_age_ms: to_float_millis(self.oldest_lease_age),
        }
    }
}

impl ToModel for fencelock::Bucket {
    type Model = Bucket;

    fn to_model(&self) -> Bucket {
        Bucket {
            up_to_ms: self.up_to.map(to_millis),
            count: self.count,
            sum_ms: to_float_millis(self.sum),
        }
    }
}

impl ToModel for fence::Action {
    type Model = Action;

    fn to_model(&self) -> Action {
        let of = |kind| Action { kind, ..Action::default() };
        match self {
            Self::Execute(it) => {
                let (sql, values) = (it.sql().to_owned(), it.values().to_vec());
                Action {
                    sql,
                    values,
                    column: it.column(),
                    joins_next: it.joins_next(),
                    ..of("execute")
                }
            }
            &Self::Retry { delay, release } => {
                Action { delay_ms: to_float_millis(delay), release, ..of("retry") }
            }
            Self::Done => of("done"),
            Self::Rethrow => of("rethrow"),
        }
    }
}

impl ToModel for fencelock::Error {
    type Model = ErrorInfo;

    fn to_model(&self) -> ErrorInfo {
        ErrorInfo {
            code: self.kind().code(),
            message: self.to_string(),
            cause: self.source().map(ToString::to_string),
            holder: self.holder().map(ToModel::to_model),
            ahead: self.ahead().map(|ahead| ahead as u32),
        }
    }
}
