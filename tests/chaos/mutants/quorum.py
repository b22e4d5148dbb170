"""Mutants of the Redis quorum. Each has a name, then triples of file, old text and new text."""

LUA = "core/src/backend/redis/lua/"
ACQUIRE, QUEUE = LUA + "quorum_acquire.lua", LUA + "quorum_queue.lua"
RELEASE, STATUS = LUA + "quorum_release.lua", LUA + "quorum_status.lua"
QUORUM = "core/src/backend/redis/quorum/"
BALLOT, NODE = QUORUM + "ballot/mod.rs", QUORUM + "ballot/node_state.rs"

MUTANTS = [
    # Votes
    ("quorum: a vote still counts after a request that may give it away", BALLOT,
     "node.give_up_vote();\n                    // The reply", "// The reply"),
    ("quorum: gives back a vote that counts", ACQUIRE,
     "if token and token >= min_token then", "if token and token >= min_token and redis.call('EXISTS', QUEUE) == 0 then"),
    ("quorum: a vote that was given back keeps its token", ACQUIRE,
     "if token and token >= min_token then", "if token and (token >= min_token or not first_waiter()) then"),
    ("quorum: a request without min_token", BALLOT, "let min_token = node.min_token;", "let min_token = 0;"),
    ("quorum: a push without min_token", NODE, "(self.pushed_token >= min_token)", "(self.pushed_token >= min_token.min(1))"),
    ("quorum: a holder puts its vote at risk when it is told to poll", BALLOT,
     "None if stage == Stage::Waiting => due,", "None if stage != Stage::Trying => due,"),
    ("quorum: one vote short of a majority is enough", BALLOT, "self.nodes.len() / 2 + 1", "self.nodes.len() / 2"),
    ("quorum: one server has two votes", QUORUM + "mod.rs", "run_ids[index] = Some(run_id.to_vec());", ""),
    ("quorum: no vote goes to an earlier waiter", ACQUIRE,
     "  redis.call('DEL', LOCK)\n  holder = nil\n", "  grant(caller, vote_ttl, min_token)\n  return reply('granted', token)\n"),
    ("quorum: a later waiter is not notified", ACQUIRE, " or mode == 'enqueue' and is_holder_later then", " then"),
    ("quorum: a request to poll is lost behind a request in flight", NODE, "*is_outdated = true", "*is_outdated = false"),
    ("quorum: each server has an order of its own", ACQUIRE, "or parse_ticket(caller)", "or now()"),
    ("quorum: a waiter without a majority keeps its votes", BALLOT, "=> Rank::Last,", "=> Rank::Ticket,"),
    # Leases
    ("quorum: a lease lasts as long as its last vote", BALLOT,
     "expiries.get(self.majority() - 1).copied()", "expiries.first().copied()"),
    ("quorum: the loser of a race keeps its vote", BALLOT, "=> Rank::First,", "=> Rank::Ticket,"),
    ("quorum: a lease counts a vote for a claim window", BALLOT, "if self.stage == Stage::Waiting {", "if true {"),
    ("quorum: a lease asks for a revoked vote", BALLOT, "(_, Standing::Revoked) => Instant::NEVER,", ""),
    ("quorum: a renewal adds a vote", BALLOT, "(may_be_old || node.vote().is_none())", "may_be_old"),
    ("quorum: the renewal of an old vote counts for the next", BALLOT,
     "(may_be_old || node.vote().is_none())", "node.vote().is_none()"),
    ("quorum: a lease gives up a vote whose raise got no reply", BALLOT, "is_raise && !is_lease", "is_raise"),
    ("quorum: a lease gives a vote back", BALLOT,
     "node.take_vote();\n                        node.min_token", "node.min_token"),
    ("quorum: a renewal shortens a vote", LUA + "quorum_renew.lua", "redis.call('PTTL', LOCK)", "0"),
    ("quorum: a late request shortens a vote", ACQUIRE, "math.max(ttl, redis.call('PTTL', LOCK))", "ttl"),
    ("quorum: a late reply shortens a vote", NODE, "old.until.max(until)", "until"),
    # Tries
    ("quorum: the earliest try doesn't ask again", QUORUM + "ballot/node_state.rs",
     "{ TRY_POLL_INTERVAL }", "{ timing.ttl }"),
    ("quorum: a try yields to later tries", ACQUIRE, "is_holder_later and flag == 'T'", "false"),
    ("quorum: a try queues", ACQUIRE, "if mode ~= 'try' and (", "if ("),
    ("quorum: one broken connection fails a try", NODE, "self.failures >= 2", "self.failures >= 1"),
    # Tokens and tickets
    ("quorum: the highest token is taken without a second round", BALLOT,
     "if above_all == tokens[majority - 1] {\n                self.stage = Stage::Holding(above_all);",
     "if above_all > 0 {\n                self.stage = Stage::Holding(tokens[0]);"),
    ("quorum: a vote counts while it is being raised", BALLOT, ".filter(|node| !is_raised(node))", ""),
    ("quorum: an old record gives the token", QUEUE, " since - SECOND,", ""),
    ("quorum: without a record the ticket alone is the token", QUEUE, "token + 1 or now() - SECOND", "token + 1 or 0"),
    ("quorum: a ticket from the future gives the token", QUEUE,
     "math.min(parse_ticket(owner), now() + SECOND)", "parse_ticket(owner)"),
    ("quorum: a renewal shortens a record that is ahead of the clock", LUA + "quorum_renew.lua",
     "write_record(left)", "write_record(left)\nredis.call('PEXPIRE', RECORD, RECORD_TTL + left)"),
    ("quorum: the estimate of the clock doesn't age", QUORUM + "clock.rs", "self.received.until(now) / 100", "self.received.until(now) * 0"),
    ("quorum: a waiter keeps a stale ticket", QUORUM + "mod.rs", "reply = Ok(AcquireReply::Gone);", ""),
    # Restarts
    ("quorum: a server that forgot gives votes", ACQUIRE, "update_status(ARGV[7],", "update_status(0,"),
    ("quorum: the status of another run counts", QUEUE, "if run_id and stored_run == run_id then", "if run_id then"),
    ("quorum: a promotion starts no run", QUEUE, "process_id .. (promotion_id or '')", "process_id"),
    ("quorum: a restarted server hands over", QUEUE, " or not is_in_service() then", " then", QUEUE, "since - SECOND,", "(since or 0) - SECOND,"),
    ("quorum: a restarted server counts as new", STATUS, "elseif has_status or ", "elseif state or "),
    ("quorum: a late initialization counts for another run", STATUS, " and ARGV[3] == epoch", ""),
    ("quorum: a late initialization ends the wait after a flush", STATUS, " .. data_losses()", ""),
    ("quorum: the status expires", QUEUE, "new_state, time, run_id))", "new_state, time, run_id), 'PX', 2592000000)"),
    ("quorum: the wait never counts from the restart", ACQUIRE, "ARGV[8] == '1'", "false"),
    ("quorum: uptime counts after a flush", QUEUE, "if use_uptime and data_losses() == '' then", "if use_uptime then"),
    ("quorum: uptime counts although a server is silent", BALLOT,
     "self.nodes.iter().all(NodeState::has_replied)", "self.nodes.iter().any(NodeState::has_replied)"),
    ("quorum: connect waits for a silent server", QUORUM + "status.rs", "if is_initialized && replies", "if is_initialized && false && replies"),
    # Releases
    ("quorum: no tombstone", RELEASE, "if ARGV[4] == '1' then", "if ARGV[4] == '2' then"),
    ("quorum: only servers that replied get the release", BALLOT,
     ".map(NodeState::leftover_if_unanswered)", ".map(|node| node.leftover)"),
    ("quorum: a failed acquire lives on", QUORUM + "mod.rs", "Err(error) => !error.is_transient(),", "Err(_) => false,"),
    ("quorum: a vote has no cooldown", RELEASE, "if is_holder and cooldown > 0 then", "if false then"),
    ("quorum: a cooldown wakes no waiter", RELEASE, "when to poll.\n  wake(first_live_waiter())", "when to poll."),
]
