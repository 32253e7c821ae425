-- The `redis` library, and the conversion of a script's result to a reply. values.py describes both formats.
local python, guard, kinds, writer, copied_bytes_max, sha1hex = ...
local command, wide_command, check_stack = python.command, python.wide_command, guard.check_stack
local error, type, select, rawget, next, unpack = error, type, select, rawget, next, unpack
local format, match, find, sub = string.format, string.match, string.find, string.sub
local modf, concat, tonumber = math.modf, table.concat, tonumber
local STATUS, ERROR, LIST, PACKED, ABORTED = kinds.STATUS, kinds.ERROR, kinds.LIST, kinds.PACKED, kinds.ABORTED

local ARGUMENTS_MAX = 30          -- The most arguments of one call into Python. lupa's cost grows with their square.
local ITEMS_MAX = 200             -- The longest array that is returned to Python as separate values.
local FLAT_BYTES_MAX = 16777216   -- The most bytes in such an array. Python copies a repeated string each time.
local PIECE_BYTES = 262144        -- A longer reply is handed to Python in pieces, so that Lua never holds a copy of it.
local LOG_BYTES_MAX = 1024        -- A longer message is truncated, as in Redis.
local DEPTH_MAX = 100
local BAD_ARGUMENT = "ERR Lua redis lib command arguments must be strings or integers"
local NO_ARGUMENTS = "ERR Please specify at least one argument for this redis lib call"
local is_resp3 = false

-- Passes any number of arguments to a Python callback, as one string and a list of their lengths.
local function call_wide(callback, ...)
  local arguments, sizes = {...}, {}
  for i = 1, select("#", ...) do
    local argument = arguments[i]
    local kind = type(argument)
    if kind == "number" then
      argument = format("%.17g", argument)
      arguments[i] = argument
    elseif kind ~= "string" then
      return nil, ERROR, BAD_ARGUMENT
    end
    sizes[i] = #argument
  end
  check_stack()
  return callback(concat(arguments), concat(sizes, " "))
end

-- Returns redis.call or redis.pcall, which differ in what they do with an error reply. This is the hot path.
local function command_runner(on_error)
  return function(...)
    local count, size = select("#", ...), 0
    local value, kind, detail
    if count > ARGUMENTS_MAX then value, kind, detail = call_wide(wide_command, ...)
    elseif count == 0 then kind, detail = ERROR, NO_ARGUMENTS
    else
      for i = 1, count do
        local argument = select(i, ...)
        local argument_type = type(argument)
        if argument_type == "string" then size = size + #argument
        elseif argument_type ~= "number" then return (on_error({err = BAD_ARGUMENT})) end
      end
      if size > copied_bytes_max then guard.abort(kinds.MEMORY) end
      check_stack()
      value, kind, detail = command(...)
    end
    if not kind then return value end
    if kind == STATUS then return {ok = detail} end
    if kind == ABORTED then guard.abort(detail) end
    return (on_error({err = detail}))
  end
end

local redis = {
  call = command_runner(error),
  pcall = command_runner(function(reply) return reply end),
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_ALL = 3, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_NONE = 0,
  REDIS_VERSION = "7.0.15", REDIS_VERSION_NUM = 0x0007000f,
  replicate_commands = function() return true end,
  breakpoint = function() return false end, debug = function() end,   -- Redis does the same outside its debugger.
}

local function raise(message) error({err = "ERR " .. message}) end

function redis.log(level, ...)
  if select("#", ...) == 0 then raise("redis.log() requires two arguments or more.") end
  level = modf(tonumber(level) or raise("First argument must be a number (log level)."))
  if not (level >= 0 and level <= 3) then raise("Invalid debug level.") end
  local values, message = {...}, ""
  for i = 1, select("#", ...) do
    local kind = type(values[i])
    if (kind == "string" or kind == "number") and #message <= LOG_BYTES_MAX then
      message = message .. (i > 1 and " " or "") .. sub(values[i], 1, LOG_BYTES_MAX + 1)
    end
  end
  if #message > LOG_BYTES_MAX then message = sub(message, 1, LOG_BYTES_MAX) .. "..." end
  check_stack()
  local abort_reason = python.log(level, message)
  if abort_reason then guard.abort(abort_reason) end
end

function redis.acl_check_cmd(...)
  if select("#", ...) == 0 then error({err = NO_ARGUMENTS}) end
  local is_allowed, kind, detail = call_wide(python.may_call, ...)
  if kind == ABORTED then guard.abort(detail) end
  if kind then error({err = detail}) end
  return is_allowed
end

local function reset_protocol() is_resp3 = false end

function redis.setresp(...)
  if select("#", ...) ~= 1 then raise("redis.setresp() requires one argument.") end
  local version = modf(tonumber((...)) or 0)
  if version ~= 2 and version ~= 3 then raise("RESP version must be 2 or 3.") end
  guard.reset_later(reset_protocol)
  is_resp3 = version == 3
  python.set_resp3(is_resp3)
end

function redis.set_repl(...)
  if select("#", ...) ~= 1 then raise("redis.set_repl() requires two arguments.") end
  local flags = ...
  if type(flags) ~= "number" or flags < 0 or flags > 3 then
    raise("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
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
  if select("#", ...) ~= 1 then raise("wrong number of arguments") end
  if type(text) == "number" then text = text .. "" end
  return (sha1hex(type(text) == "string" and text or ""))
end

-- Each append function adds a reply, as MessagePack, to the `count` strings in `parts`, and returns the new count.
local append

local function append_extension(parts, count, kind, payload)
  parts[count + 1], parts[count + 2] = writer.extension_header(kind, #payload), payload
  return count + 2
end

-- Returns the extension type and payload of a table that stands for a scalar reply, such as {ok = "OK"}.
local function as_scalar(value)
  local field = rawget(value, "err")
  if type(field) == "string" then return ERROR, field end
  field = rawget(value, "ok")
  if type(field) == "string" then return STATUS, field end
  field = rawget(value, "double")
  if type(field) == "number" then return kinds.DOUBLE, format("%.17g", field) end
  field = rawget(value, "big_number")
  if type(field) == "string" then return kinds.BIG_NUMBER, field end
  field = rawget(value, "verbatim_string")
  if type(field) ~= "table" then return end
  local text_format, text = rawget(field, "format"), rawget(field, "string")
  if type(text_format) == "string" and type(text) == "string" then
    guard.check_time()
    return kinds.VERBATIM, sub(match(sub(text_format, 1, 3), "^[^%z]*") .. "   ", 1, 3) .. ":" .. text
  end
end

local function append_table(parts, count, value, depth)
  if depth > DEPTH_MAX then raise("reached lua stack limit") end
  local kind, payload = as_scalar(value)
  if kind then return append_extension(parts, count, kind, payload) end
  local map, set = rawget(value, "map"), rawget(value, "set")
  local header, size = count + 1, 0
  parts[header], count = "", header
  if type(map) == "table" then
    for key, item in next, map do
      count, size = append(parts, append(parts, count, key, depth + 1), item, depth + 1), size + 1
    end
    parts[header] = writer.map_header(size)
  elseif type(set) == "table" then
    for member in next, set do count, size = append(parts, count, member, depth + 1), size + 1 end
    parts[header] = writer.map_header(1) .. writer.extension_header(kinds.SET, 0) .. writer.array_header(size)
  else
    local item = rawget(value, 1)
    while item ~= nil do
      count, size = append(parts, count, item, depth + 1), size + 1
      item = rawget(value, size + 1)
    end
    parts[header] = writer.array_header(size)
  end
  return count
end

function append(parts, count, value, depth)
  local kind = type(value)
  if kind == "string" then
    parts[count + 1], parts[count + 2] = writer.string_header(#value), value
    return count + 2
  end
  if kind == "table" then return (append_table(parts, count, value, depth)) end
  if kind == "boolean" and is_resp3 then return append_extension(parts, count, kinds.BOOLEAN, value and "t" or "f") end
  if kind == "number" then
    parts[count + 1] = writer.integer(value > -2 ^ 63 and value < 2 ^ 63 and modf(value) or -2 ^ 63)
  else parts[count + 1] = value == true and "\1" or "\192" end
  return count + 1
end

local pack_reply = guard.codec(function(value)
  local parts, first, size = {}, 1, 0
  for last = 1, append(parts, 0, value, 0) do
    size = size + #parts[last]
    if size > PIECE_BYTES then
      guard.check_time()
      check_stack()
      if not python.add_reply_piece(concat(parts, "", first, last)) then guard.abort(kinds.MEMORY) end
      first, size = last + 1, 0
    end
  end
  return PACKED, concat(parts, "", first)
end)

-- Converts a result that is not a string or a number. A status, an error and a short flat array need no encoding.
local function convert_result(value)
  local count, size = 0, 0
  if type(value) ~= "table" then return pack_reply(value) end
  for key, item in next, value do
    local kind = type(item)
    count = count + 1
    if kind == "string" then
      if key == "err" then return ERROR, item end
      if key == "ok" and rawget(value, "err") == nil then return STATUS, item end
      size = size + #item
    elseif kind ~= "number" then return pack_reply(value) end
    if key ~= count or count > ITEMS_MAX or size > FLAT_BYTES_MAX then return pack_reply(value) end
  end
  if count == 0 then return pack_reply(value) end
  return LIST, unpack(value, 1, count)
end

return redis, convert_result
