"""Faults that fencelock once had, and that the simulator must find by itself.

Each has a name, then triples of file, old text and new text.
"""

LUA = "core/src/backend/redis/lua/"
QUORUM = "core/src/backend/redis/quorum/"

MUTANTS = [
    ("simulated: a late renewal shortens a lease", LUA + "renew.lua",
           "  left = math.max(left, redis.call('PTTL', KEYS[1]))\n", ""),
    ("simulated: a server votes after a restart from a snapshot", LUA + "quorum_queue.lua",
           "if run_id and stored_run == run_id then", "if run_id then"),
    ("simulated: a client with a stale clock takes servers out", QUORUM + "mod.rs",
           "                    let clock = Sample::new(vote.time, sent, Instant::now());\n",
           """                    if self.clock.time_at(Instant::now()).is_some_and(|time| vote.time > time + 1_000_000) {
                        self.run_status_script(index, &["out"]).await?;
                        return Ok(NodeReply::OutOfService);
                    }
                    let clock = Sample::new(vote.time, sent, Instant::now());\n""",
           QUORUM + "status.rs", "    async fn run_status_script(", "    pub(super) async fn run_status_script(",
           QUORUM + "status.rs", "\nstruct Status {", "\npub(super) struct Status {",
           LUA + "quorum_status.lua", "elseif has_status or", "elseif action == 'out' then\n  write_status('out', now() + ARGV[1] * 1000)\nelseif has_status or"),
    ("simulated: a try gives up after 50 ms of a split vote", QUORUM + "ballot/mod.rs",
           "if self.has_try_lost(now) {", "if self.has_try_lost(now) || self.started_at.until(now).as_millis() >= 50 {"),
    ("simulated: a ballot lives on after its acquire has failed", QUORUM + "mod.rs",
           "Err(error) => !error.is_transient(),", "Err(_) => false,"),
    ("simulated: a cooldown wakes no waiter", LUA + "release.lua",
           "  hand_over(nil, nil, true)\n", ""),
    ("simulated: a quorum's cooldown wakes no waiter", LUA + "quorum_release.lua",
           "when to poll.\n  wake(first_live_waiter())\n", "when to poll.\n"),
    ("simulated: a server's status expires after 30 days", LUA + "quorum_queue.lua",
           "new_state, time, run_id))", "new_state, time, run_id), 'PX', 2592000000)",
           QUORUM + "ballot/mod.rs", "self.nodes.iter().all(NodeState::has_replied)", "false"),
    ("simulated: the wait after a restart counts from the first acquire", LUA + "quorum_queue.lua",
           "if use_uptime and data_losses() == '' then", "if false then"),
    ("simulated: a silent server delays a connect", QUORUM + "status.rs",
           "if is_initialized && replies.len() >= self.majority() {", "if false && is_initialized {"),
    ("simulated: the loser of a close race keeps its vote", QUORUM + "ballot/mod.rs",
           "Stage::Holding(_) => Rank::First,", "Stage::Holding(_) => Rank::Ticket,"),
    ("simulated: a short grant counts as a full ttl", "core/src/protocol/waiter.rs",
           "deadline < Validity::FullTtl.deadline(sent, self.config.ttl)", "now.until(deadline) < self.config.ttl / 2"),
]
