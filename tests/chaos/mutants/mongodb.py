"""Of the steps of MongoDB. Each is a name, then file, old text, new text, and so on."""

MONGODB = "core/src/backend/mongodb/"

MUTANTS = [
    # MongoDB: who may hold the lock.
    ("mongodb: w = 1", MONGODB + "store.rs", '"w": "majority"', '"w": 1'),
    (
        "mongodb: a reply without a majority counts",
        MONGODB + "store.rs",
        "Ok(error) => Err(RequestError::NoMajority(text(error))),",
        "Ok(error) if text(error).is_empty() => Err(RequestError::NoMajority(text(error))),\n        Ok(_) => Ok(reply),",
    ),
    (
        "mongodb: a poll is only a read",
        MONGODB + "mod.rs",
        "        self.run_pipeline(waiter, pipeline, mode != AcquireMode::Poll, fields).await\n",
        "        if mode == AcquireMode::Poll {\n"
        '            let find = rawdoc! { "find": self.store.collection.as_str(), "filter": { "_id": waiter.name.as_str() }, "projection": fields };\n'
        "            let reply = self.store.run_command(find).await?;\n"
        '            let row = reply.get_document("cursor").and_then(|c| c.get_array("firstBatch")).ok();\n'
        "            return Ok(row.and_then(|r| r.first()).and_then(|r| r.as_document()).cloned());\n"
        "        }\n"
        "        self.run_pipeline(waiter, pipeline, mode != AcquireMode::Poll, fields).await\n",
    ),
    (
        "mongodb: the min_token is the last token",
        MONGODB + "document.rs",
        "min_token: token + 1,",
        "min_token: token,",
    ),
    # What a late or lost request leaves behind.
    (
        "mongodb: no tombstone",
        MONGODB + "pipeline.rs",
        '["$_tombstone", "$_receipt"]',
        '[false, "$_receipt"]',
    ),
    (
        "mongodb: always a tombstone",
        MONGODB + "pipeline.rs",
        '["$_tombstone", "$_receipt"]',
        '[true, "$_receipt"]',
    ),
    (
        "mongodb: the tombstone is ignored",
        MONGODB + "pipeline.rs",
        '{ "$in": ["$_owner", "$x.o"] }] },',
        "false] },",
    ),
    (
        "mongodb: tombstones never expire",
        MONGODB + "pipeline.rs",
        '{ "$gt": ["$$ended.e", "$$NOW"] }',
        '{ "$ne": ["$$ended.e", "$$NOW"] }',
    ),
    (
        "mongodb: tombstones without bound",
        MONGODB + "pipeline.rs",
        "-MAX_TOMBSTONES,",
        "-9 * MAX_TOMBSTONES,",
    ),
    (
        "mongodb: a poll enqueues",
        MONGODB + "pipeline.rs",
        '["$_poll", { "$not": "$_queued" }, {',
        '["$_poll", false, {',
    ),
    (
        "mongodb: a poll creates the document",
        MONGODB + "mod.rs",
        "pipeline, mode != AcquireMode::Poll, fields",
        "pipeline, true, fields",
    ),
    (
        "mongodb: an incomplete batch counts as renewed",
        MONGODB + "renew.rs",
        "Ok(found) if found >= leases.len() =>",
        "Ok(found) if found > 0 =>",
    ),
    (
        "mongodb: an incomplete batch is lost as a whole",
        MONGODB + "renew.rs",
        "Ok(_) if leases.len() == 1 => vec![Ok(RenewReply::Lost)],",
        "Ok(_) if !leases.is_empty() => leases.iter().map(|_| Ok(RenewReply::Lost)).collect(),",
    ),
    # Release replies.
    (
        "mongodb: release: always released",
        MONGODB + "document.rs",
        "    Some(ReleaseOutcome { reply, uncontended })",
        "    let reply = if reply == ReleaseReply::Lost { ReleaseReply::Released } else { reply };\n"
        "    Some(ReleaseOutcome { reply, uncontended })",
    ),
    # Tokens.
    (
        "mongodb: tokens by count only",
        MONGODB + "pipeline.rs",
        '        { "$multiply": [{ "$toLong": "$$NOW" }, 1_000_i64] },\n',
        "",
    ),
    (
        "mongodb: tokens by the clock only",
        MONGODB + "pipeline.rs",
        '        { "$add": ["$t", 1_i64] },\n',
        "",
    ),
    # The queue.
    (
        "mongodb: purge may come near a lease",
        MONGODB + "pipeline.rs",
        '{ "$lt": ["$purge", { "$add": [in_use.clone(), PURGE_DELAY_MS - PURGE_UPDATE_INTERVAL_MS] }] },',
        '{ "$lt": ["$purge", { "$add": ["$$NOW", PURGE_DELAY_MS - 9 * PURGE_UPDATE_INTERVAL_MS] }] },',
    ),
    (
        "mongodb: purge is written by each update",
        MONGODB + "pipeline.rs",
        "PURGE_DELAY_MS - PURGE_UPDATE_INTERVAL_MS] }] },",
        "PURGE_DELAY_MS] }] },",
    ),
    # Foreign documents.
    (
        "mongodb: a foreign document is taken over",
        MONGODB + "pipeline.rs",
        '{ "$or": [new, is_lock] },',
        '{ "$or": [new, is_lock, true] },',
    ),
    (
        "mongodb: a foreign document is no conflict",
        MONGODB + "document.rs",
        "        _ => return Err(foreign_document_error()),",
        "        _ => {}",
    ),
    (
        "mongodb: another name by collation is no conflict",
        MONGODB + "document.rs",
        'if document.get_str("_id").is_ok_and(|id| id == name) {',
        "if !name.is_empty() {",
    ),
    (
        "mongodb: metadata may be an operator",
        MONGODB + "pipeline.rs",
        '"_meta": { "$literal": waiter.metadata.to_string() },',
        '"_meta": waiter.metadata.to_string(),',
    ),
    (
        "mongodb: a duplicate key is an error",
        MONGODB + "mod.rs",
        "MAX_UPSERT_RETRIES: u32 = 16",
        "MAX_UPSERT_RETRIES: u32 = 0",
    ),
    # The fast path.
    (
        "mongodb: fast path: the tombstone is ignored",
        MONGODB + "fast_path.rs",
        '            "x": [],\n',
        "",
    ),
    # The change stream and the monitor.
    (
        "mongodb: change stream: nothing is read after it opens",
        MONGODB + "change_stream.rs",
        "self.monitor.request_read_of_all_locks();\n                    if self.read_events(",
        "if self.read_events(",
    ),
    (
        "mongodb: change stream: events of other clients count",
        MONGODB + "document.rs",
        "    if parts.next()? != client.to_string() {\n        return None;\n    }\n",
        "    let _ = (parts.next()?, client);\n",
        MONGODB + "change_stream.rs",
        '"$gte": format!("{client}:"), "$lt": format!("{client};")',
        '"$gte": "", "$ne": client.to_string()',
    ),
    (
        "mongodb: change stream: the new first waiter is not rescheduled",
        MONGODB + "change_stream.rs",
        "            monitor.waiters.mark_first_in_queue(owner, left, Instant::now());\n            monitor.reschedule();\n",
        "            let _ = (owner, left);\n",
    ),
    (
        "mongodb: change stream: handovers are not delivered",
        MONGODB + "change_stream.rs",
        "            monitor.events.on_granted(owner, token);\n",
        "",
    ),
    (
        "mongodb: change stream: a silent stream is kept",
        MONGODB + "change_stream.rs",
        "timeout(MAX_AWAIT_TIME + REPLY_GRACE_PERIOD, request)",
        "timeout(MAX_AWAIT_TIME * 1_000, request)",
    ),
    (
        "mongodb: monitor: a waiter behind a dead one is never woken",
        MONGODB + "waiters.rs",
        "if !at_once && left > -(FIRST_WAITER_GRACE_PERIOD.as_millis() as i64) {",
        "if !at_once {",
    ),
    (
        "mongodb: monitor: a standalone server is not read",
        MONGODB + "change_stream.rs",
        "self.monitor.is_stream_rejected.store(true, Ordering::Release);",
        "self.monitor.is_stream_rejected.store(false, Ordering::Release);",
    ),
    # The pipelines.
    (
        "mongodb: the claim window starts now, not at the heartbeat",
        MONGODB + "pipeline.rs",
        '{ "$max": ["$$NOW", "$$e.v.s"] },',
        '"$$NOW",',
    ),
    (
        "mongodb: a renewal may shorten",
        MONGODB + "pipeline.rs",
        'doc! { "$max": [format!("$h.{key}.u"), { "$add": ["$$NOW", to_millis(ttl)] }] }',
        'doc! { "$add": ["$$NOW", to_millis(ttl)] }',
    ),
    (
        "mongodb: a repeated attempt may shorten",
        MONGODB + "pipeline.rs",
        '"u": { "$max": ["$$e.v.u", { "$add": ["$$NOW", "$_ttl"] }] },',
        '"u": { "$add": ["$$NOW", "$_ttl"] },',
    ),
    (
        "mongodb: the claim window is not applied by the server",
        MONGODB + "pipeline.rs",
        '{ "$min": ["$$e.v.ttl", MAX_CLAIM_WINDOW_MS] },',
        '"$$e.v.ttl",',
    ),
    (
        "mongodb: a held lock is granted",
        MONGODB + "pipeline.rs",
        '"_count": { "$size": "$_holders" },',
        '"_count": 0,',
    ),
    (
        "mongodb: no idempotence",
        MONGODB + "pipeline.rs",
        '"_holds": { "$in": ["$_key", "$_holders.k"] },\n            "_queued": { "$in": ["$_key", "$_queue.k"] },\n        } },',
        '"_holds": { "$literal": false },\n            "_queued": { "$in": ["$_key", "$_queue.k"] },\n        } },',
    ),
    (
        "mongodb: an attempt of a withdrawn waiter does not hand over",
        MONGODB + "pipeline.rs",
        '            { "$gt": ["$_admitted", 0] },\n            { "$and": [{ "$not": "$_gone" }',
        '            { "$and": [{ "$not": "$_gone" }',
    ),
    (
        "mongodb: a release only removes the queue entry",
        MONGODB + "pipeline.rs",
        '("$_holds", without_own_entry("$_holders").into()),',
        '("$_queued", without_own_entry("$_holders").into()),',
    ),
    (
        "mongodb: a withdrawal keeps the queue entry",
        MONGODB + "pipeline.rs",
        '"_queue": without_own_entry("$_queue"),',
        '"_queue": "$_queue",',
    ),
    (
        "mongodb: a try queues",
        MONGODB + "pipeline.rs",
        '"$_try", { "$gt": [{ "$size"',
        '{ "$gt": [{ "$size"',
        MONGODB + "pipeline.rs",
        '{ "$and": [{ "$not": "$_gone" }, { "$not": "$_try" }] },',
        '{ "$not": "$_gone" },',
    ),
    (
        "mongodb: a renewal revives",
        MONGODB + "renew.rs",
        '        "$expr": { "$gt": [format!("${lease}.u"), "$$NOW"] },\n',
        "",
    ),
    (
        "mongodb: a renewal of another lease of the same owner",
        MONGODB + "renew.rs",
        "filter.append(path, token.get() as i64);",
        "let _ = (path, token);",
    ),
    (
        "mongodb: a renewal re-creates",
        MONGODB + "renew.rs",
        'rawdoc! { "q": lease_filter(waiter, *token), "u": pipeline::renew(waiter.owner, *ttl) }',
        '{\n        let _ = token;\n        rawdoc! { "q": { "_id": waiter.name.as_str() }, '
        '"u": pipeline::renew(waiter.owner, *ttl), "upsert": true }\n    }',
    ),
    (
        "mongodb: a renewal does not claim a handover",
        MONGODB + "pipeline.rs",
        '    renewed.insert(format!("h.{key}.k"), "own");\n',
        "",
    ),
    (
        "mongodb: release: always lost",
        MONGODB + "document.rs",
        "std::cmp::Ordering::Greater => ReleaseReply::Released,",
        "std::cmp::Ordering::Greater => ReleaseReply::Lost,",
    ),
    (
        "mongodb: release: no handover",
        MONGODB + "pipeline.rs",
        '{ "$or": [{ "$eq": ["$_live", []] },',
        '{ "$or": [{ "$eq": [{ "$type": "$_cooldown" }, "long"] }, { "$eq": ["$_live", []] },',
    ),
    (
        "mongodb: release: hands over only its own lock",
        MONGODB + "pipeline.rs",
        '{ "$or": [{ "$eq": ["$_live", []] },',
        '{ "$or": [{ "$and": [{ "$eq": [{ "$type": "$_cooldown" }, "long"] }, { "$not": "$_holds" }] }, { "$eq": ["$_live", []] },',
    ),
    (
        "mongodb: release: of all leases",
        MONGODB + "pipeline.rs",
        '("$_holds", without_own_entry("$_holders").into()),',
        '("$_holds", bson!([])),',
    ),
    (
        "mongodb: an expired lease does not count as lost",
        MONGODB + "pipeline.rs",
        '"$max": ["$l", { "$max": "$$lost.v.t" }],',
        '"$max": ["$l", 0_i64],',
    ),
    (
        "mongodb: lost = 0 without a document",
        MONGODB + "pipeline.rs",
        '{ "$subtract": ["$_token", 1_i64] }, "$l",',
        '"$l", "$l",',
    ),
    (
        "mongodb: force_release: of later leases too",
        MONGODB + "inspect.rs",
        "pipeline::force_release(self.client, newest)",
        "pipeline::force_release(self.client, newest + (1 << 40))",
    ),
    (
        "mongodb: a handover ignores the heartbeat",
        MONGODB + "pipeline.rs",
        'let alive = doc! { "$gt": [',
        'let alive = doc! { "$ne": [',
    ),
    (
        "mongodb: a poll is no heartbeat",
        MONGODB + "pipeline.rs",
        '"s": { "$max": ["$$e.v.s", "$$NOW"] },',
        '"s": "$$e.v.s",',
    ),
    (
        "mongodb: a delayed poll moves the heartbeat back",
        MONGODB + "pipeline.rs",
        '"s": { "$max": ["$$e.v.s", "$$NOW"] },',
        '"s": "$$NOW",',
    ),
    (
        "mongodb: an unclaimed handover evicts waiters that polled since",
        MONGODB + "pipeline.rs",
        '        { "$lt": ["$$e.v.s", "$$h.v.a"] },\n',
        "",
    ),
    (
        "mongodb: an unclaimed handover evicts no waiter",
        MONGODB + "pipeline.rs",
        '{ "$eq": ["$$e.v.c", "$$h.v.c"] },',
        '{ "$eq": ["$$e.v.c", ""] },',
    ),
    (
        "mongodb: a claimed lease that expires evicts waiters too",
        MONGODB + "pipeline.rs",
        '        { "$eq": ["$$h.v.k", "hand"] },\n        { "$ne"',
        '        { "$ne"',
    ),
    (
        "mongodb: a client's update evicts its own waiters",
        MONGODB + "pipeline.rs",
        '        { "$ne": ["$$h.v.c", "$_client"] },\n',
        "",
    ),
    (
        "mongodb: the queue without bound",
        MONGODB + "pipeline.rs",
        '"$gt": [{ "$size": "$_queue" }, MAX_WAITERS]',
        '"$gt": [{ "$size": "$_queue" }, 2 * MAX_WAITERS]',
    ),
    (
        "mongodb: new waiters are queued at the head",
        MONGODB + "pipeline.rs",
        '"$concatArrays": ["$_queue", [newcomer]]',
        '"$concatArrays": [[newcomer], "$_queue"]',
    ),
    (
        "mongodb: a handover is not announced",
        MONGODB + "pipeline.rs",
        '"w": handed_over_waiters(),',
        '"w": "$w",',
    ),
    (
        "mongodb: a handover is announced without its token",
        MONGODB + "pipeline.rs",
        '{ "$toString": "$$this.v.t" },',
        '"1",',
    ),
    (
        "mongodb: fast path: takes a held lock",
        MONGODB + "fast_path.rs",
        '            "h": {},\n',
        "",
    ),
    (
        "mongodb: fast path: passes the queue",
        MONGODB + "fast_path.rs",
        '            "q": {},\n',
        "",
    ),
    (
        "mongodb: fast path: release without a handover",
        MONGODB + "fast_path.rs",
        '        filter.append(cstr!("q"), rawdoc! {});\n',
        '        let _ = (cstr!("q"), &mut filter);\n',
    ),
    (
        "mongodb: fast path: the purge date is not raised",
        MONGODB + "pipeline.rs",
        '        "z": "$$NOW",\n        "purge": purge_date(until.into()),\n    })',
        '        "z": "$$NOW",\n    })',
    ),
    (
        "mongodb: monitor: an expired holder is not noticed",
        MONGODB + "waiters.rs",
        "|| (waiter.is_first && snapshot.expires_in_ms <= 0)",
        "",
    ),
    # Leases next to each other.
    (
        "mongodb: limits: the document ends with the last of its leases",
        MONGODB + "pipeline.rs",
        '"$ifNull": [{ "$min": "$_holders.v.u" }, epoch()]',
        '"$ifNull": [{ "$max": "$_holders.v.u" }, epoch()]',
    ),
    (
        "mongodb: limits: one waiter for each update",
        MONGODB + "pipeline.rs",
        '"least": "$$least", "more": true }',
        '"least": "$$least", "more": false }',
    ),
    (
        "mongodb: limits: those of the others are ignored",
        MONGODB + "pipeline.rs",
        '"least": { "$min": ["$$value.least", "$$this"] }',
        '"least": "$$this"',
        MONGODB + "pipeline.rs",
        '{ "$gte": ["$_count", "$_min_limit"] }] },\n            0,',
        "false] },\n            0,",
    ),
    (
        "mongodb: limits: waiters that are admitted together share a token",
        MONGODB + "pipeline.rs",
        '"t": { "$add": ["$_token", { "$toLong": "$$i" }] },',
        '"t": "$_token",',
    ),
    # Cooldowns.
    (
        "mongodb: cooldown: none",
        MONGODB + "pipeline.rs",
        '            ("$_cooldown", cooling_down.into()),\n',
        '            ("$_never", cooling_down.into()),\n',
    ),
    (
        "mongodb: cooldown: counts as lost",
        MONGODB + "pipeline.rs",
        '"$eq": [{ "$substrBytes": ["$$h.k", 0, 1] }, "o"],',
        '"$ne": ["$$h.k", ""],',
    ),
    (
        "mongodb: a release leaves no receipt",
        MONGODB + "pipeline.rs",
        '["$_tombstone", "$_receipt"]',
        '["$_tombstone"]',
    ),
]
