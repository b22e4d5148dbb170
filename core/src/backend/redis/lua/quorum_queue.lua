-- Functions that give a quorum server's vote and choose its token. The quorum scripts include this
-- file after common.lua, in place of queue.lua.
-- KEYS: see common.lua. The last key is the status.
--
-- queue   ordered by ticket: the time, in microseconds, at which a waiter began to wait. Owner
--         ids begin with it, so all servers have the same order and compute the same token
-- status  string, "in <start> <run id>" or "out <end> <run id>", in server microseconds. A server
--         without a status is new or has lost its data. With the status of another run, its data
--         may be an older copy. Leases that it forgot may still be valid, so it gives no votes
--         while it is out of service
local STATUS, STATUS_TTL = KEYS[#KEYS], 2592000000
local NO_INFO_ERROR =
  'NOPERM a quorum needs the INFO command to notice restarts; allow it with +info'

local function parse_ticket(owner)
  return tonumber(string.sub(owner, 5, 17), 16)
end

local function info_field(section, field)
  local text = redis.pcall('INFO', section)
  local start = type(text) == 'string' and string.find(text, field, 1, true)
  return start and string.match(text, '^%x+', start + #field)
end

-- run_id changes with each restart, and each time a replica becomes a primary. It stays nil if the
-- server doesn't reveal it. `state` and `since` stay nil unless the stored status has the current
-- run_id.
local run_id, state, since

-- Reads the server's status key. Returns true if the key exists, even if it was written before the
-- last restart or promotion.
local function read_status()
  local process_id = info_field('server', 'run_id:')
  local promotion_id = info_field('replication', 'master_replid2:')
  local status = redis.call('GET', STATUS)
  local stored_state, time, stored_run = string.match(status or '', '^(%a+) (%d+) (%x+)$')
  run_id = process_id and process_id .. (promotion_id or '') or nil
  if run_id and stored_run == run_id then
    state, since = stored_state, tonumber(time)
  end
  return status ~= false
end

local function write_status(new_state, time)
  state, since = new_state, time
  redis.call('SET', STATUS, string.format('%s %.0f %s', new_state, time, run_id), 'PX', STATUS_TTL)
end

local function is_in_service()
  if not run_id then
    read_status()
  end
  return state == 'in' or state == 'out' and since <= now()
end

-- Gives the vote to `owner`, replacing any current vote. Call read_record first.
local function grant(owner, ttl, min_token)
  -- Without a token record, the last token is unknown. Use two lower bounds instead: the waiter's
  -- ticket, and the server's clock minus the allowed skew of one second.
  local next_token =
    math.max(token and token + 1 or now() - 1000000, parse_ticket(owner), min_token or 0)
  if state == 'out' then
    -- The server was out of service, so its token record may be stale. Continue from the time at
    -- which it returned to service.
    next_token = math.max(next_token, since - 1000000)
  end
  if flag == 'H' or not lost_token then
    lost_token = next_token - 1
  end
  token, flag = next_token, 'H'
  redis.call('SET', LOCK, owner, 'PX', ttl)
  write_record(ttl)
end

-- Gives the free vote to the first live waiter, and removes the dead ones before it. Unlike in
-- queue.lua, an entry's score can't serve as a heartbeat, because tickets don't use this server's
-- clock.
local function hand_over(caller, caller_ttl, min_token)
  for _ = 1, MAX_HANDOVER_STEPS do
    local owner = first_waiter()
    if not owner or not is_in_service() then
      return nil
    end
    local id = string.sub(owner, 5, 36)
    local alive_until = redis.call('ZSCORE', QUEUE, id)
    redis.call('ZREM', QUEUE, owner, id)
    if owner == caller then
      grant(caller, caller_ttl, min_token)
      return caller
    end
    local client, ttl = parse_owner(owner)
    if client and alive_until and tonumber(alive_until) > ID_SCORE_BASE + now() then
      grant(owner, math.min(ttl, CLAIM_WINDOW))
      redis.call('PUBLISH', ARGV[2] .. client, string.format('%s %.0f %.0f', owner, token, now()))
      return owner
    end
  end
end
