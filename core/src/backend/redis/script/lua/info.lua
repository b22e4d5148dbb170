-- Reads facts about the server from INFO.
local info_sections = {}

-- Returns the first word of a field of INFO, or nothing if the server or the user lacks that command.
local function info_field(section, field)
  local text = info_sections[section] or redis.pcall('INFO', section)
  info_sections[section] = text
  return type(text) == 'string' and string.match(text, '\n' .. field .. ':(%w+)') or nil
end

-- Returns the server's id, which changes with each run, and when a first replica connects. It is
-- short, because a client behind a sharding proxy sends the ids of all shards.
local function server_id()
  local id = info_field('replication', 'master_replid') or info_field('server', 'run_id')
  return string.sub(id or 'none', -12)
end

-- Returns 1 unless the server says that the deadlines of eviction.lua are needless, because it
-- evicts nothing, or would evict them too.
local function needs_deadlines()
  local spares_some_keys = (info_field('memory', 'maxmemory_policy') or 'volatile') == 'volatile'
  return spares_some_keys and info_field('memory', 'maxmemory') ~= '0' and 1 or 0
end

-- An eviction looks like a DEL, unless the server says that it has never evicted a key.
local function has_evicted()
  return info_field('stats', 'evicted_keys') ~= '0'
end
