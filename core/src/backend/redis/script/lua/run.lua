-- Names the server's run, which changes with each restart and each promotion of a replica. The
-- first client of a run stores "<name> <start in microseconds>" in the run key, without an expiry.
-- KEYS: the run key, or any key of this server if the mode is probe or read
-- ARGV: 1 mode: probe | read | first | later, where later means that the client has used another run,
--   2 the values of run keys that the client's process has seen, with commas between them,
--   3 the grace period in seconds
-- Returns {name, start, microseconds since the start, 1 if writes wait for replicas, needs_deadlines,
--   server_id}. The start is 0 for a run that needs no grace period. The reply is empty if the server
--   or the user lacks INFO, and a replica's is an error. A probe returns 1 if nothing has changed.
-- A plain INFO would make some proxies close the connection. It would also succeed while the server
-- serves no keys, because it is loading its data or waiting for its cluster.
if ARGV[1] == 'probe' then
  return refusal() or info_field('replication', 'role') ~= 'slave'
end

local MIN_SETTLED_SECONDS = 60
-- Redis 7 can test a permission without an entry in ACL LOG.
local is_tested, may_call_info = pcall(redis.acl_check_cmd, 'INFO')
local process_id = (may_call_info or not is_tested) and info_field('server', 'run_id')
if not process_id then
  return {}
end
local promotion_id = info_field('replication', 'master_replid2') or ''
local name, mode = process_id .. promotion_id, ARGV[1]

-- This write changes nothing.
local write = redis.pcall('SETRANGE', KEYS[1], '0', '')
local rejection = type(write) == 'table' and write.err or ''
if string.find(rejection, 'READONLY') then
  redis.call('SETRANGE', KEYS[1], '0', '')
end

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

-- Returns the start in a value of the run key. A start after now shows that the clock was set back.
local function parse_start(value)
  local stored_name, start = string.match(value, '^(%w+) (%d+)$')
  return stored_name == name and tonumber(start) <= now and tonumber(start)
end

local function find_start()
  local stored = redis.pcall('GET', KEYS[1])
  local start = type(stored) == 'string' and parse_start(stored)
  if start then
    return start
  end
  -- A flush has deleted the key, if this process knows the start.
  for value in string.gmatch(ARGV[2], '[^,]+') do
    start = start or parse_start(value)
  end
  local is_settled = mode == 'first' and not stored and not string.find(promotion_id, '[^0]')
    and tonumber(info_field('server', 'uptime_in_seconds') or 0) > math.max(MIN_SETTLED_SECONDS, ARGV[3])
  start = start or is_settled and 0 or now
  local reply = redis.pcall('SET', KEYS[1], string.format('%s %.0f', name, start))
  return reply.err and 0 or start
end

local start = mode ~= 'read' and find_start() or 0
local lacks_replicas = string.find(rejection, 'NOREPLICAS') and 1 or 0
return {name, start, now - start, lacks_replicas, needs_deadlines(), server_id()}
