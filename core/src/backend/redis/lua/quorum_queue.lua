-- Functions that give a quorum server's vote and choose its token. The quorum scripts include this
-- file after common.lua, in place of queue.lua.
-- KEYS: see common.lua. The last key is the status.
--
-- queue   ordered by ticket: the time, in microseconds, at which a waiter began to wait. Owner
--         ids begin with it, so all servers have the same order and compute the same token
-- record  has the flag T instead of H if the vote went to a try
-- status  string without an expiry, "in <start> <run id>" or "out <end> <run id>", in server
--         microseconds. A server without a status is new or has lost its data. With the status of
--         another run, its data may be an older copy. Leases that it forgot may still be valid, so
--         it gives no votes while it is out of service
local STATUS, SECOND = KEYS[#KEYS], 1000000
local NO_INFO_ERROR =
  'NOPERM a quorum needs the INFO command to notice restarts; allow it with +info'

local function parse_ticket(owner)
  return tonumber(string.sub(owner, 5, 17), 16)
end

local function info_field(section, field)
  local text = redis.pcall('INFO', section)
  local start = type(text) == 'string' and string.find(text, field, 1, true)
  return start and string.match(text, '^%w+', start + #field)
end

-- Returns a text that changes each time this process flushes, evicts keys or becomes a replica. If
-- the text is empty, the process still has every vote that it gave since it started.
local function data_losses()
  local commands = redis.pcall('INFO', 'commandstats')
  if type(commands) ~= 'string' then
    return 'unknown'
  end
  local losses = ''
  for name, calls in string.gmatch(commands, 'cmdstat_([^:]+):calls=(%d+)') do
    for _, cause in ipairs({'flush', 'swapdb', 'replicaof', 'slaveof', 'config|resetstat'}) do
      losses = string.find(name, cause, 1, true) and losses .. name .. calls or losses
    end
  end
  local counters = (info_field('stats', 'evicted_keys:') or 'unknown')
    .. (info_field('replication', 'master_replid2:') or 'unknown')
  return losses .. (string.find(counters, '^0*$') and '' or counters)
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
  redis.call('SET', STATUS, string.format('%s %.0f %s', new_state, time, run_id))
end

-- Starts or ends the wait of a server that is not in service. The wait lasts `wait_ms` from the
-- first call. With `use_uptime`, it counts from the start of a process that has kept its data.
local function update_status(wait_ms, use_uptime)
  if state == 'in' then
    return
  end
  local start = now()
  if use_uptime and data_losses() == '' then
    -- The uptime is a difference of whole seconds, so it can be up to a second too long.
    local uptime = tonumber(info_field('server', 'uptime_in_seconds:') or 0)
    start = start - math.max(uptime - 1, 0) * SECOND
  end
  local wait_end = math.min(since or math.huge, start + wait_ms * 1000)
  if wait_end <= now() then
    write_status('in', now())
  elseif wait_end ~= since then
    write_status('out', wait_end)
  end
end

local function is_in_service()
  if not run_id then
    read_status()
  end
  return state == 'in'
end

-- Gives the vote to `owner`, replacing any current vote. Call read_record first.
local function grant(owner, ttl, min_token, is_try)
  -- The servers' clocks may differ by a second. Without a token record, the clock bounds the last
  -- token. A record may be an older copy from before the server returned to service.
  local lowest = math.max(token and token + 1 or now() - SECOND, since - SECOND, min_token or 0)
  local next_token = math.max(lowest, math.min(parse_ticket(owner), now() + SECOND))
  assert(next_token < 2^53, 'the stored token of this lock is damaged')
  if flag ~= 'R' or not lost_token then
    lost_token = next_token - 1
  end
  token, flag = next_token, is_try and 'T' or 'H'
  redis.call('SET', LOCK, owner, 'PX', ttl)
  write_record(ttl)
end

-- Returns the first live waiter, and removes the dead ones before it. `caller` counts as alive.
-- Unlike in queue.lua, an entry's score can't serve as a heartbeat, because tickets don't use this
-- server's clock.
local function first_live_waiter(caller)
  for _ = 1, MAX_HANDOVER_STEPS do
    local owner = first_waiter()
    if not owner or owner == caller then
      return owner
    end
    local id = string.sub(owner, 5, 36)
    local alive_until = redis.call('ZSCORE', QUEUE, id)
    if parse_owner(owner) and alive_until and tonumber(alive_until) > ID_SCORE_BASE + now() then
      return owner
    end
    redis.call('ZREM', QUEUE, owner, id)
  end
  -- The next waiter's poll continues the search.
  wake(first_waiter())
end

-- Gives the free vote to the first live waiter, and returns that waiter.
local function hand_over(caller, caller_ttl, min_token)
  local owner = first_live_waiter(caller)
  if not owner or not is_in_service() then
    return nil
  end
  redis.call('ZREM', QUEUE, owner, string.sub(owner, 5, 36))
  if owner == caller then
    grant(caller, caller_ttl, min_token)
  else
    local client, ttl = parse_owner(owner)
    grant(owner, math.min(ttl, CLAIM_WINDOW))
    wake(owner)
  end
  return owner
end
