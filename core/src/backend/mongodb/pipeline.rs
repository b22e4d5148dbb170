//! The update pipelines of the protocol. Each one runs atomically, and uses the server's clock.
//!
//! Every full pipeline first drops expired leases, and then does its own work. At the end, it
//! admits waiters from the head of the queue while the limits allow.
//!
//! Only one stage of a pipeline has parameters, so the other stages are built once. Names with an
//! underscore are temporary fields. `document.rs` explains the other fields. All operators exist in
//! MongoDB 4.2.
//!
//! The server sets `$$NOW` when a command starts, even if the command then waits for a long time.
//! So an update only ever extends a lease. Otherwise, an update with an old `$$NOW` would
//! shorten a lease that a newer update has granted.

use std::time::Duration;

use mongodb::bson::{
    Bson, DateTime, Document, RawArrayBuf, RawDocumentBuf, bson, cstr, doc, rawdoc,
};

use super::document::SCHEMA_VERSION;
use crate::protocol::messages::{AcquireMode, LockRequest};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::fork::ForkSafeLazy;

/// The maximum number of waiters of a name. Their entries stay far below the limit of 16 MB.
pub(super) const MAX_WAITERS: i32 = 4096;
/// The maximum number of leases of a name. Each update reads all of them.
const MAX_LEASES: i64 = 1024;
/// The longest claim window.
const MAX_CLAIM_WINDOW_MS: i64 = 5_000;
/// The longest time that a waiter's heartbeat is valid: a poll interval plus an election.
const MAX_WAITER_TTL_MS: i64 = 25_000;
/// The lifetime of a tombstone, and the maximum number of tombstones in a document.
const TOMBSTONE_TTL_MS: i64 = 120_000;
const MAX_TOMBSTONES: i32 = 1024;
/// The time after which the server may delete an unused document. Updates raise this date only once
/// an hour, so they rarely write its index.
const PURGE_DELAY_MS: i64 = 24 * 3_600_000;
const PURGE_SLACK_MS: i64 = 3_600_000;

/// The constant stages of a pipeline, before and after the stage with its parameters.
struct PipelineTemplate {
    initialize: RawDocumentBuf,
    body: Vec<RawDocumentBuf>,
}

impl PipelineTemplate {
    /// Builds a pipeline that runs the stages `first`, admits waiters, and then runs `last`.
    fn new(first: impl IntoIterator<Item = Document>, last: Document) -> Self {
        let body = drop_expired()
            .into_iter()
            .chain(first)
            .chain(admit_waiters())
            .chain([last])
            .chain(write_back());
        PipelineTemplate {
            initialize: raw(&initialize()),
            body: body.map(|stage| raw(&stage)).collect(),
        }
    }

    fn with_parameters(&self, parameters: RawDocumentBuf) -> RawArrayBuf {
        let mut pipeline = RawArrayBuf::new();
        pipeline.push(&*self.initialize);
        pipeline.push(rawdoc! { "$set": parameters });
        for stage in &self.body {
            pipeline.push(&**stage);
        }
        pipeline
    }
}

/// Returns the pipeline for one acquire attempt.
pub(super) fn acquire(waiter: &LockRequest, client: ClientId, mode: AcquireMode) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> =
        ForkSafeLazy::new(|| PipelineTemplate::new(enqueue(), dequeue_rejected()));
    TEMPLATE.with_parameters(rawdoc! {
        "_owner": waiter.owner.to_string(),
        "_key": owner_key(waiter.owner),
        "_client": client.to_string(),
        "_ttl": millis(waiter.ttl),
        "_limit": i64::from(waiter.limit),
        // The user's own text. Even `$where` is only text here.
        "_meta": { "$literal": waiter.metadata.to_string() },
        "_poll": mode == AcquireMode::Poll,
        "_try": mode == AcquireMode::Try,
        "_revoke_up_to": 0_i64,
    })
}

/// Returns the pipeline that releases a lease or withdraws a waiter. The lease still counts during
/// the `cooldown`.
pub(super) fn release(
    waiter: &LockRequest,
    client: ClientId,
    tombstone: bool,
    cooldown: Duration,
) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> =
        ForkSafeLazy::new(|| PipelineTemplate::new(remove_owner(), add_tombstone()));
    TEMPLATE.with_parameters(rawdoc! {
        "_owner": waiter.owner.to_string(),
        "_key": owner_key(waiter.owner),
        "_client": client.to_string(),
        "_tombstone": tombstone,
        "_cooldown": millis(cooldown),
        "_revoke_up_to": 0_i64,
    })
}

/// Returns the pipeline that ends all leases with a token up to `max_token`. They count as lost.
pub(super) fn force_release(client: ClientId, max_token: i64) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> =
        ForkSafeLazy::new(|| PipelineTemplate::new([], doc! { "$set": { "_changed": true } }));
    TEMPLATE.with_parameters(
        rawdoc! { "_key": "", "_client": client.to_string(), "_revoke_up_to": max_token },
    )
}

/// Returns the fast path of an acquire. Its filter must match only a free lock without waiters. The
/// effect is that of the full pipeline.
pub(super) fn fast_grant(waiter: &LockRequest, client: ClientId) -> RawArrayBuf {
    let until = doc! { "$add": ["$$NOW", millis(waiter.ttl)] };
    let mut holders = Document::new();
    holders.insert(
        owner_key(waiter.owner),
        doc! {
            "c": client.to_string(),
            "ttl": millis(waiter.ttl),
            "a": "$$NOW",
            "k": "own",
            "m": { "$literal": waiter.metadata.to_string() },
            "n": i64::from(waiter.limit),
            "t": next_token(),
            "u": until.clone(),
        },
    );
    set_stage(doc! {
        "t": next_token(),
        // An expression replaces the field. A plain document would be merged into it.
        "h": { "$cond": [true, holders, null] },
        "u": until.clone(),
        "z": "$$NOW",
        "purge": purge_date(until.into()),
    })
}

/// Returns the fast path of a release. Its filter must match only this lease, without waiters.
pub(super) fn fast_release() -> RawArrayBuf {
    set_stage(doc! { "h": { "$literal": {} }, "u": epoch(), "z": "$$NOW" })
}

/// Returns the pipeline that renews the lease in the filter.
pub(super) fn renew(owner: OwnerId, ttl: Duration) -> RawArrayBuf {
    let key = owner_key(owner);
    let until = doc! { "$max": [format!("$h.{key}.u"), { "$add": ["$$NOW", millis(ttl)] }] };
    let mut renewed = Document::new();
    renewed.insert(format!("h.{key}.u"), until);
    renewed.insert(format!("h.{key}.k"), "own");
    renewed.insert("z", "$$NOW");
    let mut pipeline = set_stage(renewed);
    let ends = doc! { "$map": {
        "input": { "$objectToArray": "$h" }, "as": "h", "in": "$$h.v.u",
    } };
    pipeline.push(raw(&doc! { "$set": {
        "u": { "$min": ends.clone() },
        "purge": { "$let": {
            "vars": { "until": { "$max": ends } }, "in": purge_date("$$until".into()),
        } },
    } }));
    pipeline
}

/// Returns the field of an owner id among the holders and in the queue. It begins with a letter,
/// because a number in a path would mean an array.
pub(super) fn owner_key(owner: OwnerId) -> String {
    format!("o{owner}")
}

/// Returns the first stage, which gives a new document its fields. It sets a foreign document
/// aside, and the last stage puts that document back unchanged.
fn initialize() -> Document {
    let new = doc! { "$eq": [{ "$size": { "$objectToArray": "$$ROOT" } }, 1] };
    let is_lock = doc! { "$and": [
        { "$eq": ["$v", SCHEMA_VERSION] },
        { "$eq": [{ "$type": "$t" }, "long"] },
        { "$eq": [{ "$type": "$u" }, "date"] },
        { "$eq": [{ "$type": "$h" }, "object"] },
        { "$eq": [{ "$type": "$q" }, "object"] },
        { "$eq": [{ "$type": "$x" }, "array"] },
    ] };
    let fresh = doc! {
        "_id": "$_id",
        "v": SCHEMA_VERSION,
        "t": 0_i64,
        "l": 0_i64,
        "h": { "$literal": {} },
        "u": epoch(),
        "q": { "$literal": {} },
        "d": never(),
        "n": "", "w": "",
        "x": { "$literal": [] }, "z": epoch(), "purge": epoch(),
    };
    let mut foreign = fresh.clone();
    foreign.insert("_foreign", "$$ROOT");
    doc! { "$replaceWith": { "$cond": [
        { "$or": [new, is_lock] },
        { "$mergeObjects": [fresh, "$$ROOT"] },
        foreign,
    ] } }
}

/// Drops the leases that have expired.
///
/// If a holder never claimed its handover, its client is probably dead. So this evicts the client's
/// other waiters too. Otherwise, each would cost a claim window. Waiters that polled since the
/// handover stay, and so do those of the client that sends this update.
fn drop_expired() -> [Document; 3] {
    let is_expired = doc! { "$or": [
        { "$lte": ["$$h.v.u", "$$NOW"] },
        { "$lte": ["$$h.v.t", "$_revoke_up_to"] },
    ] };
    let unclaimed = doc! { "$filter": { "input": "$_expired", "as": "h", "cond": { "$and": [
        { "$eq": ["$$h.v.k", "hand"] },
        { "$ne": ["$$h.v.c", "$_client"] },
    ] } } };
    let is_evicted = doc! { "$map": { "input": "$$unclaimed", "as": "h", "in": { "$and": [
        { "$eq": ["$$e.v.c", "$$h.v.c"] },
        { "$lt": ["$$e.v.s", "$$h.v.a"] },
    ] } } };
    // A released lease in its cooldown isn't lost. Its key begins with `r`.
    let lost = doc! { "$filter": { "input": "$_expired", "as": "h", "cond": {
        "$eq": [{ "$substrBytes": ["$$h.k", 0, 1] }, "o"],
    } } };
    let if_any_expired = |then: Document, otherwise: &str| {
        doc! { "$cond": [{ "$eq": ["$_expired", []] }, otherwise, then] }
    };
    [
        doc! { "$set": {
            "_holders": { "$objectToArray": "$h" },
            "_queue": { "$objectToArray": "$q" },
        } },
        doc! { "$set": { "_expired": {
            "$filter": { "input": "$_holders", "as": "h", "cond": is_expired },
        } } },
        doc! { "$set": {
            "_holders": if_any_expired(doc! { "$filter": {
                "input": "$_holders", "as": "h",
                "cond": { "$not": { "$in": ["$$h.k", "$_expired.k"] } },
            } }, "$_holders"),
            "_queue": if_any_expired(doc! { "$let": { "vars": { "unclaimed": unclaimed }, "in": {
                "$filter": { "input": "$_queue", "as": "e", "cond": {
                    "$not": { "$anyElementTrue": is_evicted },
                } },
            } } }, "$_queue"),
            "l": if_any_expired(doc! { "$let": { "vars": { "lost": lost }, "in": {
                "$max": ["$l", { "$max": "$$lost.v.t" }],
            } } }, "$l"),
        } },
    ]
}

/// Records the heartbeat of a queued waiter, or appends a new waiter to the queue. Later stages
/// admit the new waiter, keep it queued, or remove it.
fn enqueue() -> [Document; 3] {
    let newcomer = doc! { "k": "$_key", "v": {
        "c": "$_client", "ttl": "$_ttl", "s": "$$NOW", "e": "$$NOW", "m": "$_meta", "n": "$_limit",
    } };
    [
        doc! { "$set": {
            "_holds": { "$in": ["$_key", "$_holders.k"] },
            "_queued": { "$in": ["$_key", "$_queue.k"] },
        } },
        // A poll never joins the queue. Other attempts may join, unless their owner id has a
        // tombstone.
        doc! { "$set": { "_gone": { "$and": [
            { "$not": "$_holds" },
            { "$cond": ["$_poll", { "$not": "$_queued" }, { "$in": ["$_owner", "$x.o"] }] },
        ] } } },
        doc! { "$set": {
            // The heartbeat comes first, so a waiter that polls late keeps its queue entry.
            "_queue": switch([
                ("$_queued", update_own_entry("$_queue", doc! {
                    "s": { "$max": ["$$e.v.s", "$$NOW"] },
                })),
                ("$_holds", "$_queue".into()),
                ("$_gone", "$_queue".into()),
            ], bson!({ "$concatArrays": ["$_queue", [newcomer]] })),
            "_holders": { "$cond": ["$_holds", update_own_entry("$_holders", doc! {
                "k": "own",
                // A delayed attempt must not shorten the lease.
                "u": { "$max": ["$$e.v.u", { "$add": ["$$NOW", "$_ttl"] }] },
            }), "$_holders"] },
        } },
    ]
}

/// Admits live waiters from the head of the queue, and drops the expired ones before them. The
/// number of leases must stay within the limits of the waiter and of all holders.
fn admit_waiters() -> [Document; 4] {
    let alive = doc! { "$gt": [waiter_expiry("$$e.v"), "$$NOW"] };
    let next = doc! { "$let": { "vars": { "least": { "$min": ["$$value.least", "$$this"] } }, "in": {
        "$cond": [
            { "$and": ["$$value.more", { "$lt": ["$$value.count", "$$least"] }] },
            { "count": { "$add": ["$$value.count", 1] }, "least": "$$least", "more": true },
            { "count": "$$value.count", "least": 0, "more": false },
        ],
    } } };
    let count = doc! { "$reduce": {
        "input": "$_live.v.n",
        "initialValue": { "count": "$_count", "least": "$_min_limit", "more": true },
        "in": next,
    } };
    let is_own = doc! { "$eq": ["$$e.k", "$_key"] };
    let granted = doc! { "k": "$$e.k", "v": {
        "c": "$$e.v.c",
        "ttl": "$$e.v.ttl",
        "a": "$$NOW",
        "k": { "$cond": [is_own.clone(), "own", "hand"] },
        "m": "$$e.v.m",
        "n": "$$e.v.n",
        "t": { "$add": ["$_token", { "$toLong": "$$i" }] },
        // After a handover, the claim window starts now, or at the waiter's last heartbeat if that
        // is later. The waiter may have polled after the `$$NOW` of this update.
        "u": { "$cond": [
            is_own,
            { "$add": ["$$NOW", "$$e.v.ttl"] },
            { "$add": [
                { "$max": ["$$NOW", "$$e.v.s"] },
                { "$min": ["$$e.v.ttl", MAX_CLAIM_WINDOW_MS] },
            ] },
        ] },
    } };
    let last = doc! { "$arrayElemAt": ["$_live", { "$subtract": ["$_admitted", 1] }] };
    let behind = doc! { "$let": { "vars": { "last": last }, "in": { "$slice": [
        "$_queue",
        { "$add": [{ "$indexOfArray": ["$_queue.k", "$$last.k"] }, 1] },
        { "$max": [1, { "$size": "$_queue" }] },
    ] } } };
    let positions = doc! { "$range": [0, "$_admitted"] };
    let if_any = |then: Document, otherwise: &str| {
        doc! { "$cond": [{ "$eq": ["$_admitted", 0] }, otherwise, then] }
    };
    [
        doc! { "$set": {
            "_live": { "$filter": { "input": "$_queue", "as": "e", "cond": alive } },
            "_count": { "$size": "$_holders" },
            "_min_limit": min_holder_limit(),
            "_token": next_token(),
        } },
        doc! { "$set": { "_admitted": { "$cond": [
            { "$or": [{ "$eq": ["$_live", []] }, { "$gte": ["$_count", "$_min_limit"] }] },
            0,
            { "$let": { "vars": { "end": count }, "in": {
                "$subtract": ["$$end.count", "$_count"],
            } } },
        ] } } },
        doc! { "$set": {
            "_granted": { "$map": { "input": positions, "as": "i", "in": { "$let": {
                "vars": { "e": { "$arrayElemAt": ["$_live", "$$i"] } }, "in": granted,
            } } } },
            "_queue": if_any(behind, "$_queue"),
            // Tokens from before the document existed count as lost.
            "l": if_any(doc! { "$cond": [
                { "$eq": ["$t", 0_i64] }, { "$subtract": ["$_token", 1_i64] }, "$l",
            ] }, "$l"),
            "t": if_any(doc! { "$add": ["$_token", { "$toLong": "$_admitted" }, -1_i64] }, "$t"),
        } },
        doc! { "$set": {
            "_holders": { "$concatArrays": ["$_holders", "$_granted"] },
            "w": handover_refs(),
        } },
    ]
}

/// Returns the new value of `w`, which names the waiters that were handed the lock. Each entry ends
/// in the token, so every handover changes the field.
fn handover_refs() -> Document {
    let waiter_ref = doc! { "$concat": [
        "$$value", " ", "$$this.v.c", ":", owner_of("$$this.k"), ":", { "$toString": "$$this.v.t" },
    ] };
    let handed = doc! { "$filter": {
        "input": "$_granted", "as": "h", "cond": { "$eq": ["$$h.v.k", "hand"] },
    } };
    let refs = doc! { "$reduce": { "input": handed, "initialValue": "", "in": waiter_ref } };
    doc! { "$let": { "vars": { "refs": refs }, "in": {
        "$cond": [{ "$eq": ["$$refs", ""] }, "$w", "$$refs"],
    } } }
}

/// Removes a new waiter from the queue again, if the attempt is a try or the queue is full.
fn dequeue_rejected() -> Document {
    doc! { "$set": {
        "_queue": { "$cond": [
            { "$and": [{ "$not": "$_queued" }, { "$or": [
                "$_try", { "$gt": [{ "$size": "$_queue" }, MAX_WAITERS] },
            ] }] },
            without_own_entry("$_queue"),
            "$_queue",
        ] },
        "_changed": { "$or": [
            "$_holds",
            { "$ne": ["$_expired", []] },
            { "$gt": ["$_admitted", 0] },
            { "$and": [{ "$not": "$_gone" }, { "$not": "$_try" }] },
        ] },
    } }
}

/// Ends the owner's lease or starts its cooldown, and removes the owner from the queue.
fn remove_owner() -> [Document; 2] {
    // A lease in its cooldown gets another key, so its owner's requests no longer find it. It just
    // expires.
    let cooling_down = doc! { "$map": { "input": "$_holders", "as": "e", "in": { "$cond": [
        { "$eq": ["$$e.k", "$_key"] },
        { "k": { "$concat": ["r", "$_owner"] }, "v": { "$mergeObjects": [
            "$$e.v", { "k": "own", "u": { "$add": ["$$NOW", "$_cooldown"] } },
        ] } },
        "$$e",
    ] } } };
    [
        doc! { "$set": {
            "_holds": { "$in": ["$_key", "$_holders.k"] },
            "_queued": { "$in": ["$_key", "$_queue.k"] },
            "_queue": without_own_entry("$_queue"),
            "_receipt": { "$max": { "$map": { "input": "$_holders", "as": "e", "in": { "$cond": [
                { "$and": [{ "$eq": ["$$e.k", "$_key"] }, { "$lt": ["$$e.v.t", "$l"] }] },
                "$$e.v.t",
                null,
            ] } } } },
        } },
        doc! { "$set": { "_holders": switch([
            ("$_cooldown", cooling_down.into()),
            ("$_holds", without_own_entry("$_holders").into()),
        ], "$_holders".into()) } },
    ]
}

/// Adds a tombstone for the owner id, if the release asks for it or needs a receipt.
///
/// `l`, the newest lost token, says nothing about leases older than a lost one. So the release of
/// such a lease leaves its token in the tombstone.
fn add_tombstone() -> Document {
    let expiry = doc! { "$add": ["$$NOW", TOMBSTONE_TTL_MS] };
    doc! { "$set": {
        "x": { "$cond": [
            { "$or": ["$_tombstone", "$_receipt"] },
            { "$slice": [
                { "$concatArrays": [
                    "$x",
                    [{ "o": "$_owner", "t": "$_receipt", "e": expiry }],
                ] },
                -MAX_TOMBSTONES,
            ] },
            "$x",
        ] },
        "_changed": { "$or": [
            "$_holds",
            "$_queued",
            "$_tombstone",
            { "$ne": ["$_expired", []] },
            { "$gt": ["$_admitted", 0] },
        ] },
    } }
}

/// Writes holders and queue back and removes the temporary fields. If the update changed nothing,
/// the document stays the same, and the server writes nothing.
fn write_back() -> [Document; 3] {
    #[rustfmt::skip]
    const TEMPORARY_FIELDS: [&str; 25] = [
        "_owner", "_key", "_client", "_ttl", "_limit", "_meta", "_poll", "_try", "_tombstone",
        "_cooldown", "_revoke_up_to", "_holders", "_queue", "_expired", "_holds", "_queued",
        "_gone", "_live", "_count", "_min_limit", "_token", "_admitted", "_granted", "_changed",
        "_receipt",
    ];
    let changed = |value: Bson, field: &str| doc! { "$cond": ["$_changed", value, field] };
    let first = |then: Document| {
        let first = doc! { "$arrayElemAt": ["$_queue", 0] };
        doc! { "$let": { "vars": { "first": first }, "in": then } }
    };
    let name = doc! { "$concat": ["$$first.v.c", ":", owner_of("$$first.k")] };
    let queue_is_empty = doc! { "$eq": ["$_queue", []] };
    let has_no_room = doc! { "$gte": [{ "$size": "$_holders" }, min_holder_limit()] };
    // The fast path skips documents with tombstones, so this removes the expired ones.
    let tombstones = doc! { "$filter": {
        "input": "$x", "as": "ended", "cond": { "$gt": ["$$ended.e", "$$NOW"] },
    } };
    let last_expiry = doc! { "$ifNull": [{ "$max": "$_holders.v.u" }, "$$NOW"] };
    [
        doc! { "$set": {
            "h": changed(bson!({ "$arrayToObject": "$_holders" }), "$h"),
            "u": changed(bson!({ "$ifNull": [{ "$min": "$_holders.v.u" }, epoch()] }), "$u"),
            "q": changed(bson!({ "$arrayToObject": "$_queue" }), "$q"),
            "d": changed(bson!({ "$cond": [
                { "$or": [queue_is_empty.clone(), has_no_room] },
                never(),
                first(waiter_expiry("$$first.v")),
            ] }), "$d"),
            "n": changed(bson!({ "$cond": [queue_is_empty, "", first(name)] }), "$n"),
            "x": changed(tombstones.into(), "$x"),
            "z": changed("$$NOW".into(), "$z"),
            "purge": changed(bson!({ "$let": {
                "vars": { "until": last_expiry }, "in": purge_date("$$until".into()),
            } }), "$purge"),
        } },
        doc! { "$unset": TEMPORARY_FIELDS.map(Bson::from).to_vec() },
        doc! { "$replaceWith": { "$ifNull": ["$_foreign", "$$ROOT"] } },
    ]
}

/// Returns the next token. It also grows with the clock, so it is greater than every earlier token
/// even if the document was deleted.
fn next_token() -> Document {
    doc! { "$max": [
        { "$add": ["$t", 1_i64] },
        { "$multiply": [{ "$toLong": "$$NOW" }, 1_000_i64] },
    ] }
}

/// Returns the maximum number of leases that all holders allow.
fn min_holder_limit() -> Document {
    doc! { "$min": [MAX_LEASES, { "$min": "$_holders.v.n" }] }
}

/// Returns the time at which a waiter expires unless it polls again.
fn waiter_expiry(waiter: &str) -> Document {
    doc! { "$add": [
        format!("{waiter}.s"),
        { "$min": [format!("{waiter}.ttl"), MAX_WAITER_TTL_MS] },
    ] }
}

fn owner_of(key: &str) -> Document {
    doc! { "$substrBytes": [key, 1, 32] }
}

/// Changes fields of the entry `$$e` that belongs to the owner of this update.
fn update_own_entry(entries: &str, fields: Document) -> Bson {
    bson!({ "$map": { "input": entries, "as": "e", "in": { "$cond": [
        { "$eq": ["$$e.k", "$_key"] },
        { "k": "$$e.k", "v": { "$mergeObjects": ["$$e.v", fields] } },
        "$$e",
    ] } } })
}

fn without_own_entry(entries: &str) -> Document {
    doc! { "$filter": { "input": entries, "as": "e", "cond": { "$ne": ["$$e.k", "$_key"] } } }
}

/// Returns when the server may delete the document of a lease that ends at `until`.
fn purge_date(until: Bson) -> Document {
    let in_use = doc! { "$max": [until, "$$NOW"] };
    doc! { "$cond": [
        { "$lt": ["$purge", { "$add": [in_use.clone(), PURGE_DELAY_MS - PURGE_SLACK_MS] }] },
        { "$add": [in_use, PURGE_DELAY_MS] },
        "$purge",
    ] }
}

fn switch<const N: usize>(branches: [(&str, Bson); N], otherwise: Bson) -> Document {
    let branches = branches.map(|(case, then)| bson!({ "case": case, "then": then }));
    doc! { "$switch": { "branches": branches.to_vec(), "default": otherwise } }
}

fn set_stage(set: Document) -> RawArrayBuf {
    let mut pipeline = RawArrayBuf::new();
    let mut stage = RawDocumentBuf::new();
    stage.append(cstr!("$set"), raw(&set));
    pipeline.push(stage);
    pipeline
}

fn raw(document: &Document) -> RawDocumentBuf {
    // This fails only for a key with NUL, and all keys are in this file.
    RawDocumentBuf::try_from(document).expect("keys without NUL")
}

/// Returns the expiry date of a lock without leases.
fn epoch() -> Bson {
    DateTime::from_millis(0).into()
}

/// Returns the last date that every driver can show.
fn never() -> Bson {
    DateTime::from_millis(253_402_300_799_000).into()
}

pub(super) fn millis(duration: Duration) -> i64 {
    // Checked options are whole milliseconds, and at most 24 h.
    duration.as_millis() as i64
}
