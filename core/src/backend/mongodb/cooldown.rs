//! Announces a cooldown to the first waiter, if it belongs to the releasing client or an earlier build.

use mongodb::bson::{Document, doc};

use super::pipeline::waiter_references;

/// Returns the last stage of a release. During a cooldown, it adds the first waiter to `w`.
///
/// The caller's owner id comes last. It makes each value differ from the previous one, because the
/// waiters of earlier builds read `w` from a change stream, which only shows changed fields.
pub(super) fn wake_stage() -> Document {
    let is_cooldown = doc! { "$eq": [{ "$substrBytes": ["$$this.k", 0, 1] }, "r"] };
    // `_live` has the waiters that haven't expired, including those that this update has admitted.
    let first = waiter_references(doc! { "$slice": ["$_live", "$_admitted", 1] });
    doc! { "$set": { "w": { "$cond": [
        { "$and": [
            { "$or": ["$_holds", "$_queued"] },
            { "$ne": ["$_queue", []] },
            { "$anyElementTrue": { "$map": { "input": "$_holders", "in": is_cooldown } } },
        ] },
        { "$concat": ["$w", first, " ", "$_owner"] },
        "$w",
    ] } } }
}
