-- The first part of each script that can give the lock to a waiter.
-- KEYS: lock, queue, token record, then the keys of queue.lua (all in one cluster slot)
-- ARGV: 1 owner value (in force_release, the value to end), 2 channel prefix
--
-- owner value     fl1:<32 hex owner id>:<16 hex client id>:<ttl ms>[+][:text]. The text can begin
--                 with the limit of the lease and a tab. Otherwise, the limit is 1. A ttl of 0: the
--                 lease was released, and the lock is in its cooldown. A plus: the waiter has
--                 missed a claim before
-- lock            string, owner value of the holder
-- queue           sorted set with two parts:
--                 - Queue entries: owner value -> order = max(last order + 1, server microseconds).
--                   The order is the waiter's heartbeat until its first poll
--                 - After the entries: owner id -> ID_SCORE_BASE + expiry in microseconds. With a
--                   queue entry, this is the waiter's heartbeat. Without one, it is a tombstone. A
--                   token instead of an owner id is the receipt of a release; see release.lua. A
--                   negative token belongs to a shared reservation that expired
-- token record    string, "token flag lost", both tokens with 16 digits. Flag H: the last lease has
--                 not been released. Flag R: it has been released. lost: newest token of a lease
--                 that ended without a release. Flag W: the lock is reserved for a waiter, whose
--                 client id follows as a fourth field. The tokens of the last 16 exclusive
--                 reservations that expired are appended to `lost`, each after a dash
--
-- All times are the server's. Reads come before writes if a key of another type could raise an
-- error. A release begins with a write that a full server still allows.
local LOCK, QUEUE, RECORD = KEYS[1], KEYS[2], KEYS[3]
-- QUEUE_TTL is a string, which saves a conversion each time it is passed to redis.call.
local QUEUE_TTL, RECORD_TTL, ID_SCORE_BASE = '120000', 600000, 1e16
local CLAIM_WINDOW, MAX_WAITER_TTL, MAX_HANDOVER_STEPS = 1000, 6000, 100
-- An exclusive grant reserves this many tokens, for handovers within its client.
local TOKEN_BLOCK = 16

-- Returns the client id, ttl and limit in an owner value, or nothing if `value` isn't one.
local function parse_owner(value)
  local owner, client, ttl, suffix = string.match(value, '^fl1:(%x+):(%x+):(%d+)%+?(.?%d*\t?)')
  if not owner or #owner ~= 32 or #client ~= 16 then
    return
  elseif suffix == ':' or suffix == '' then
    -- The usual case: no number precedes the metadata, so the limit is 1.
    return client, tonumber(ttl), 1
  elseif string.sub(suffix, 1, 1) == ':' then
    return client, tonumber(ttl), tonumber(string.match(suffix, '^:(%d+)\t') or 1)
  end
end

-- Returns the owner value with a ttl of 0, which marks a cooldown.
local function cooldown_value(owner)
  return (string.gsub(owner, '^(fl1:%x+:%x+):%d+', '%1:0'))
end

-- Returns the server's time in microseconds. The value is cached for the rest of the script.
local micros
local function now()
  if not micros then
    local time = redis.call('TIME')
    micros = time[1] * 1000000 + time[2]
  end
  return micros
end

-- Returns the first waiter in the queue and its order, or nothing if there is no waiter.
local function first_waiter()
  local first = redis.call('ZRANGE', QUEUE, '0', '0', 'WITHSCORES')
  local order = tonumber(first[2])
  if order and order < ID_SCORE_BASE then
    return first[1], order
  end
end

-- Sends a message to a client, and returns true if it is known to have a receiver. A failure
-- doesn't stop the script, because the client also polls.
local function publish(client, message)
  return redis.pcall('PUBLISH', ARGV[2] .. client, message) == 1
end

-- The ids of the calling client's waiters that a message may not have reached, each after a space.
local unreached = ''

-- Tells a waiter to poll.
local function wake(owner)
  local client = owner and parse_owner(owner)
  if client and not publish(client, 'poll ' .. owner) and client == parse_owner(ARGV[1]) then
    unreached = unreached .. ' ' .. string.sub(owner, 5, 36)
  end
end

-- Removes a waiter's queue entry and heartbeat, but never a tombstone.
local function dequeue(owner)
  if redis.call('ZREM', QUEUE, owner) == 1 then
    redis.call('ZREM', QUEUE, string.sub(owner, 5, 36))
  end
end

-- Adds a tombstone for this owner id or token, and removes the expired ones.
local function add_tombstone(id)
  redis.call('ZREMRANGEBYSCORE', QUEUE, ID_SCORE_BASE, ID_SCORE_BASE + now())
  redis.call('ZADD', QUEUE, ID_SCORE_BASE + now() + QUEUE_TTL * 1000, id)
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
end

-- The fields of the token record, set by read_record. They stay nil if there is no record.
local token, flag, lost_token, unclaimed, reserved_for
local function read_record()
  local text = redis.call('GET', RECORD)
  if text then
    token, flag, lost_token, unclaimed, reserved_for =
      string.match(text, '^(%d+) (%u) (%d+)([-%d]*) ?(%x*)$')
    token, lost_token = tonumber(token), tonumber(lost_token)
  end
end

-- Writes the token record. It uses %.0f, because Lua's default format would round 16-digit tokens.
-- The record outlives the lease, and lasts until the clock has passed the token. The token is ahead
-- if the clock was set back, and without the record the next token would be lower.
local function write_record(lease_ttl)
  local text = string.format('%016.0f %s %016.0f', token, flag, lost_token) .. (unclaimed or '')
  if flag == 'W' then
    text = text .. ' ' .. reserved_for
  end
  local ahead = math.floor((token - now()) / 1000)
  redis.call('SET', RECORD, text, 'PX', RECORD_TTL + math.max(lease_ttl, ahead))
end
