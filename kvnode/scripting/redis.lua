-- The `redis` library, and the conversion of a script's result to a reply. values.py describes both formats.
local python, guard, kinds, writer, copied_bytes_max, sha1hex = ...
local command, wide_command, check_stack, probe = python.command, python.wide_command, guard.check_stack, guard.probe
local error, type, select, rawget, next, unpack = error, type, select, rawget, next, unpack
local format, match, find, sub = string.format, string.match, string.find, string.sub
local modf, concat, tonumber, getmetatable, gcinfo = math.modf, table.concat, tonumber, getmetatable, gcinfo
local STATUS, ERROR, LIST, PACKED, ABORTED = kinds.STATUS, kinds.ERROR, kinds.LIST, kinds.PACKED, kinds.ABORTED

local ARGUMENTS_MAX = 30          -- The most arguments of one call into Python. lupa's cost grows with their square.
local ITEMS_MAX = 200             -- The most items of a result that is returned to Python as separate values.
local NESTED_ITEMS = 2            -- What a nested array adds to them. This keeps the depth below DEPTH_MAX.
local FLAT_BYTES_MAX = 16777216   -- The most bytes in such a result. Python copies a repeated string each time.
local PIECE_BYTES = 262144        -- A longer reply is handed to Python in pieces, so that Lua never holds a copy of it.
local LOG_BYTES_MAX = 1024        -- A longer message is truncated, as in Redis.
local DEPTH_MAX = 100
local BAD_ARGUMENT, NO_ARGUMENTS = kinds.BAD_ARGUMENT, kinds.NO_ARGUMENTS
-- Safety: with less memory in use, any values may be passed to Python unchecked. ARGUMENTS_MAX strings then cannot
-- exceed copied_bytes_max, and Lua has space for the reference that lupa creates to a value such as a table.
local SMALL_HEAP_KIB = copied_bytes_max / ARGUMENTS_MAX / 1024 - 1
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

-- Runs a command if there are many arguments or they may be large.
local function checked_command(...)
  local count, size = select("#", ...), 0
  if count > ARGUMENTS_MAX then return call_wide(wide_command, ...) end
  local arguments = {...}
  for i = 1, count do
    local kind = type(arguments[i])
    if kind == "string" then size = size + #arguments[i]
    elseif kind ~= "number" then return nil, ERROR, BAD_ARGUMENT end
  end
  if size > copied_bytes_max then guard.abort(kinds.MEMORY) end
  check_stack()
  return command(...)
end

-- Returns redis.call or redis.pcall, which differ in what they do with an error reply. This is the hot path.
local function command_runner(on_error)
  local function convert(value, kind, ...)
    if not kind then return value end
    if kind == LIST then return {...} end
    if kind == STATUS then return {ok = ...} end
    if kind == ABORTED then guard.abort(...) end
    return (on_error({err = ...}))
  end
  return function(...)
    if select("#", ...) <= ARGUMENTS_MAX and probe.used_kib < SMALL_HEAP_KIB then return (convert(command(...))) end
    return (convert(checked_command(...)))
  end
end

local redis = {
  call = command_runner(error),
  pcall = command_runner(function(reply) return reply end),
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_ALL = 3, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_NONE = 0,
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

-- Subtracts a table's items and bytes from the given allowances, and returns the rest. Returns nothing unless they
-- suffice and the table is an array of strings, numbers, RESP2 booleans and such arrays.
local function measure_array(array, items, bytes)
  if getmetatable(array) ~= nil then return end   -- Safety: indexing must not run the script's code.
  items = items - #array
  if items < 0 or array.ok or array.err or array.map or array.set then return end
  if array.double or array.big_number or array.verbatim_string then return end
  for i = 1, #array do
    local item = array[i]
    local kind = type(item)
    if kind == "string" then bytes = bytes - #item
    elseif kind ~= "number" and (kind ~= "boolean" or is_resp3) then
      if kind ~= "table" or gcinfo() >= SMALL_HEAP_KIB then return end
      items, bytes = measure_array(item, items - NESTED_ITEMS, bytes)
      if not items then return end
    end
  end
  if bytes >= 0 then return items, bytes end
end

-- Python calls this for each nested array of a LIST.
local function items_of(array) return LIST, #array, unpack(array) end

-- A status, an error and a small array need no encoding.
local function convert_table(value)
  if measure_array(value, ITEMS_MAX, FLAT_BYTES_MAX) then return LIST, #value, unpack(value) end
  local kind, text = as_scalar(value)
  if kind == STATUS or kind == ERROR then return kind, text end
  return pack_reply(value)
end

return redis, {table = convert_table, boolean = pack_reply}, items_of
