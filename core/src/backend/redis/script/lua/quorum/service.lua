-- Decides if a server may vote. Each script of the quorum begins with this file.
-- KEYS: the last key is the status
--
-- status  string without an expiry, "in <start> <run id>" or "out <end> <run id>", in server
--         microseconds. A server without a status is new or has lost its data, and a server with
--         the status of another run may have an older copy. Either may have forgotten leases that
--         are still valid, so it goes out of service and gives no votes until they have ended
local STATUS, SECOND = KEYS[#KEYS], 1000000
local NO_INFO_ERROR =
  'NOPERM a quorum needs the INFO command to notice restarts; allow it with +info'

local clock = redis.call('TIME')
local now = clock[1] * SECOND + clock[2]

local function info_field(section, field)
  local text = redis.pcall('INFO', section)
  local start = type(text) == 'string' and string.find(text, field, 1, true)
  return start and string.match(text, '^%w+', start + #field)
end

-- Returns a string that changes each time this process flushes, evicts keys or becomes a replica.
-- If the string is empty, the process still has every vote that it gave since it started.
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

-- run_id changes with each restart, and each time a replica becomes a primary, and stays nil if
-- the server doesn't reveal it. `state` and `since` stay nil unless the stored status has the
-- current run_id.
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
-- first call, or with `use_uptime` from the start of a process that has kept its data.
local function update_status(wait_ms, use_uptime)
  if state == 'in' then
    return
  end
  local start = now
  if use_uptime and data_losses() == '' then
    -- The uptime is a difference of whole seconds, so it can be up to a second too long.
    local uptime = tonumber(info_field('server', 'uptime_in_seconds:') or 0)
    start = start - math.max(uptime - 1, 0) * SECOND
  end
  local wait_end = math.min(since or math.huge, start + wait_ms * 1000)
  if wait_end <= now then
    write_status('in', now)
  elseif wait_end ~= since then
    write_status('out', wait_end)
  end
end
