-- Gives the vote of one independent server and chooses the tokens. This part comes after
-- common.lua, in place of queue.lua.
-- KEYS: see common.lua. The last key is the mark.
--
-- queue   ordered by ticket: the time, in microseconds, at which a waiter began to wait. Owner
--         ids begin with it, so all servers have the same order and compute the same token
-- mark    string, "in <start> <run>" or "out <end> <run>", in server microseconds. A server
--         without a mark is new or has lost its data. With the mark of another run, its data may
--         be an older copy. Leases that it forgot may still last, so it gives no votes while it
--         is out
local MARK, MARK_TTL = KEYS[#KEYS], 2592000000
local NO_INFO = 'NOPERM a quorum needs the INFO command to notice restarts; allow it with +info'

local function ticket(owner)
  return tonumber(string.sub(owner, 5, 17), 16)
end

local function info(section, field)
  local text = redis.pcall('INFO', section)
  local start = type(text) == 'string' and string.find(text, field, 1, true)
  return start and string.match(text, '^%x+', start + #field)
end

-- The run changes with each restart, and each time a replica becomes a primary. It stays nil if the
-- server doesn't reveal it. state and since stay nil without a mark of this run.
local run, state, since

-- Returns true if there is a mark, even one of another run.
local function read_mark()
  local process, promotion = info('server', 'run_id:'), info('replication', 'master_replid2:')
  local mark = redis.call('GET', MARK)
  local word, at, of = string.match(mark or '', '^(%a+) (%d+) (%x+)$')
  run = process and process .. (promotion or '') or nil
  if run and of == run then
    state, since = word, tonumber(at)
  end
  return mark ~= false
end

local function write_mark(word, at)
  state, since = word, at
  redis.call('SET', MARK, string.format('%s %.0f %s', word, at, run), 'PX', MARK_TTL)
end

local function is_in_service()
  if not run then
    read_mark()
  end
  return state == 'in' or state == 'out' and since <= now()
end

-- Votes for this waiter, even if another one had the vote. Read the record before this call.
local function grant(owner, ttl, floor)
  -- Without a record, the last token is unknown. It was at most one second ahead of the clock.
  local new = math.max(token and token + 1 or now() - 1000000, ticket(owner), floor or 0)
  if state == 'out' then
    -- The record may be an older copy that lacks the last tokens.
    new = math.max(new, since - 1000000)
  end
  if flag == 'H' or not lost then
    lost = new - 1
  end
  token, flag = new, 'H'
  redis.call('SET', LOCK, owner, 'PX', ttl)
  write_record(ttl)
end

-- Gives the free vote to the first live waiter, and removes the dead ones before it. This works
-- as in queue.lua, but a ticket is no sign of life, because it isn't this server's time.
local function hand_over(me, my_ttl, floor)
  for _ = 1, MOST_DEAD do
    local owner = first_in_line()
    if not owner or not is_in_service() then
      return nil
    end
    local id = string.sub(owner, 5, 36)
    local sign = redis.call('ZSCORE', QUEUE, id)
    redis.call('ZREM', QUEUE, owner, id)
    if owner == me then
      grant(me, my_ttl, floor)
      return me
    end
    local client, ttl = shape(owner)
    if client and sign and tonumber(sign) > BEHIND + now() then
      grant(owner, math.min(ttl, CLAIM_WINDOW))
      redis.call('PUBLISH', ARGV[2] .. client, string.format('%s %.0f %.0f', owner, token, now()))
      return owner
    end
  end
end
