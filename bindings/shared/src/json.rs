//! JSON for locks and statistics. The field names are the same in every language and never change.

use std::collections::BTreeMap;
use std::time::Duration;

use fencelock::{Deadlock, Guarantee, Histogram, HolderInfo, LockInfo, Stats, WaiterInfo};
use serde::Serialize;

use crate::duration::to_millis;

/// The state of one name in the backend.
#[derive(Serialize)]
pub struct Lock<'a> {
    name: &'a str,
    state: &'static str,
    owner: Option<&'a str>,
    token: Option<u64>,
    held_ms: Option<i64>,
    ttl_left_ms: Option<i64>,
    metadata: Option<&'a str>,
    holders: Vec<Holder<'a>>,
    queue: Vec<Waiter<'a>>,
}

#[derive(Serialize)]
struct Holder<'a> {
    state: &'static str,
    owner: &'a str,
    token: Option<u64>,
    held_ms: Option<i64>,
    ttl_left_ms: Option<i64>,
    limit: Option<u32>,
    metadata: Option<&'a str>,
    task_id: Option<&'a str>,
    trace: Option<&'a str>,
}

#[derive(Serialize)]
struct Waiter<'a> {
    owner: &'a str,
    waiting_ms: i64,
    metadata: Option<&'a str>,
    task_id: Option<&'a str>,
    trace: Option<&'a str>,
}

impl<'a> From<&'a LockInfo> for Lock<'a> {
    fn from(info: &'a LockInfo) -> Self {
        Lock {
            name: &info.name,
            state: info.state.as_str(),
            owner: info.owner.as_deref(),
            token: info.token.map(|token| token.get()),
            held_ms: info.held.map(to_millis),
            ttl_left_ms: info.ttl_left.map(to_millis),
            metadata: info.metadata.as_deref(),
            holders: info.holders.iter().map(Holder::from).collect(),
            queue: info.queue.iter().map(Waiter::from).collect(),
        }
    }
}

impl<'a> From<&'a HolderInfo> for Holder<'a> {
    fn from(holder: &'a HolderInfo) -> Self {
        Holder {
            state: holder.state.as_str(),
            owner: &holder.owner,
            token: holder.token.map(|token| token.get()),
            held_ms: holder.held.map(to_millis),
            ttl_left_ms: holder.ttl_left.map(to_millis),
            limit: holder.limit,
            metadata: holder.metadata.as_deref(),
            task_id: holder.task_id.as_deref(),
            trace: holder.trace.as_deref(),
        }
    }
}

impl<'a> From<&'a WaiterInfo> for Waiter<'a> {
    fn from(waiter: &'a WaiterInfo) -> Self {
        Waiter {
            owner: &waiter.owner,
            waiting_ms: to_millis(waiter.waiting),
            metadata: waiter.metadata.as_deref(),
            task_id: waiter.task_id.as_deref(),
            trace: waiter.trace.as_deref(),
        }
    }
}

/// The waits of a deadlock, each with its lock and holder.
#[derive(Serialize)]
struct Circle<'a>(Vec<WaitEdge<'a>>);

#[derive(Serialize)]
struct WaitEdge<'a> {
    name: &'a str,
    waiter: Waiter<'a>,
    holder: Holder<'a>,
}

impl<'a> From<&'a Deadlock> for Circle<'a> {
    fn from(deadlock: &'a Deadlock) -> Self {
        let standstills = deadlock.circle.iter().map(|standstill| WaitEdge {
            name: &standstill.name,
            waiter: (&standstill.waiter).into(),
            holder: (&standstill.holder).into(),
        });
        Circle(standstills.collect())
    }
}

/// One guarantee of a deployment.
#[derive(Serialize)]
struct Line<'a> {
    subject: &'a str,
    safety: &'static str,
    text: &'a str,
    remedy: Option<&'a str>,
}

impl<'a> From<&'a Guarantee> for Line<'a> {
    fn from(guarantee: &'a Guarantee) -> Self {
        Line {
            subject: guarantee.subject,
            safety: guarantee.safety.as_str(),
            text: &guarantee.text,
            remedy: guarantee.remedy.as_deref(),
        }
    }
}

/// The statistics of one group.
#[derive(Serialize)]
struct Numbers<'a> {
    group: &'a str,
    waiting: u64,
    held: u64,
    expired: u64,
    revoked: u64,
    renewal_failures: u64,
    wait_time: BTreeMap<&'static str, Vec<Bucket>>,
    use_time: Vec<Bucket>,
}

#[derive(Serialize)]
struct Bucket {
    up_to_ms: Option<i64>,
    count: u64,
    sum_ms: f64,
}

impl<'a> From<&'a Stats> for Numbers<'a> {
    fn from(stats: &'a Stats) -> Self {
        Numbers {
            group: &stats.group,
            waiting: stats.waiting,
            held: stats.held,
            expired: stats.expired,
            revoked: stats.revoked,
            renewal_failures: stats.renewal_failures,
            wait_time: stats.wait_time.iter().map(|(how, time)| (*how, buckets(time))).collect(),
            use_time: buckets(&stats.use_time),
        }
    }
}

fn buckets(histogram: &Histogram) -> Vec<Bucket> {
    let millis = |span: Duration| span.as_secs_f64() * 1000.0;
    let bucket = |bucket: &fencelock::Bucket| Bucket {
        up_to_ms: bucket.up_to.map(to_millis),
        count: bucket.count,
        sum_ms: millis(bucket.sum),
    };
    histogram.buckets.iter().map(bucket).collect()
}

/// Writes all locks as one JSON text.
pub fn locks(locks: &[LockInfo]) -> String {
    text::<_, Lock<'_>>(locks)
}

/// Writes all deadlocks as one JSON text.
pub fn deadlocks(deadlocks: &[Deadlock]) -> String {
    text::<_, Circle<'_>>(deadlocks)
}

/// Writes all guarantees as one JSON text.
pub fn guarantees(guarantees: &[Guarantee]) -> String {
    text::<_, Line<'_>>(guarantees)
}

/// Writes the statistics of all groups as one JSON text.
pub fn stats(stats: &[Stats]) -> String {
    text::<_, Numbers<'_>>(stats)
}

fn text<'a, V: 'a, J: From<&'a V> + Serialize>(values: &'a [V]) -> String {
    let values: Vec<J> = values.iter().map(J::from).collect();
    // This fails only for maps with keys that aren't strings, and for writers.
    serde_json::to_string(&values).unwrap_or_default()
}
