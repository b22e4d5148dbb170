//! Wakes waiters during a cooldown. No update runs when a cooldown ends, so a waiter has to poll
//! once to find out when that is.

use mongodb::bson::{Document, doc};

use super::pipeline::{MAX_WAITERS, owner_id_from_key};

/// Returns the last stage of a release. During a cooldown, it names two waiters in `w`: the first
/// one, and the first one of another client, which takes over if the first client is dead.
///
/// The caller's owner id comes last. It makes each value differ from the previous one, because the
/// change stream only shows fields that have changed.
pub(super) fn wake_stage() -> Document {
    let is_cooldown = doc! { "$eq": [{ "$substrBytes": ["$$this.k", 0, 1] }, "r"] };
    let of_other_clients = doc! { "$filter": { "input": "$$queue", "cond": {
        "$ne": ["$$this.v.c", { "$arrayElemAt": ["$$queue.v.c", 0] }],
    } } };
    // `_live` has the waiters that haven't expired, including those that this update has admitted.
    let still_queued = doc! { "$slice": ["$_live", "$_admitted", MAX_WAITERS] };
    let to_wake = doc! { "$let": { "vars": { "queue": still_queued }, "in": {
        "$concatArrays": [{ "$slice": ["$$queue", 1] }, { "$slice": [of_other_clients, 1] }],
    } } };
    let references = doc! { "$reduce": {
        "input": to_wake,
        // Keep the handovers of this update.
        "initialValue": { "$cond": ["$_admitted", "$w", ""] },
        "in": { "$concat": ["$$value", " ", "$$this.v.c", ":", owner_id_from_key("$$this.k")] },
    } };
    doc! { "$set": { "w": { "$cond": [
        { "$and": [
            { "$or": ["$_holds", "$_queued"] },
            { "$ne": ["$_queue", []] },
            { "$anyElementTrue": { "$map": { "input": "$_holders", "in": is_cooldown } } },
        ] },
        { "$concat": [references, " ", "$_owner"] },
        "$w",
    ] } } }
}
