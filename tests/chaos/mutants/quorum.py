"""Mutants of the Redis quorum. Each has a name, then triples of file, old text and new text."""

QUORUM = "core/src/backend/redis/quorum/"
ACQUIRE, LEASE, LUA = QUORUM + "acquire.rs", QUORUM + "lease.rs", QUORUM + "lua/"
COMMON, SERVICE, STATUS = LUA + "common.lua", LUA + "service.lua", LUA + "status.lua"
VOTE, RENEW, RELEASE = LUA + "vote.lua", LUA + "renew.lua", LUA + "release.lua"

MUTANTS = [
    # Votes
    ("quorum: one vote short of a majority is enough", QUORUM + "replies.rs", "> self.0.len() / 2", ">= self.0.len() / 2"),
    ("quorum: one server has two votes", QUORUM + "node.rs", "other == run_id", "other.is_empty()"),
    ("quorum: a late undo removes a later vote", LUA + "undo.lua", " and round <= tonumber(ARGV[2])", ""),
    ("quorum: a late request lowers the round", VOTE, "math.max(round, new_round)", "new_round"),
    ("quorum: a failed round keeps its votes", LUA + "undo.lua", "redis.call('DEL', LOCK)", ""),
    ("quorum: a busy client never gives way", COMMON, "since + TURN <= now", "false"),
    ("quorum: a client's waiters pass each other", VOTE, " or mode == 'behind'", ""),
    ("quorum: a try gives up at a split vote", ACQUIRE, "self.resolve_split_vote().await;", ""),
    # Leases
    ("quorum: a lease never gains a missing vote", LEASE, '"gain"', '"keep"'),
    ("quorum: a renewal brings an ended lease back", LEASE, '"keep"', '"gain"'),
    ("quorum: one vote renews a lease", LEASE, "(votes >= self.majority())", "(votes >= 1)"),
    ("quorum: a late undo removes a renewed vote", RENEW, "mode ~= 'store' and LAST_ROUND or round", "round"),
    ("quorum: waiters keep a spare vote from a lease", VOTE, " or has_mark('reserved')", ""),
    ("quorum: a lease gains a revoked vote", COMMON, "has_mark('revoked ' .. id)", "false"),
    ("quorum: a released lease gains a vote", COMMON, "released >= lease_token", "false"),
    ("quorum: a late request shortens a vote", COMMON, "math.max(ttl, redis.call('PTTL', key))", "ttl"),
    # Tokens
    ("quorum: the highest token is taken without a second round", ACQUIRE, "self.store_on_majority(token).await?;", ""),
    ("quorum: the lowest token wins", ACQUIRE, "filter_map(token).max()", "filter_map(token).min()"),
    ("quorum: tokens ignore the clock", VOTE, "now - now % TICK", "0"),
    ("quorum: a record ends before the clock has passed it", COMMON, "math.floor((token - now) / 1000)", "0"),
    # Restarts
    ("quorum: a server that forgot gives votes", VOTE, "update_status(ARGV[3])", "update_status(0)"),
    ("quorum: a server that forgot votes for a lease", COMMON, "state == 'in' and 'missing' or 'out'", "'missing'"),
    ("quorum: the status of another run counts", SERVICE, "if run_id and stored_run == run_id then", "if run_id then"),
    ("quorum: a promotion starts no run", SERVICE, "process_id .. (promotion_id or '')", "process_id"),
    ("quorum: a restarted server counts as new", STATUS, "elseif has_status or ", "elseif state or "),
    ("quorum: a late initialization counts for another run", STATUS, " and ARGV[3] == epoch", ""),
    ("quorum: a late initialization ends the wait after a flush", STATUS, " .. data_losses()", ""),
    ("quorum: the status expires", SERVICE, "new_state, time, run_id))", "new_state, time, run_id), 'PX', 2592000000)"),
    ("quorum: the wait never counts from the restart", ACQUIRE, "quorum.count_waits_from_restarts().await;", ""),
    ("quorum: uptime counts after a flush", SERVICE, "if use_uptime and data_losses() == '' then", "if use_uptime then"),
    ("quorum: uptime counts although a server is silent", ACQUIRE, "reachable() == quorum.nodes.len()", "reachable() > 0"),
    ("quorum: a silent server delays a connect", QUORUM + "status.rs", "any(|status| !status.is_new)", "any(|_| false)"),
    # Releases
    ("quorum: a server that misses a release keeps its vote", QUORUM + "backlog.rs", "MAX_ENTRIES: usize = 256", "MAX_ENTRIES: usize = 0"),
    ("quorum: no tombstone", RELEASE, "if ARGV[4] == '1' then", "if ARGV[4] == '2' then"),
    ("quorum: a vote has no cooldown", RELEASE, "if holder == caller and cooldown > 0 then", "if false then"),
    ("quorum: a release wakes no waiter of its client", LEASE, "if !is_wanted &&", "if false &&"),
]
