//! The steps of the protocol. Each step is an update pipeline that decides by the server's time.
//!
//! Every step begins and ends alike. First, it drops the leases that have run out. Then it does its
//! own work. At the end, it lets in the first waiters, as far as there is room.
//!
//! Only one stage of a pipeline has parameters, so the other stages are built once. Names with an
//! underscore are temporary fields. `document.rs` explains the other fields. All operators exist in
//! MongoDB 4.2.
//!
//! The server sets `$$NOW` when a command starts, even if the command then waits for a long time.
//! So a step only ever raises the end of a lease. Otherwise, a step with an old `$$NOW` would
//! shorten a lease that a newer step has granted.

use std::time::Duration;

use mongodb::bson::{
    Bson, DateTime, Document, RawArrayBuf, RawDocumentBuf, bson, cstr, doc, rawdoc,
};

use super::document::LAYOUT;
use crate::protocol::messages::{AcquireMode, LockRequest};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::runtime::fork::ForkSafeLazy;

/// The maximum number of waiters of a name. Their entries stay far below the server's limit of
/// 16 MB.
pub(super) const LONGEST_QUEUE: i32 = 4096;
/// The maximum number of leases of a name. Each step reads all of them.
const MOST_LEASES: i64 = 1024;
/// The longest claim window.
const CLAIM_WINDOW_MS: i64 = 5_000;
/// The longest time that a sign of life counts: a look period and an election.
const SIGN_OF_LIFE_MS: i64 = 25_000;
/// The lifetime of a tombstone, and the maximum number of tombstones in a document.
const TOMBSTONE_MS: i64 = 120_000;
const MOST_TOMBSTONES: i32 = 1024;
/// The time after which the server may delete an unused document. Steps raise this date only once
/// an hour, so they rarely write its index.
const PURGE_MS: i64 = 24 * 3_600_000;
const PURGE_SLACK_MS: i64 = 3_600_000;

/// The stages before and after the parameters.
struct Stages {
    open: RawDocumentBuf,
    body: Vec<RawDocumentBuf>,
}

impl Stages {
    /// Returns the stages of a step that does `first`, lets in waiters, and then does `last`.
    fn new(first: impl IntoIterator<Item = Document>, last: Document) -> Self {
        let body = expire().into_iter().chain(first).chain(admit()).chain([last]).chain(close());
        Stages { open: raw(&open()), body: body.map(|stage| raw(&stage)).collect() }
    }

    fn with(&self, parameters: RawDocumentBuf) -> RawArrayBuf {
        let mut pipeline = RawArrayBuf::new();
        pipeline.push(&*self.open);
        pipeline.push(rawdoc! { "$set": parameters });
        for stage in &self.body {
            pipeline.push(&**stage);
        }
        pipeline
    }
}

/// Returns the pipeline for one look of a waiter.
pub(super) fn contend(waiter: &LockRequest, client: ClientId, mode: AcquireMode) -> RawArrayBuf {
    static STAGES: ForkSafeLazy<Stages> =
        ForkSafeLazy::new(|| Stages::new(enter(), settle_queue()));
    STAGES.with(rawdoc! {
        "_me": waiter.owner.to_string(),
        "_key": key(waiter.owner),
        "_client": client.to_string(),
        "_ttl": millis(waiter.ttl),
        "_limit": i64::from(waiter.limit),
        // The user's own text. Even `$where` is only text here.
        "_meta": { "$literal": waiter.metadata.to_string() },
        "_again": mode == AcquireMode::Poll,
        "_try": mode == AcquireMode::Try,
        "_upto": 0_i64,
    })
}

/// Returns the pipeline that releases a lease or withdraws a waiter. With a `rest`, the lease
/// still counts for that long.
pub(super) fn release(
    waiter: &LockRequest,
    client: ClientId,
    tombstone: bool,
    rest: Duration,
) -> RawArrayBuf {
    static STAGES: ForkSafeLazy<Stages> = ForkSafeLazy::new(|| Stages::new(leave(), entomb()));
    STAGES.with(rawdoc! {
        "_me": waiter.owner.to_string(),
        "_key": key(waiter.owner),
        "_client": client.to_string(),
        "_mark": tombstone,
        "_rest": millis(rest),
        "_upto": 0_i64,
    })
}

/// Returns the pipeline that ends all leases with a token up to this one. They count as lost.
pub(super) fn force_release(client: ClientId, upto: i64) -> RawArrayBuf {
    static STAGES: ForkSafeLazy<Stages> =
        ForkSafeLazy::new(|| Stages::new([], doc! { "$set": { "_changed": true } }));
    STAGES.with(rawdoc! { "_key": "", "_client": client.to_string(), "_upto": upto })
}

/// Returns the short form of a look that takes a free lock. Its filter must match only a free lock
/// without waiters. The effect is that of the full step.
pub(super) fn short_grant(waiter: &LockRequest, client: ClientId) -> RawArrayBuf {
    let until = doc! { "$add": ["$$NOW", millis(waiter.ttl)] };
    let mut holders = Document::new();
    holders.insert(
        key(waiter.owner),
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
    one_stage(doc! {
        "t": next_token(),
        // An expression replaces the field. A plain document would be merged into it.
        "h": { "$cond": [true, holders, null] },
        "u": until.clone(),
        "z": "$$NOW",
        "purge": purge(until.into()),
    })
}

/// Returns the short form of a release. Its filter must match only this lease, without waiters.
pub(super) fn short_release() -> RawArrayBuf {
    one_stage(doc! { "h": { "$literal": {} }, "u": epoch(), "z": "$$NOW" })
}

/// Returns the pipeline that renews the lease in the filter.
pub(super) fn renew(owner: OwnerId, ttl: Duration) -> RawArrayBuf {
    let key = key(owner);
    let until = doc! { "$max": [format!("$h.{key}.u"), { "$add": ["$$NOW", millis(ttl)] }] };
    let mut renewed = Document::new();
    renewed.insert(format!("h.{key}.u"), until);
    renewed.insert(format!("h.{key}.k"), "own");
    renewed.insert("z", "$$NOW");
    let mut pipeline = one_stage(renewed);
    let ends = doc! { "$map": {
        "input": { "$objectToArray": "$h" }, "as": "h", "in": "$$h.v.u",
    } };
    pipeline.push(raw(&doc! { "$set": {
        "u": { "$min": ends.clone() },
        "purge": { "$let": { "vars": { "until": { "$max": ends } }, "in": purge("$$until".into()) } },
    } }));
    pipeline
}

/// Returns the field of an owner id among the holders and in the queue. It begins with a letter,
/// because a number in a path would mean an array.
pub(super) fn key(owner: OwnerId) -> String {
    format!("o{owner}")
}

/// Returns the first stage, which gives a new document its fields. It sets a foreign document
/// aside, and the last stage puts that document back unchanged.
fn open() -> Document {
    let new = doc! { "$eq": [{ "$size": { "$objectToArray": "$$ROOT" } }, 1] };
    let ours = doc! { "$and": [
        { "$eq": ["$v", LAYOUT] },
        { "$eq": [{ "$type": "$t" }, "long"] },
        { "$eq": [{ "$type": "$u" }, "date"] },
        { "$eq": [{ "$type": "$h" }, "object"] },
        { "$eq": [{ "$type": "$q" }, "object"] },
        { "$eq": [{ "$type": "$x" }, "array"] },
    ] };
    let fresh = doc! {
        "_id": "$_id",
        "v": LAYOUT,
        "t": 0_i64,
        "l": 0_i64,
        "h": { "$literal": {} },
        "u": epoch(),
        "q": { "$literal": {} },
        "d": never(),
        "n": "", "w": "",
        "x": { "$literal": [] }, "z": epoch(), "purge": epoch(),
    };
    let mut aside = fresh.clone();
    aside.insert("_foreign", "$$ROOT");
    doc! { "$replaceWith": { "$cond": [
        { "$or": [new, ours] },
        { "$mergeObjects": [fresh, "$$ROOT"] },
        aside,
    ] } }
}

/// Drops the leases that have run out.
///
/// If a holder never claimed its handover, its client is probably dead. So the client's other
/// waiters lose their places too. Otherwise, each would cost a claim window. Waiters that
/// looked since the handover stay, and so do those of the client that makes this step.
fn expire() -> [Document; 3] {
    let over =
        doc! { "$or": [{ "$lte": ["$$h.v.u", "$$NOW"] }, { "$lte": ["$$h.v.t", "$_upto"] }] };
    let unclaimed = doc! { "$filter": { "input": "$_over", "as": "h", "cond": { "$and": [
        { "$eq": ["$$h.v.k", "hand"] },
        { "$ne": ["$$h.v.c", "$_client"] },
    ] } } };
    let died = doc! { "$map": { "input": "$$unclaimed", "as": "h", "in": { "$and": [
        { "$eq": ["$$e.v.c", "$$h.v.c"] },
        { "$lt": ["$$e.v.s", "$$h.v.a"] },
    ] } } };
    // The key of a lease that was released and rests begins with another letter.
    let lost = doc! { "$filter": { "input": "$_over", "as": "h", "cond": {
        "$eq": [{ "$substrBytes": ["$$h.k", 0, 1] }, "o"],
    } } };
    let if_over = |then: Document, otherwise: &str| {
        doc! { "$cond": [{ "$eq": ["$_over", []] }, otherwise, then] }
    };
    [
        doc! { "$set": {
            "_holders": { "$objectToArray": "$h" },
            "_queue": { "$objectToArray": "$q" },
        } },
        doc! { "$set": { "_over": {
            "$filter": { "input": "$_holders", "as": "h", "cond": over },
        } } },
        doc! { "$set": {
            "_holders": if_over(doc! { "$filter": {
                "input": "$_holders", "as": "h", "cond": { "$not": { "$in": ["$$h.k", "$_over.k"] } },
            } }, "$_holders"),
            "_queue": if_over(doc! { "$let": { "vars": { "unclaimed": unclaimed }, "in": {
                "$filter": { "input": "$_queue", "as": "e", "cond": {
                    "$not": { "$anyElementTrue": died },
                } },
            } } }, "$_queue"),
            "l": if_over(doc! { "$let": { "vars": { "lost": lost }, "in": {
                "$max": ["$l", { "$max": "$$lost.v.t" }],
            } } }, "$l"),
        } },
    ]
}

/// Notes a sign of life, and puts a newcomer at the end of the queue. Later stages let the newcomer
/// in, keep it waiting, or remove it.
fn enter() -> [Document; 3] {
    let newcomer = doc! { "k": "$_key", "v": {
        "c": "$_client", "ttl": "$_ttl", "s": "$$NOW", "e": "$$NOW", "m": "$_meta", "n": "$_limit",
    } };
    [
        doc! { "$set": {
            "_mine": { "$in": ["$_key", "$_holders.k"] },
            "_queued": { "$in": ["$_key", "$_queue.k"] },
        } },
        // Only a first request may join the queue, and only if its owner id has no tombstone.
        doc! { "$set": { "_gone": { "$and": [
            { "$not": "$_mine" },
            { "$cond": ["$_again", { "$not": "$_queued" }, { "$in": ["$_me", "$x.o"] }] },
        ] } } },
        doc! { "$set": {
            // The sign of life comes first, so a waiter that is late keeps its place.
            "_queue": choose([
                ("$_queued", change_mine("$_queue", doc! {
                    "s": { "$max": ["$$e.v.s", "$$NOW"] },
                })),
                ("$_mine", "$_queue".into()),
                ("$_gone", "$_queue".into()),
            ], bson!({ "$concatArrays": ["$_queue", [newcomer]] })),
            "_holders": { "$cond": ["$_mine", change_mine("$_holders", doc! {
                "k": "own",
                // An old look that arrives late must not shorten the lease.
                "u": { "$max": ["$$e.v.u", { "$add": ["$$NOW", "$_ttl"] }] },
            }), "$_holders"] },
        } },
    ]
}

/// Lets in the first live waiters, as far as there is room, and drops the dead ones before them.
/// A waiter comes in only if the number of leases stays within its own limit and those of all
/// holders.
fn admit() -> [Document; 4] {
    let alive = doc! { "$gt": [life_end("$$e.v"), "$$NOW"] };
    let next = doc! { "$let": { "vars": { "least": { "$min": ["$$value.least", "$$this"] } }, "in": {
        "$cond": [
            { "$and": ["$$value.more", { "$lt": ["$$value.count", "$$least"] }] },
            { "count": { "$add": ["$$value.count", 1] }, "least": "$$least", "more": true },
            { "count": "$$value.count", "least": 0, "more": false },
        ],
    } } };
    let count = doc! { "$reduce": {
        "input": "$_live.v.n",
        "initialValue": { "count": "$_count", "least": "$_least", "more": true },
        "in": next,
    } };
    let is_me = doc! { "$eq": ["$$e.k", "$_key"] };
    let granted = doc! { "k": "$$e.k", "v": {
        "c": "$$e.v.c",
        "ttl": "$$e.v.ttl",
        "a": "$$NOW",
        "k": { "$cond": [is_me.clone(), "own", "hand"] },
        "m": "$$e.v.m",
        "n": "$$e.v.n",
        "t": { "$add": ["$_token", { "$toLong": "$$i" }] },
        // After a handover, the claim window starts now, or at the waiter's last sign of life if
        // that is later. The waiter may have looked after the `$$NOW` of this step.
        "u": { "$cond": [
            is_me,
            { "$add": ["$$NOW", "$$e.v.ttl"] },
            { "$add": [
                { "$max": ["$$NOW", "$$e.v.s"] },
                { "$min": ["$$e.v.ttl", CLAIM_WINDOW_MS] },
            ] },
        ] },
    } };
    let last = doc! { "$arrayElemAt": ["$_live", { "$subtract": ["$_enter", 1] }] };
    let behind = doc! { "$let": { "vars": { "last": last }, "in": { "$slice": [
        "$_queue",
        { "$add": [{ "$indexOfArray": ["$_queue.k", "$$last.k"] }, 1] },
        { "$max": [1, { "$size": "$_queue" }] },
    ] } } };
    let if_any = |then: Document, otherwise: &str| {
        doc! { "$cond": [{ "$eq": ["$_enter", 0] }, otherwise, then] }
    };
    [
        doc! { "$set": {
            "_live": { "$filter": { "input": "$_queue", "as": "e", "cond": alive } },
            "_count": { "$size": "$_holders" },
            "_least": least_limit(),
            "_token": next_token(),
        } },
        doc! { "$set": { "_enter": { "$cond": [
            { "$or": [{ "$eq": ["$_live", []] }, { "$gte": ["$_count", "$_least"] }] },
            0,
            { "$let": { "vars": { "end": count }, "in": {
                "$subtract": ["$$end.count", "$_count"],
            } } },
        ] } } },
        doc! { "$set": {
            "_new": { "$map": { "input": { "$range": [0, "$_enter"] }, "as": "i", "in": { "$let": {
                "vars": { "e": { "$arrayElemAt": ["$_live", "$$i"] } }, "in": granted,
            } } } },
            "_queue": if_any(behind, "$_queue"),
            // The document knows nothing about tokens from before it was created.
            "l": if_any(doc! { "$cond": [
                { "$eq": ["$t", 0_i64] }, { "$subtract": ["$_token", 1_i64] }, "$l",
            ] }, "$l"),
            "t": if_any(doc! { "$add": ["$_token", { "$toLong": "$_enter" }, -1_i64] }, "$t"),
        } },
        doc! { "$set": {
            "_holders": { "$concatArrays": ["$_holders", "$_new"] },
            "w": handed_words(),
        } },
    ]
}

/// Returns the new value of `w`, which names the waiters that were handed the lock. Each word
/// ends in the token, so every handover changes the field.
fn handed_words() -> Document {
    let word = doc! { "$concat": [
        "$$value", " ", "$$this.v.c", ":", owner_of("$$this.k"), ":", { "$toString": "$$this.v.t" },
    ] };
    let handed = doc! { "$filter": {
        "input": "$_new", "as": "h", "cond": { "$eq": ["$$h.v.k", "hand"] },
    } };
    let words = doc! { "$reduce": { "input": handed, "initialValue": "", "in": word } };
    doc! { "$let": { "vars": { "words": words }, "in": {
        "$cond": [{ "$eq": ["$$words", ""] }, "$w", "$$words"],
    } } }
}

/// Removes a newcomer from the queue if it may not wait.
fn settle_queue() -> Document {
    doc! { "$set": {
        "_queue": { "$cond": [
            { "$and": [{ "$not": "$_queued" }, { "$or": [
                "$_try", { "$gt": [{ "$size": "$_queue" }, LONGEST_QUEUE] },
            ] }] },
            without_me("$_queue"),
            "$_queue",
        ] },
        "_changed": { "$or": [
            "$_mine",
            { "$ne": ["$_over", []] },
            { "$gt": ["$_enter", 0] },
            { "$and": [{ "$not": "$_gone" }, { "$not": "$_try" }] },
        ] },
    } }
}

/// Ends the owner's lease, or lets it rest, and removes the owner from the queue.
fn leave() -> [Document; 2] {
    // A resting lease gets another key, so its owner's requests no longer find it. It just runs
    // out.
    let resting = doc! { "$map": { "input": "$_holders", "as": "e", "in": { "$cond": [
        { "$eq": ["$$e.k", "$_key"] },
        { "k": { "$concat": ["r", "$_me"] }, "v": { "$mergeObjects": [
            "$$e.v", { "k": "own", "u": { "$add": ["$$NOW", "$_rest"] } },
        ] } },
        "$$e",
    ] } } };
    [
        doc! { "$set": {
            "_mine": { "$in": ["$_key", "$_holders.k"] },
            "_queued": { "$in": ["$_key", "$_queue.k"] },
            "_queue": without_me("$_queue"),
            "_receipt": { "$max": { "$map": { "input": "$_holders", "as": "e", "in": { "$cond": [
                { "$and": [{ "$eq": ["$$e.k", "$_key"] }, { "$lt": ["$$e.v.t", "$l"] }] },
                "$$e.v.t",
                null,
            ] } } } },
        } },
        doc! { "$set": { "_holders": choose([
            ("$_rest", resting.into()),
            ("$_mine", without_me("$_holders").into()),
        ], "$_holders".into()) } },
    ]
}

/// Remembers an owner id that has ended, if the release asks for it or needs a receipt.
///
/// `l` says nothing about leases older than a lost one. So the release of such a lease leaves its
/// token in the tombstone.
fn entomb() -> Document {
    doc! { "$set": {
        "x": { "$cond": [
            { "$or": ["$_mark", "$_receipt"] },
            { "$slice": [
                { "$concatArrays": [
                    "$x",
                    [{ "o": "$_me", "t": "$_receipt", "e": { "$add": ["$$NOW", TOMBSTONE_MS] } }],
                ] },
                -MOST_TOMBSTONES,
            ] },
            "$x",
        ] },
        "_changed": { "$or": [
            "$_mine",
            "$_queued",
            "$_mark",
            { "$ne": ["$_over", []] },
            { "$gt": ["$_enter", 0] },
        ] },
    } }
}

/// Writes holders and queue back and removes the temporary fields. If the step changed nothing, the
/// document stays the same, and the server writes nothing.
fn close() -> [Document; 3] {
    const TEMPORARY: [&str; 25] = [
        "_me", "_key", "_client", "_ttl", "_limit", "_meta", "_again", "_try", "_mark", "_rest",
        "_upto", "_holders", "_queue", "_over", "_mine", "_queued", "_gone", "_live", "_count",
        "_least", "_token", "_enter", "_new", "_changed", "_receipt",
    ];
    let changed = |value: Bson, field: &str| doc! { "$cond": ["$_changed", value, field] };
    let first = |then: Document| {
        let first = doc! { "$arrayElemAt": ["$_queue", 0] };
        doc! { "$let": { "vars": { "first": first }, "in": then } }
    };
    let name = doc! { "$concat": ["$$first.v.c", ":", owner_of("$$first.k")] };
    let none_waits = doc! { "$eq": ["$_queue", []] };
    let has_no_room = doc! { "$gte": [{ "$size": "$_holders" }, least_limit()] };
    // The short form skips documents with tombstones, so this removes the expired ones.
    let tombstones = doc! { "$filter": {
        "input": "$x", "as": "ended", "cond": { "$gt": ["$$ended.e", "$$NOW"] },
    } };
    let last_end = doc! { "$ifNull": [{ "$max": "$_holders.v.u" }, "$$NOW"] };
    [
        doc! { "$set": {
            "h": changed(bson!({ "$arrayToObject": "$_holders" }), "$h"),
            "u": changed(bson!({ "$ifNull": [{ "$min": "$_holders.v.u" }, epoch()] }), "$u"),
            "q": changed(bson!({ "$arrayToObject": "$_queue" }), "$q"),
            "d": changed(bson!({ "$cond": [
                { "$or": [none_waits.clone(), has_no_room] }, never(), first(life_end("$$first.v")),
            ] }), "$d"),
            "n": changed(bson!({ "$cond": [none_waits, "", first(name)] }), "$n"),
            "x": changed(tombstones.into(), "$x"),
            "z": changed("$$NOW".into(), "$z"),
            "purge": changed(bson!({ "$let": {
                "vars": { "until": last_end }, "in": purge("$$until".into()),
            } }), "$purge"),
        } },
        doc! { "$unset": TEMPORARY.map(Bson::from).to_vec() },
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
fn least_limit() -> Document {
    doc! { "$min": [MOST_LEASES, { "$min": "$_holders.v.n" }] }
}

/// Returns when the last sign of life of a waiter stops counting.
fn life_end(waiter: &str) -> Document {
    doc! { "$add": [
        format!("{waiter}.s"),
        { "$min": [format!("{waiter}.ttl"), SIGN_OF_LIFE_MS] },
    ] }
}

fn owner_of(key: &str) -> Document {
    doc! { "$substrBytes": [key, 1, 32] }
}

/// Changes fields of the entry `$$e` that belongs to the owner of this step.
fn change_mine(entries: &str, fields: Document) -> Bson {
    bson!({ "$map": { "input": entries, "as": "e", "in": { "$cond": [
        { "$eq": ["$$e.k", "$_key"] },
        { "k": "$$e.k", "v": { "$mergeObjects": ["$$e.v", fields] } },
        "$$e",
    ] } } })
}

fn without_me(entries: &str) -> Document {
    doc! { "$filter": { "input": entries, "as": "e", "cond": { "$ne": ["$$e.k", "$_key"] } } }
}

/// Returns when the server may delete the document of a lease that ends at `until`.
fn purge(until: Bson) -> Document {
    let in_use = doc! { "$max": [until, "$$NOW"] };
    doc! { "$cond": [
        { "$lt": ["$purge", { "$add": [in_use.clone(), PURGE_MS - PURGE_SLACK_MS] }] },
        { "$add": [in_use, PURGE_MS] },
        "$purge",
    ] }
}

fn choose<const N: usize>(branches: [(&str, Bson); N], otherwise: Bson) -> Document {
    let branches = branches.map(|(case, then)| bson!({ "case": case, "then": then }));
    doc! { "$switch": { "branches": branches.to_vec(), "default": otherwise } }
}

fn one_stage(set: Document) -> RawArrayBuf {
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

/// The end date of a lock without leases.
fn epoch() -> Bson {
    DateTime::from_millis(0).into()
}

/// The last date that every driver can show.
fn never() -> Bson {
    DateTime::from_millis(253_402_300_799_000).into()
}

pub(super) fn millis(span: Duration) -> i64 {
    // Checked options are whole milliseconds, and at most 24 h.
    span.as_millis() as i64
}
