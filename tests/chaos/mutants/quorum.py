"""Mutants of the quorum's scripts. Each has a name, then triples of file, old text and new text."""

LUA = "core/src/backend/redis/script/lua/quorum/"
COMMON, SERVICE, STATUS = LUA + "common.lua", LUA + "service.lua", LUA + "status.lua"
VOTE, RENEW, RELEASE = LUA + "vote.lua", LUA + "renew.lua", LUA + "release.lua"

MUTANTS = [
    # Votes
    ("quorum: a late undo removes a later vote", LUA + "undo.lua", " and round <= tonumber(ARGV[2])", ""),
    ("quorum: a late request lowers the round", VOTE, "math.max(round, new_round)", "new_round"),
    ("quorum: a failed round keeps its votes", LUA + "undo.lua", "redis.call('DEL', LOCK)", ""),
    ("quorum: a busy client never gives way", COMMON, "since + TURN <= now", "false"),
    ("quorum: a client's waiters pass each other", VOTE, " or mode == 'behind'", ""),
    # Leases
    ("quorum: a late undo removes a renewed vote", RENEW, "mode ~= 'store' and LAST_ROUND or round", "round"),
    ("quorum: waiters keep a spare vote from a lease", VOTE, " or has_mark('reserved')", ""),
    ("quorum: a lease gains a revoked vote", COMMON, "has_mark('revoked ' .. id)", "false"),
    ("quorum: a released lease gains a vote", COMMON, "released >= lease_token", "false"),
    ("quorum: a late request shortens a vote", COMMON, "math.max(ttl, redis.call('PTTL', key))", "ttl"),
    # Tokens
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
    ("quorum: uptime counts after a flush", SERVICE, "if use_uptime and data_losses() == '' then", "if use_uptime then"),
    # Releases
    ("quorum: no tombstone", RELEASE, "if ARGV[4] == '1' then", "if ARGV[4] == '2' then"),
    ("quorum: a vote has no cooldown", RELEASE, "if holder == caller and cooldown > 0 then", "if false then"),
]
