"""Faults that fencelock once had, and that the simulator must find by itself.

Each has a name, then triples of file, old text and new text.
"""

LUA = "core/src/backend/redis/lua/"
QUORUM = "core/src/backend/redis/quorum/"

MUTANTS = [
    ("simulated: a late renewal shortens a lease", LUA + "renew.lua",
           "  left = math.max(left, redis.call('PTTL', KEYS[1]))\n", ""),
    ("simulated: a server votes after a restart from a snapshot", QUORUM + "lua/service.lua",
           "if run_id and stored_run == run_id then", "if run_id then"),
    ("simulated: a try gives up at a split vote", QUORUM + "acquire.rs",
           "self.resolve_split_vote().await;", ""),
    ("simulated: a cooldown wakes no waiter", LUA + "release.lua",
           "  hand_over(nil, nil, true)\n", ""),
    ("simulated: a server's status expires after 30 days", QUORUM + "lua/service.lua",
           "new_state, time, run_id))", "new_state, time, run_id), 'PX', 2592000000)",
           QUORUM + "acquire.rs", "quorum.count_waits_from_restarts().await;", ""),
    ("simulated: the wait after a restart counts from the first acquire", QUORUM + "lua/service.lua",
           "if use_uptime and data_losses() == '' then", "if false then"),
    ("simulated: a silent server delays a connect", QUORUM + "status.rs",
           "any(|status| !status.is_new)", "any(|_| false)"),
    ("simulated: a lease never gains a missing vote", QUORUM + "lease.rs",
           "node.renew(&leases, true)", "node.renew(&leases, false)"),
    ("simulated: a short grant counts as a full ttl", "core/src/protocol/waiter.rs",
           "deadline < Validity::FullTtl.deadline(sent, self.config.ttl)", "now.until(deadline) < self.config.ttl / 2"),
]
