"""Planted bugs that the simulator must find by itself.

Each has a name, then triples of file, old text and new text.
"""

CORE = "core/src/"
REDIS = CORE + "backend/redis/"
LUA = REDIS + "lua/"
QUORUM = REDIS + "quorum/"
SERVICE = QUORUM + "lua/service.lua"

MUTANTS = [
    (
        "simulated: the watchdog never retries a renewal",
        CORE + "leases/registry.rs",
        "retry.min(deadline)",
        "{ let _ = retry; deadline }",
        CORE + "leases/registry.rs",
        "retry_time(&held, (ttl / 30).min(MAX_RETRY_DELAY), now)",
        "held.deadline()",
    ),
    (
        "simulated: an acquire gives up after 5 s of an outage",
        CORE + "protocol/timeouts.rs",
        "if self.config.has_connected || is_recovering {",
        "if is_recovering {",
    ),
    (
        "simulated: releases and manual renewals are never retried",
        CORE + "leases/retry.rs",
        "if Instant::now().plus(INITIAL_BACKOFF) >= self.until {",
        "if self.lease.is_some() || Instant::now().plus(INITIAL_BACKOFF) >= self.until {",
    ),
    (
        "simulated: a short timeout doesn't wait for the first reply",
        CORE + "protocol/timeouts.rs",
        "end.max(since.plus(request_timeout));",
        "if timeout == Some(Duration::ZERO) { end.max(since.plus(request_timeout)) } else { end };",
    ),
    (
        "simulated: a deadline has no margin for clock drift",
        CORE + "protocol/timing.rs",
        "period / 100 + Duration::from_millis(2)",
        "Duration::from_millis(2).min(period)",
    ),
    (
        "simulated: a claim doesn't take the full ttl",
        LUA + "acquire.lua",
        "  redis.call('PEXPIRE', LOCK, left)\n",
        "",
    ),
    (
        "simulated: a dead waiter keeps its reservation for 6 s",
        LUA + "queue.lua",
        "has_missed_claim(owner) and MAX_WAITER_TTL or CLAIM_WINDOW",
        "MAX_WAITER_TTL",
    ),
    (
        "simulated: a slow waiter never gets a longer claim window",
        LUA + "queue.lua",
        "has_missed_claim(owner) and MAX_WAITER_TTL or CLAIM_WINDOW",
        "CLAIM_WINDOW",
    ),
    (
        "simulated: a semaphore admits one holder too many",
        LUA + "queue.lua",
        "return count < math.min(min_limit, limit)",
        "return count <= math.min(min_limit, limit)",
    ),
    (
        "simulated: a release within a turn isn't confirmed",
        CORE + "leases/confirmations.rs",
        "_ if Some(caller) <= state.confirmed",
        "_ if Some(caller) <= state.passed",
    ),
    (
        "simulated: a confirmation also counts for later releases",
        CORE + "leases/confirmations.rs",
        "state.confirmed.max(Some(caller))",
        "state.passed.max(Some(caller))",
    ),
    (
        "simulated: the last release of a turn overtakes a confirmation",
        CORE + "leases/release.rs",
        "if confirmations.delegate_release()",
        "if false",
    ),
    (
        "simulated: a grant that a failover has undone counts as released",
        CORE + "leases/release.rs",
        "load(Ordering::Relaxed) > 1",
        "load(Ordering::Relaxed) > 0",
    ),
    (
        "simulated: `replicas=auto` never waits",
        REDIS + "transport/replication.rs",
        "if report.acknowledged == 0 ||",
        "if true ||",
    ),
    (
        "simulated: a grant counts after one `WAIT`, acknowledged or not",
        REDIS + "transport/replication.rs",
        "while report.acknowledged < offset {",
        "while report.acknowledged < offset && waits == 0 {",
    ),
    (
        "simulated: under Sentinel, a grant doesn't wait for a replica by default",
        REDIS + "replica_mode.rs",
        "if has_failovers {",
        "if has_failovers && false {",
    ),
    (
        "simulated: a primary that has just lost a replica isn't in doubt",
        CORE + "protocol/replicas.rs",
        "self.doubt_until = now.plus(DOUBT);",
        "self.doubt_until = now;",
    ),
    (
        "simulated: a release on a primary in doubt isn't repeated",
        REDIS + "lease.rs",
        "spawn(self.clone().release_again(call, slot))",
        "spawn(async {})",
    ),
    (
        "simulated: after a restart, a holder only asks at its next renewal",
        CORE + "leases/registry.rs",
        "self.entries().check_leases(incident, Instant::now());",
        "let _ = incident;",
    ),
    (
        "simulated: a forgotten lease doesn't keep its lock",
        LUA + "restore.lua",
        "if has_ended_here() or",
        "if true or",
    ),
    (
        "simulated: a new run has no grace period",
        CORE + "protocol/runs.rs",
        "now.plus(GRACE_PERIOD)",
        "now",
    ),
    (
        "simulated: a quorum waits a quarter of its time after a restart",
        SERVICE,
        "start + wait_ms * 1000",
        "start + wait_ms * 250",
    ),
    (
        "simulated: a server votes after a restart from a snapshot",
        SERVICE,
        "if run_id and stored_run == run_id then",
        "if run_id then",
    ),
    (
        "simulated: a follower is granted behind a busy name",
        LUA + "follower.lua",
        "5, 36) ~= previous then",
        "5, 36) == nil then",
    ),
    (
        "simulated: followers without a reply aren't withdrawn",
        CORE + "leases/followers.rs",
        "granted.unwrap_or(requests.len())",
        "granted.unwrap_or(0)",
    ),
    (
        "simulated: a late renewal shortens a lease",
        LUA + "renew.lua",
        "  left = math.max(left, redis.call('PTTL', KEYS[1]))\n",
        "",
    ),
    (
        "simulated: a cooldown wakes no waiter",
        LUA + "release.lua",
        "  hand_over(nil, has_cooldown)\n",
        "  if not has_cooldown then\n    hand_over()\n  end\n",
        LUA + "release.lua",
        "    hand_over(nil, IN_COOLDOWN)\n",
        "",
    ),
    (
        "simulated: the wait after a restart counts from the first acquire",
        SERVICE,
        "if use_uptime and data_losses() == '' then",
        "if false then",
    ),
]
