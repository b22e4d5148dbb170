//! The results of operations. They become JavaScript values only on the thread of their
//! environment.

use std::time::Duration;

use fencelock_shared::{Value, json};
use napi::bindgen_prelude::{BigInt, Either8};
use napi_derive::napi;

use crate::bridge::Number;
use crate::client::Client;
use crate::errors::Failure;
use crate::lease::Lease;

/// The value or the error of a call that has ended, or the number of a call that has begun. `None`
/// = no value.
pub(crate) type Reply =
    Option<Either8<Number, bool, Client, Lease, LockInfo, Vec<LockInfo>, String, Failure>>;

pub(crate) fn reply(value: Value) -> Reply {
    match value {
        Value::Nothing => None,
        Value::Flag(flag) => Some(Either8::B(flag)),
        Value::Client(client) => Some(Either8::C(Client(client))),
        Value::Lease(lease) => Some(Either8::D(Lease::new(lease))),
        Value::Info(info) => Some(Either8::E(info.into())),
        Value::Infos(infos) => Some(Either8::F(infos.into_iter().map(Into::into).collect())),
        Value::Guarantees(all) => Some(Either8::G(json::guarantees(&all))),
    }
}

/// The state of a name in the backend.
#[napi(object, object_from_js = false, use_nullable = true)]
pub struct LockInfo {
    /// The name.
    pub name: String,
    /// `free`, `held`, `cooldown` or `foreign`.
    pub state: &'static str,
    /// The owner id of the holder.
    pub owner: Option<String>,
    /// The fencing token.
    pub token: Option<BigInt>,
    /// Milliseconds since the acquire.
    pub held_ms: Option<f64>,
    /// Milliseconds until the holder's lease expires.
    pub ttl_left_ms: Option<f64>,
    /// The `metadata` of the holder's lock.
    pub metadata: Option<String>,
    /// All leases.
    pub holders: Vec<HolderInfo>,
    /// The waiters, in the order of service.
    pub queue: Vec<WaiterInfo>,
}

/// One lease of a name.
#[napi(object, object_from_js = false, use_nullable = true)]
pub struct HolderInfo {
    /// `held`, `cooldown` or `foreign`.
    pub state: &'static str,
    /// The owner id of the holder.
    pub owner: String,
    /// The fencing token.
    pub token: Option<BigInt>,
    /// Milliseconds since the acquire.
    pub held_ms: Option<f64>,
    /// Milliseconds until the lease expires.
    pub ttl_left_ms: Option<f64>,
    /// The `limit` of the holder's lock.
    pub limit: Option<u32>,
    /// The `metadata` of the holder's lock.
    pub metadata: Option<String>,
    /// The id of the thread or task that acquired the lease.
    pub task_id: Option<String>,
    /// The trace that acquired the lease.
    pub trace: Option<String>,
}

/// One waiter of a queue.
#[napi(object, object_from_js = false, use_nullable = true)]
pub struct WaiterInfo {
    /// The owner id of the waiter.
    pub owner: String,
    /// Milliseconds since the wait began.
    pub waiting_ms: f64,
    /// The `metadata` of the waiter's lock.
    pub metadata: Option<String>,
    /// The id of the thread or task that waits.
    pub task_id: Option<String>,
    /// The trace that waits.
    pub trace: Option<String>,
}

impl From<fencelock::LockInfo> for LockInfo {
    fn from(info: fencelock::LockInfo) -> Self {
        LockInfo {
            name: info.name,
            state: info.state.as_str(),
            owner: info.owner,
            token: info.token.map(|token| token.get().into()),
            held_ms: info.held.map(millis),
            ttl_left_ms: info.ttl_left.map(millis),
            metadata: info.metadata,
            holders: info.holders.into_iter().map(Into::into).collect(),
            queue: info.queue.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<fencelock::HolderInfo> for HolderInfo {
    fn from(holder: fencelock::HolderInfo) -> Self {
        HolderInfo {
            state: holder.state.as_str(),
            owner: holder.owner,
            token: holder.token.map(|token| token.get().into()),
            held_ms: holder.held.map(millis),
            ttl_left_ms: holder.ttl_left.map(millis),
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
            waiting_ms: millis(waiter.waiting),
            metadata: waiter.metadata,
            task_id: waiter.task_id,
            trace: waiter.trace,
        }
    }
}

/// Returns whole milliseconds. JavaScript's numbers represent every possible time of a lock
/// exactly.
fn millis(duration: Duration) -> f64 {
    duration.as_millis() as f64
}
