-- The first part of each script that can give the lock to a waiter.
-- KEYS: lock, queue, token record, then the keys of queue.lua or quorum_queue.lua (all in one
--   cluster slot)
-- ARGV: 1 owner value (in force_release, the value to end), 2 start of the channel names
--
-- owner value     fl1:<32 hex owner id>:<16 hex client id>:<ttl ms>[:text]. The text can begin with
--                 the limit of the lease and a tab. Otherwise, the limit is 1. A ttl of 0: the
--                 lease was released, and the lock is resting
-- lock            string, owner value of the holder
-- queue           sorted set with two parts:
--                 - The line of waiters: owner value -> order = max(last order + 1, server
--                   microseconds). The order is the sign of life until the waiter looks again
--                 - After the line, owner ids -> BEHIND + microseconds. A waiter in the line
--                   counts as alive until then. Any other owner id has ended, and the server
--                   remembers that until then. A token in place of an owner id is the receipt of a
--                   release; see release.lua
-- token record    string, "token flag lost", both tokens with 16 digits. Flag H: the last lease has
--                 not been released. Flag R: it has been released. lost: newest token of a lease
--                 that ended without a release
--
-- All times are the server's. Reads come before writes if a key of another type could raise an
-- error. A release begins with a write that a full server still allows.
local LOCK, QUEUE, RECORD = KEYS[1], KEYS[2], KEYS[3]
-- Redis gets all numbers as text, so a number in text form costs less to send.
local QUEUE_TTL, RECORD_TTL, BEHIND = '120000', 600000, 1e16
local CLAIM_WINDOW, LIFE_SPAN, MOST_DEAD = 5000, 6000, 100

-- Returns client id, ttl and limit of an owner value, or nothing for any other value.
local function shape(value)
  local owner, client, ttl, rest = string.match(value, '^fl1:(%x+):(%x+):(%d+)(.?%d*\t?)')
  if not owner or #owner ~= 32 or #client ~= 16 then
    return
  elseif rest == ':' or rest == '' then
    -- Most texts begin with a letter, so they have no limit.
    return client, tonumber(ttl), 1
  elseif string.sub(rest, 1, 1) == ':' then
    return client, tonumber(ttl), tonumber(string.match(rest, '^:(%d+)\t') or 1)
  end
end

-- Returns the owner value for the time after the release.
local function resting(owner)
  return (string.gsub(owner, '^(fl1:%x+:%x+):%d+', '%1:0'))
end

-- Returns the server's time in microseconds. The script asks for it only once.
local micros
local function now()
  if not micros then
    local time = redis.call('TIME')
    micros = time[1] * 1000000 + time[2]
  end
  return micros
end

-- Returns the first waiter in the line and its order, or nothing if the line is empty.
local function first_in_line()
  local first = redis.call('ZRANGE', QUEUE, '0', '0', 'WITHSCORES')
  local order = tonumber(first[2])
  if order and order < BEHIND then
    return first[1], order
  end
end

-- Removes a waiter from the queue. If its owner id has ended, the queue still remembers that.
local function leave(owner)
  if redis.call('ZREM', QUEUE, owner) == 1 then
    redis.call('ZREM', QUEUE, string.sub(owner, 5, 36))
  end
end

-- Remembers that this owner id or token has ended and never comes back.
local function entomb(id)
  redis.call('ZREMRANGEBYSCORE', QUEUE, BEHIND, BEHIND + now())
  redis.call('ZADD', QUEUE, BEHIND + now() + QUEUE_TTL * 1000, id)
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
end

-- The token record. token stays nil if there is no record.
local token, flag, lost
local function read_record()
  local text = redis.call('GET', RECORD)
  if text then
    local t, f, l = string.match(text, '^(%d+) (%u) (%d+)$')
    token, flag, lost = tonumber(t), f, tonumber(l)
  end
end

-- The format is %.0f, because Lua's own conversion would round tokens.
local function write_record(lease_ttl)
  local text = string.format('%016.0f %s %016.0f', token, flag, lost)
  redis.call('SET', RECORD, text, 'PX', RECORD_TTL + lease_ttl)
end
