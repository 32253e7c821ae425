-- redis.*, and replies on their way into a script and out of it.
--
-- A command's reply comes as one string or number, or as nothing, a kind and what belongs to it.
local python, guard, packing, kinds, check_crossing, sha1hex = ...
local command, wide_command = python.command, python.wide_command
local error, type, select, rawget, next, unpack = error, type, select, rawget, next, unpack
local floor, format, match = math.floor, string.format, string.match
local concat, find, sub, char = table.concat, string.find, string.sub, string.char
local STATUS, ERROR, LIST, PACKED, ENDED = kinds.STATUS, kinds.ERROR, kinds.LIST, kinds.PACKED, kinds.ENDED
local WORDS_MAX = 30       -- as arguments of one call into Python, whose cost grows with their square
local ITEMS_MAX = 200
local FLAT_BYTES_MAX = 16777216   -- a text that is in a reply many times is one in Lua, and as many in Python
local DEPTH_MAX = 100
local NO_WORD = "ERR Lua redis lib command arguments must be strings or integers"
local is_resp3 = false

local function special(kind, text)
  if kind == STATUS then return {ok = text} end
  if kind == ERROR then return {err = text} end
  return text
end

local function answer(value, kind, ...)
  if value then return value end
  if not kind then
    if is_resp3 then return nil end
    return false
  end
  if kind == STATUS then return {ok = (...)} end
  if kind == LIST then return {...} end
  if kind == ERROR then return nil, (...) end
  if kind == ENDED then guard.finish((...)) end
  local null = nil
  if not is_resp3 then null = false end
  return (packing.read((...), 1, null, special))
end

-- More words than a call may have: all in one, and their sizes
local function wide(...)
  local words, sizes = {...}, {}
  for i = 1, select("#", ...) do
    local word = words[i]
    if type(word) == "number" then
      word = format("%.17g", word)
      words[i] = word
    elseif type(word) ~= "string" then
      return nil, ERROR, NO_WORD
    end
    sizes[i] = #word
  end
  guard.check_stack()
  return wide_command(concat(words), concat(sizes, " "))
end

local function run(...)
  local count = select("#", ...)
  if count == 0 then return nil, "ERR Please specify at least one argument for this redis lib call" end
  if count > WORDS_MAX then return answer(wide(...)) end
  local size = 0
  for i = 1, count do
    local word = select(i, ...)
    local kind = type(word)
    if kind == "string" then size = size + #word
    elseif kind ~= "number" then return nil, NO_WORD end
  end
  check_crossing(size)
  return answer(command(...))
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_ALL = 3, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_NONE = 0,
  REDIS_VERSION = "7.0.15", REDIS_VERSION_NUM = 0x0007000f,
  replicate_commands = function() return true end,
  breakpoint = function() return false end, debug = function() end,   -- as where no debugger is
}

function redis.call(...)
  local value, failure = run(...)
  if failure then error({err = failure}, 0) end
  return value
end

function redis.pcall(...)
  local value, failure = run(...)
  if failure then return {err = failure} end
  return value
end

local function refuse(text) error({err = "ERR " .. text}, 0) end

function redis.log(level, ...)
  if select("#", ...) == 0 then refuse("redis.log() requires two arguments or more.") end
  if type(level) ~= "number" then refuse("First argument must be a number (log level).") end
  if level < 0 or level > 3 then refuse("Invalid debug level.") end
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then refuse("redis.setresp() requires one argument.") end
  local version = ...
  if version ~= 2 and version ~= 3 then refuse("RESP version must be 2 or 3.") end
  is_resp3 = version == 3
  python.set_resp3(is_resp3)
end

function redis.set_repl(...)
  if select("#", ...) ~= 1 then refuse("redis.set_repl() requires two arguments.") end
  local flags = ...
  if type(flags) ~= "number" or flags < 0 or flags > 3 then
    refuse("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.error_reply(...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
  -- As in Redis, the text ends at a NUL, and the message after the error code loses the line breaks around it.
  text = match(text, "^%-?([^%z]*)")
  local space = find(text, " ", 1, true) or 0
  local first = find(text, "[^\r\n]", space + 1)
  local message = first and match(text, "^.*[^\r\n]", first) or ""
  return {err = (space > 0 and sub(text, 1, space) or "ERR ") .. message}
end

function redis.status_reply(...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
  return {ok = text}
end

function redis.sha1hex(...)
  local text = ...
  if select("#", ...) ~= 1 then refuse("wrong number of arguments") end
  if type(text) == "number" then text = text .. "" end
  local digest = sha1hex(type(text) == "string" and text or "")
  return digest
end

-- What a script returns, in MessagePack, with statuses and errors as extensions
local function extension(kind, text)
  return "\201" .. packing.size(#text) .. char(kind) .. text
end

local append
local function append_each(values, count, parts, depth)
  parts[#parts + 1] = packing.head(count, 144, 15, packing.ARRAY)
  for i = 1, count do append(values[i], parts, depth + 1) end
end

local function append_map(map, parts, depth)
  local at, count = #parts + 1, 0
  parts[at] = ""
  for key, item in next, map do
    count = count + 1
    append(key, parts, depth + 1)
    append(item, parts, depth + 1)
  end
  parts[at] = packing.head(count, 128, 15, packing.MAP)
end

local function append_table(value, parts, depth)
  if depth > DEPTH_MAX then refuse("reached lua stack limit") end
  local text = rawget(value, "err")
  if type(text) == "string" then parts[#parts + 1] = extension(ERROR, text) return end
  text = rawget(value, "ok")
  if type(text) == "string" then parts[#parts + 1] = extension(STATUS, text) return end
  local double = rawget(value, "double")
  if type(double) == "number" then return append(format("%.17g", double), parts, depth) end
  local map, set = rawget(value, "map"), rawget(value, "set")
  if type(map) == "table" then return append_map(map, parts, depth) end
  if type(set) == "table" then
    local members = {}
    for member in next, set do members[#members + 1] = member end
    return append_each(members, #members, parts, depth)
  end
  local number, verbatim = rawget(value, "big_number"), rawget(value, "verbatim_string")
  if type(number) == "string" then return append(number, parts, depth) end
  if type(verbatim) == "table" and type(rawget(verbatim, "string")) == "string" then
    return append(rawget(verbatim, "string"), parts, depth)
  end
  local values, count = {}, 0
  while true do
    local item = rawget(value, count + 1)
    if item == nil then break end
    count = count + 1
    values[count] = item
  end
  append_each(values, count, parts, depth)
end

function append(value, parts, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = packing.head(#value, 160, 31, packing.STRING)
    parts[#parts + 1] = value
  elseif kind == "number" then
    if not (value > -2 ^ 63 and value < 2 ^ 63) then value = -2 ^ 63 end
    parts[#parts + 1] = packing.integer(value < 0 and -floor(-value) or floor(value))
  elseif kind == "table" then append_table(value, parts, depth)
  elseif value == true then parts[#parts + 1] = "\1"
  else parts[#parts + 1] = "\192" end
end

-- A short array of strings and numbers goes as it is, anything else in one piece.
local function reply(value)
  local count = #value
  if count > 0 and count <= ITEMS_MAX and rawget(value, "ok") == nil then
    local is_flat, size = true, 0
    for i = 1, count do
      local kind = type(rawget(value, i))
      if kind == "string" then size = size + #rawget(value, i) end
      if kind ~= "string" and kind ~= "number" or size > FLAT_BYTES_MAX then
        is_flat = false
        break
      end
    end
    if is_flat and (next(value, count)) == nil then return LIST, unpack(value, 1, count) end
  end
  local parts = {}
  append(value, parts, 0)
  return PACKED, concat(parts)
end

return redis, reply, function() is_resp3 = false end
