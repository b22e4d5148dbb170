//! The update pipelines of the protocol. Each one runs atomically, and uses the server's clock.
//!
//! A full pipeline drops expired leases, applies the request, and then admits waiters from the head
//! of the queue while the limits allow.
//!
//! Only one stage of a pipeline has parameters, so the other stages are built once. Fields that
//! start with an underscore are temporary, and `document.rs` explains the others. All operators
//! used here exist in MongoDB 4.2.
//!
//! The server sets `$$NOW` when a command starts, so the value is stale if the command is delayed.
//! An expiry computed from a stale `$$NOW` could shorten a lease that a newer update has granted.
//! To prevent that, updates only ever move a lease's expiry forward.

use std::time::Duration;

use mongodb::bson::{Bson, DateTime, Document, RawArrayBuf, RawDocumentBuf, bson, doc, rawdoc};

use super::cooldown;
use super::document::{self, SCHEMA_VERSION};
use crate::protocol::messages::{AcquireMode, LockRequest, Release};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::fork::ForkSafeLazy;
use crate::token::Token;

/// The maximum number of waiters per lock. Each one makes all updates of the lock slower.
pub(super) const MAX_WAITERS: i32 = 1024;
/// The maximum number of simultaneous leases per lock. Every full pipeline has to scan them all.
const MAX_LEASES: i64 = 1024;
/// The maximum time that a lock stays reserved for a waiter, unless it has missed a claim before.
pub(super) const MAX_CLAIM_WINDOW_MS: i64 = 1_000;
/// The same after a missed claim. A waiter that dies then blocks the lock for this long.
const LONG_CLAIM_WINDOW_MS: i64 = 6_000;
/// The maximum time that a waiter stays queued without polling the server. It is long enough for
/// one poll interval plus the election of a new primary.
const MAX_WAITER_TTL_MS: i64 = 25_000;
/// The lifetime of a tombstone, which keeps a withdrawn waiter from rejoining the queue.
pub(super) const TOMBSTONE_TTL_MS: i64 = 120_000;
/// The maximum number of tombstones per lock. The oldest are dropped first.
const MAX_TOMBSTONES: i32 = 1024;
/// The time after which the server may delete an unused document.
const PURGE_DELAY_MS: i64 = 24 * 3_600_000;
/// The minimum time between changes to the `purge` date. The field is indexed, so changing it on
/// every update would be expensive.
const PURGE_UPDATE_INTERVAL_MS: i64 = 3_600_000;

/// The stages of a pipeline that are the same for every request. The request's parameters are
/// inserted as a stage after `first_stage`.
struct PipelineTemplate {
    first_stage: RawDocumentBuf,
    remaining_stages: Vec<RawDocumentBuf>,
}

impl PipelineTemplate {
    /// Builds a full pipeline. `first` runs before the waiters are admitted, and `last` runs after.
    fn new(
        first: impl IntoIterator<Item = Document>,
        last: impl IntoIterator<Item = Document>,
    ) -> Self {
        let body = drop_expired_leases_stages()
            .into_iter()
            .chain(first)
            .chain(admit_waiters_stages())
            .chain(last)
            .chain(save_state_stages());
        PipelineTemplate {
            first_stage: to_raw_document(&initialize_stage()),
            remaining_stages: body.map(|stage| to_raw_document(&stage)).collect(),
        }
    }

    fn with_parameters(&self, parameters: RawDocumentBuf) -> RawArrayBuf {
        let mut pipeline = RawArrayBuf::new();
        pipeline.push(self.first_stage.clone());
        pipeline.push(rawdoc! { "$set": parameters });
        for stage in &self.remaining_stages {
            pipeline.push(stage.clone());
        }
        pipeline
    }
}

/// Returns the pipeline for one acquire attempt.
pub(super) fn acquire(waiter: &LockRequest, client: ClientId, mode: AcquireMode) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> = ForkSafeLazy::new(|| {
        PipelineTemplate::new(enqueue_stages(), dequeue_unless_waiting_stages())
    });
    TEMPLATE.with_parameters(rawdoc! {
        "_owner": waiter.owner.to_string(),
        "_key": owner_key(waiter.owner),
        "_client": client.to_string(),
        "_ttl": to_millis(waiter.ttl),
        "_limit": i64::from(waiter.limit),
        // `$literal` keeps the server from evaluating the user's metadata as an expression.
        "_meta": { "$literal": waiter.metadata.to_string() },
        "_poll": mode == AcquireMode::Poll,
        "_try": mode == AcquireMode::Try,
        "_window": claim_window(waiter),
        "_revoke_up_to": 0_i64,
    })
}

/// Returns the longest time for which the lock stays reserved for this waiter.
pub(super) fn claim_window(waiter: &LockRequest) -> i64 {
    if waiter.missed_claim { LONG_CLAIM_WINDOW_MS } else { MAX_CLAIM_WINDOW_MS }
}

/// Returns the pipeline that releases these leases of one name, or withdraws these waiters. A
/// released lease keeps blocking other waiters until its cooldown has passed.
///
/// The statements of a batch share one `$$NOW`, so their handovers get the long claim window.
pub(super) fn release(all: &[Release], client: ClientId, is_in_batch: bool) -> RawArrayBuf {
    let key = |it: &Release| owner_key(it.waiter.owner);
    let parameters = doc! {
        "_owner": all[0].waiter.owner.to_string(),
        "_keys": all.iter().map(key).collect::<Bson>(),
        "_cooldowns": all.iter().map(|it| to_millis(it.cooldown)).collect::<Bson>(),
        "_tombstones": all.iter().filter(|it| it.tombstone).map(key).collect::<Bson>(),
    };
    release_keys(parameters, client, is_in_batch)
}

/// Returns the pipeline that releases the only lease. The caller's filter must check its owner.
pub(super) fn release_holder(client: ClientId, is_in_batch: bool) -> RawArrayBuf {
    let key =
        bson!({ "$let": { "vars": { "lease": document::first_holder() }, "in": "$$lease.k" } });
    let parameters = doc! {
        "_owner": owner_id_from_key(key.clone()), "_keys": [key], "_cooldowns": [0], "_tombstones": [],
    };
    release_keys(parameters, client, is_in_batch)
}

fn release_keys(mut parameters: Document, client: ClientId, is_in_batch: bool) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> = ForkSafeLazy::new(|| {
        PipelineTemplate::new(
            [release_and_dequeue_stage()],
            [add_tombstones_stage(), cooldown::wake_stage()],
        )
    });
    parameters.extend(doc! {
        "_client": client.to_string(),
        "_least_window": if is_in_batch { LONG_CLAIM_WINDOW_MS } else { 0 },
        "_revoke_up_to": 0_i64,
    });
    TEMPLATE.with_parameters(to_raw_document(&parameters))
}

/// Returns the pipeline that revokes all leases with a token up to `max_token`, and records them as
/// lost.
pub(super) fn force_release(client: ClientId, max_token: i64) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> =
        ForkSafeLazy::new(|| PipelineTemplate::new([], [doc! { "$set": { "_changed": true } }]));
    TEMPLATE.with_parameters(
        rawdoc! { "_key": "", "_client": client.to_string(), "_revoke_up_to": max_token },
    )
}

/// Returns the pipeline that revokes the lease with this token, and records it as lost. Another
/// lease may be in its cooldown, so the pipeline wakes the first waiter as a release does.
pub(super) fn force_release_lease(client: ClientId, token: i64) -> RawArrayBuf {
    static TEMPLATE: ForkSafeLazy<PipelineTemplate> =
        ForkSafeLazy::new(|| PipelineTemplate::new([], [cooldown::wake_stage()]));
    TEMPLATE.with_parameters(rawdoc! {
        "_owner": OwnerId::random().to_string(), "_key": "", "_client": client.to_string(),
        "_holds": true, "_changed": true, "_revoke_up_to": 0_i64, "_revoke_only": token,
    })
}

/// Returns an owner's key in the holders (`h`) and the queue (`q`). The `o` prefix keeps MongoDB
/// from reading an all-digit id as an array index.
pub(super) fn owner_key(owner: OwnerId) -> String {
    format!("o{owner}")
}

/// Returns the first stage, which fills in the fields of a new document. If the document isn't a
/// lock, the stage saves it in `_foreign`, and the last stage restores it unchanged.
fn initialize_stage() -> Document {
    let new = doc! { "$eq": [{ "$size": { "$objectToArray": "$$ROOT" } }, 1] };
    let is_lock = doc! { "$and": [
        { "$eq": ["$v", SCHEMA_VERSION] },
        { "$eq": [{ "$type": "$t" }, "long"] },
        { "$eq": [{ "$type": "$u" }, "date"] },
        { "$eq": [{ "$type": "$h" }, "object"] },
        { "$eq": [{ "$type": "$q" }, "object"] },
        { "$eq": [{ "$type": "$x" }, "array"] },
    ] };
    let mut foreign = document::fresh_document();
    foreign.insert("_foreign", "$$ROOT");
    doc! { "$replaceWith": { "$cond": [
        { "$or": [new, is_lock] },
        { "$mergeObjects": [document::fresh_document(), "$$ROOT"] },
        foreign,
    ] } }
}

/// Returns the stages that drop expired and revoked leases.
///
/// If a waiter didn't claim a handover in time, its client is probably dead. These stages then
/// evict that client's other waiters too, because each would block the lock for another claim
/// window. A waiter is kept if it has polled since the handover, or if its client sent this update.
fn drop_expired_leases_stages() -> [Document; 3] {
    let is_expired = doc! { "$or": [
        { "$lte": ["$$h.v.u", "$$NOW"] },
        { "$lte": ["$$h.v.t", "$_revoke_up_to"] },
        { "$eq": ["$$h.v.t", "$_revoke_only"] },
    ] };
    let unclaimed = doc! { "$filter": { "input": "$_expired", "as": "h", "cond": { "$and": [
        { "$eq": ["$$h.v.k", "hand"] },
        { "$ne": ["$$h.v.c", "$_client"] },
        // A handover that was revoked in its claim window says nothing about its client.
        { "$lte": ["$$h.v.u", "$$NOW"] },
    ] } } };
    let is_evicted = doc! { "$map": { "input": "$$unclaimed", "as": "h", "in": { "$and": [
        { "$eq": ["$$e.v.c", "$$h.v.c"] },
        { "$lt": ["$$e.v.s", "$$h.v.a"] },
    ] } } };
    // A cooldown (key prefix `r`) and an unclaimed handover have no holder, so they aren't lost.
    // Counting them would hide the outcome of the previous release from its retry.
    let lost = doc! { "$filter": { "input": "$_expired", "as": "h", "cond": { "$and": [
        { "$eq": [{ "$substrBytes": ["$$h.k", 0, 1] }, "o"] },
        { "$eq": ["$$h.v.k", "own"] },
    ] } } };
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

/// Returns the stages that record a queued waiter's heartbeat, or append a new waiter to the queue.
/// Later stages admit the new waiter, keep it queued, or remove it.
fn enqueue_stages() -> [Document; 3] {
    let newcomer = doc! { "k": "$_key", "v": {
        "c": "$_client", "ttl": "$_ttl", "s": "$$NOW", "e": "$$NOW", "m": "$_meta", "n": "$_limit",
        "w": "$_window",
    } };
    [
        doc! { "$set": {
            "_holds": { "$in": ["$_key", "$_holders.k"] },
            "_queued": { "$in": ["$_key", "$_queue.k"] },
        } },
        // The waiter is gone if it polls without having a queue entry, or if it tries to join while
        // its owner id has a tombstone.
        doc! { "$set": { "_gone": { "$and": [
            { "$not": "$_holds" },
            { "$cond": ["$_poll", { "$not": "$_queued" }, { "$in": ["$_owner", "$x.o"] }] },
        ] } } },
        doc! { "$set": {
            // Record the heartbeat before expired waiters are dropped, so that a waiter that polls
            // late keeps its queue entry.
            "_queue": switch_expression([
                ("$_queued", update_own_entry("$_queue", doc! {
                    "s": { "$max": ["$$e.v.s", "$$NOW"] },
                })),
                ("$_holds", "$_queue".into()),
                ("$_gone", "$_queue".into()),
            ], bson!({ "$concatArrays": ["$_queue", [newcomer]] })),
            "_holders": { "$cond": ["$_holds", update_own_entry("$_holders", doc! {
                "k": "own",
                // Keep the later expiry, so that a delayed attempt can't shorten the lease.
                "u": { "$max": ["$$e.v.u", { "$add": ["$$NOW", "$_ttl"] }] },
            }), "$_holders"] },
        } },
    ]
}

/// Returns the stages that grant leases to waiters at the head of the queue, dropping any expired
/// waiters on the way. They stop when one more lease would exceed the `limit` of the next waiter or
/// of a holder.
fn admit_waiters_stages() -> [Document; 4] {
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
        // The time to claim a handover counts from `$$NOW` or from the waiter's last heartbeat,
        // whichever is later. `$$NOW` is stale if this update was delayed, so counting from it
        // alone could leave the waiter no time.
        "u": { "$cond": [
            is_own,
            { "$add": ["$$NOW", "$$e.v.ttl"] },
            { "$add": [
                { "$max": ["$$NOW", "$$e.v.s"] },
                { "$min": ["$$e.v.ttl", { "$max": ["$$e.v.w", "$_least_window"] }] },
            ] },
        ] },
    } };
    let last = doc! { "$arrayElemAt": ["$_live", { "$subtract": ["$_admitted", 1] }] };
    let behind = doc! { "$let": { "vars": { "last": last }, "in": { "$slice": [
        "$_queue",
        { "$add": [{ "$indexOfArray": ["$_queue.k", "$$last.k"] }, 1] },
        { "$max": [1, { "$size": "$_queue" }] },
    ] } } };
    let handed_over = doc! { "$filter": {
        "input": "$_granted", "cond": { "$eq": ["$$this.v.k", "hand"] },
    } };
    let revoked = doc! { "$filter": {
        "input": "$_expired", "cond": { "$gt": ["$$this.v.u", "$$NOW"] },
    } };
    let positions = doc! { "$range": [0, "$_admitted"] };
    let if_any = |then: Document, otherwise: &str| {
        doc! { "$cond": [{ "$eq": ["$_admitted", 0] }, otherwise, then] }
    };
    [
        doc! { "$set": {
            "_live": live_waiters(),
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
            // On a document's first grant, record all lower tokens as lost. The lock may have had a
            // previous document that was deleted while leases were still held.
            "l": if_any(doc! { "$cond": [
                { "$eq": ["$t", 0_i64] }, { "$subtract": ["$_token", 1_i64] }, "$l",
            ] }, "$l"),
            "t": if_any(doc! { "$add": ["$_token", { "$toLong": "$_admitted" }, -1_i64] }, "$t"),
        } },
        doc! { "$set": {
            "_holders": { "$concatArrays": ["$_holders", "$_granted"] },
            "w": waiter_references(doc! { "$concatArrays": [handed_over, revoked] }),
        } },
    ]
}

/// Returns an expression for the waiters that haven't expired.
fn live_waiters() -> Document {
    let alive = doc! { "$gt": [waiter_expiry("$$e.v"), "$$NOW"] };
    doc! { "$filter": { "input": "$_queue", "as": "e", "cond": alive } }
}

/// Returns an expression that names an entry in the format of the field `n`.
pub(super) fn waiter_reference(entry: &str) -> Document {
    doc! { "$concat": [format!("{entry}.v.c"), ":", owner_id_from_key(format!("{entry}.k"))] }
}

/// Returns an expression that names these entries in the format of the field `w`.
pub(super) fn waiter_references(entries: Document) -> Document {
    doc! { "$reduce": { "input": entries, "initialValue": "", "in": {
        "$concat": ["$$value", " ", "$$this.v.c", ":", owner_id_from_key("$$this.k")],
    } } }
}

/// Returns the stages that take a new waiter back out of the queue if it didn't get the lock and
/// can't wait, because the attempt is a `try_acquire` or the queue is full.
fn dequeue_unless_waiting_stages() -> [Document; 2] {
    [
        doc! { "$set": { "_rejected": { "$and": [{ "$not": "$_queued" }, { "$or": [
            "$_try",
            { "$gt": [{ "$size": "$_queue" }, MAX_WAITERS] },
        ] }] } } },
        doc! { "$set": {
            "_queue": { "$cond": ["$_rejected", without_own_entry("$_queue"), "$_queue"] },
            "_changed": { "$or": [
                "$_holds",
                { "$ne": ["$_expired", []] },
                { "$gt": ["$_admitted", 0] },
                { "$and": [{ "$not": "$_gone" }, { "$not": "$_rejected" }] },
            ] },
        } },
    ]
}

/// Returns the stage that removes the callers' queue entries, and either ends each caller's lease
/// or starts its cooldown.
fn release_and_dequeue_stage() -> Document {
    let is_own = doc! { "$in": ["$$this.k", "$_keys"] };
    let has_own = |keys: &str| doc! { "$size": { "$setIntersection": ["$_keys", keys] } };
    let cooldown =
        doc! { "$arrayElemAt": ["$_cooldowns", { "$indexOfArray": ["$_keys", "$$this.k"] }] };
    // To start the cooldown, rename the lease's key from `o<owner>` to `r<owner>`. The former
    // holder can then no longer renew or release the lease, so it stays until it expires.
    let cooling_down = doc! {
        "k": { "$concat": ["r", owner_id_from_key("$$this.k")] },
        "v": { "$mergeObjects": ["$$this.v", { "k": "own", "u": { "$add": ["$$NOW", &cooldown] } }] },
    };
    let remaining = doc! { "$map": { "input": "$_holders", "in": {
        "$cond": [&is_own, { "$cond": [cooldown, cooling_down, null] }, "$$this"],
    } } };
    doc! { "$set": {
        "_holds": has_own("$_holders.k"),
        "_queued": has_own("$_queue.k"),
        "_queue": { "$filter": { "input": "$_queue", "cond": { "$not": &is_own } } },
        "_holders": { "$filter": { "input": remaining, "cond": "$$this" } },
        "_receipts": { "$filter": {
            "input": "$_holders", "cond": { "$and": [{ "$lt": ["$$this.v.t", "$l"] }, is_own] },
        } },
    } }
}

/// Returns the stage that adds a tombstone for a caller's owner id, either on request or as proof
/// that the lease was released.
///
/// The field `l` stores the highest token that was lost, so a lease with a higher token must have
/// been released. A lease with a lower token could have ended either way, so its release stores the
/// token in a tombstone as a receipt.
fn add_tombstones_stage() -> Document {
    let tombstones = |input: Bson, key: &str, token: Bson| {
        let expiry = doc! { "$add": ["$$NOW", TOMBSTONE_TTL_MS] };
        doc! { "$map": { "input": input, "in": { "o": owner_id_from_key(key), "t": token, "e": expiry } } }
    };
    let requested = bson!({ "$setDifference": ["$_tombstones", "$_receipts.k"] });
    let all = doc! { "$concatArrays": [
        "$x",
        tombstones(requested, "$$this", Bson::Null),
        tombstones("$_receipts".into(), "$$this.k", "$$this.v.t".into()),
    ] };
    doc! { "$set": {
        "x": { "$slice": [all, -MAX_TOMBSTONES] },
        "_changed": { "$or": [
            "$_holds",
            "$_queued",
            { "$ne": ["$_tombstones", []] },
            { "$ne": ["$_expired", []] },
            { "$gt": ["$_admitted", 0] },
        ] },
    } }
}

/// Returns the stages that save the holders and the queue, and remove the temporary fields. If
/// nothing changed, the document stays identical, so the server skips the write.
fn save_state_stages() -> [Document; 3] {
    #[rustfmt::skip]
    const TEMPORARY_FIELDS: [&str; 30] = [
        "_owner", "_key", "_client", "_ttl", "_limit", "_meta", "_poll", "_try", "_tombstones",
        "_cooldowns", "_revoke_up_to", "_holders", "_queue", "_expired", "_holds", "_queued",
        "_gone", "_live", "_count", "_min_limit", "_token", "_admitted", "_granted", "_changed",
        "_receipts", "_keys", "_window", "_rejected", "_least_window", "_revoke_only",
    ];
    let changed = |value: Bson, field: &str| doc! { "$cond": ["$_changed", value, field] };
    let first = |waiters: Bson, then: Document| {
        let first = doc! { "$arrayElemAt": [waiters, 0] };
        doc! { "$let": { "vars": { "first": first }, "in": then } }
    };
    let name = waiter_reference("$$first");
    let first_expiry = first(live_waiters().into(), waiter_expiry("$$first.v"));
    let queue_is_empty = doc! { "$eq": ["$_queue", []] };
    let has_no_room = doc! { "$gte": [{ "$size": "$_holders" }, min_holder_limit()] };
    // Remove expired tombstones, because any tombstone disables the fast path for this lock.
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
                far_future(),
                { "$ifNull": [first_expiry, far_future()] },
            ] }), "$d"),
            "n": changed(bson!({ "$cond": [queue_is_empty, "", first("$_queue".into(), name)] }), "$n"),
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

/// Returns an expression for the next token. A token is at least the server's time in microseconds,
/// so tokens keep increasing even if the document is deleted.
pub(super) fn next_token() -> Document {
    doc! { "$max": [
        { "$add": ["$t", Token::BLOCK as i64] },
        { "$multiply": [{ "$toLong": "$$NOW" }, 1_000_i64] },
    ] }
}

/// Returns an expression for the smallest limit among the holders, capped at [`MAX_LEASES`].
fn min_holder_limit() -> Document {
    doc! { "$min": [MAX_LEASES, { "$min": "$_holders.v.n" }] }
}

/// Returns an expression for the time at which a waiter expires unless it polls the server again.
pub(super) fn waiter_expiry(waiter: &str) -> Document {
    doc! { "$add": [
        format!("{waiter}.s"),
        { "$min": [format!("{waiter}.ttl"), MAX_WAITER_TTL_MS] },
    ] }
}

fn owner_id_from_key(key: impl Into<Bson>) -> Document {
    doc! { "$substrBytes": [key.into(), 1, 32] }
}

/// Returns an expression that merges `fields` into the caller's own entry in `entries`. `fields`
/// can refer to that entry as `$$e`.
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

/// Returns an expression for the date after which the server may delete the document. `until` is
/// the expiry of the lock's last lease.
pub(super) fn purge_date(until: Bson) -> Document {
    let in_use = doc! { "$max": [until, "$$NOW"] };
    doc! { "$cond": [
        { "$lt": ["$purge", { "$add": [in_use.clone(), PURGE_DELAY_MS - PURGE_UPDATE_INTERVAL_MS] }] },
        { "$add": [in_use, PURGE_DELAY_MS] },
        "$purge",
    ] }
}

fn switch_expression<const N: usize>(branches: [(&str, Bson); N], otherwise: Bson) -> Document {
    let branches = branches.map(|(case, then)| bson!({ "case": case, "then": then }));
    doc! { "$switch": { "branches": branches.to_vec(), "default": otherwise } }
}

pub(super) fn single_set_stage_pipeline(set: Document) -> RawArrayBuf {
    RawArrayBuf::from_iter([rawdoc! { "$set": to_raw_document(&set) }])
}

/// Encodes a document. Use it for computed keys, whose raw type differs between bson 2 and 3.
pub(super) fn to_raw_document(document: &Document) -> RawDocumentBuf {
    // The conversion fails only if a key contains NUL, and fencelock builds no such key.
    RawDocumentBuf::try_from(document).expect("keys without NUL")
}

/// Returns the Unix epoch, which is stored as the expiry of a lock without leases.
pub(super) fn epoch() -> Bson {
    DateTime::from_millis(0).into()
}

/// Returns the end of the year 9999, the latest date that all MongoDB drivers can represent.
pub(super) fn far_future() -> Bson {
    DateTime::from_millis(253_402_300_799_000).into()
}

pub(super) fn to_millis(duration: Duration) -> i64 {
    // The cast is lossless, because validated options are whole milliseconds and at most 24 h.
    duration.as_millis() as i64
}
