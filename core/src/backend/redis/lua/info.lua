local info_sections = {}

-- Returns the first word of a field of INFO, or nothing if the server or the user lacks that command.
local function info_field(section, field)
  local text = info_sections[section] or redis.pcall('INFO', section)
  info_sections[section] = text
  return type(text) == 'string' and string.match(text, '\n' .. field .. ':(%w+)') or nil
end
