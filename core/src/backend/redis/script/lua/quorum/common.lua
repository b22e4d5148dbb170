-- Describes and reads the data of one lock on one server. This file follows service.lua.
-- KEYS: lock, notes, record, status.  ARGV: 1 owner value; see owner_value.rs
--
-- lock    string, the owner value that has this server's vote
-- record  string, "token released round time": the highest token, the token of the last released
--         lease, and the round and the server microseconds of the last vote
-- notes   sorted set, which inspect.lua reads like the queue of a single server:
--         - a waiter's owner value -> server microseconds of its first request
--         - a mark -> MARK_BASE + expiry in microseconds. The marks are "<owner id>" for a live
--           waiter, "ended <owner id>", "revoked <owner id>" and "reserved"
local LOCK, NOTES, RECORD = KEYS[1], KEYS[2], KEYS[3]
local TOMBSTONE_TTL, MARK_BASE, LAST_ROUND = 120000, 1e16, 2 ^ 53
-- The microseconds for which one client may keep passing the lock among its own callers.
local TURN = 50000
local MAX_CHECKED_WAITERS = 16

local function owner_id(owner)
  return string.sub(owner, ID_START, ID_END)
end

local function client_id(owner)
  return string.sub(owner, 38, 53)
end

local caller, id, holder = ARGV[1], owner_id(ARGV[1]), redis.call('GET', LOCK)
local record = {string.match(redis.call('GET', RECORD) or '', '^(%d+) (%d+) (%d+) (%d+)$')}
local token, released = tonumber(record[1] or 0), tonumber(record[2] or 0)
local round, voted_at = tonumber(record[3] or LAST_ROUND), tonumber(record[4] or now)

-- Writes the record, which outlives the vote and lasts until the clock has passed the token.
local function write_record()
  local ttl = math.max(redis.call('PTTL', LOCK), math.floor((token - now) / 1000))
  local text = string.format('%.0f %.0f %.0f %.0f', token, released, round, voted_at)
  redis.call('SET', RECORD, text, 'PX', RECORD_TTL + ttl)
end

-- Raises a key's expiry but never lowers it, because a request may arrive after a longer renewal.
local function extend(key, ttl)
  redis.call('PEXPIRE', key, math.max(ttl, redis.call('PTTL', key)))
end

local function has_mark(mark)
  return tonumber(redis.call('ZSCORE', NOTES, mark) or 0) > MARK_BASE + now
end

local function set_mark(mark, ttl)
  redis.call('ZREMRANGEBYSCORE', NOTES, MARK_BASE, MARK_BASE + now)
  redis.call('ZADD', NOTES, MARK_BASE + now + ttl * 1000, mark)
  extend(NOTES, ttl)
end

local function remove_waiter(owner)
  redis.call('ZREM', NOTES, owner, owner_id(owner))
end

-- Returns true if another client has waited for a whole turn, or with `by_any` if there is any live
-- waiter. This also removes the dead waiters that it finds.
local function is_wanted(by_any)
  local notes = redis.call('ZRANGE', NOTES, 0, MAX_CHECKED_WAITERS - 1, 'WITHSCORES')
  for index = 1, #notes, 2 do
    local owner, since = notes[index], tonumber(notes[index + 1])
    if since >= MARK_BASE then
      break
    elseif not has_mark(owner_id(owner)) then
      remove_waiter(owner)
    elseif by_any or client_id(owner) ~= client_id(caller) and since + TURN <= now then
      return true
    end
  end
  return false
end

-- Returns the state of a lease's vote; see VoteState in voter.rs.
local function vote_state(lease_token)
  if holder == caller then
    return 'kept'
  elseif has_mark('revoked ' .. id) then
    return 'revoked'
  elseif released >= lease_token then
    return 'released'
  end
  read_status()
  return state == 'in' and 'missing' or 'out'
end
