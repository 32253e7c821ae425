-- Builds the environment that scripts see, and compiles and runs them. This file is executed once per runtime, with
-- Lua's full standard library. `python` holds the callbacks of machine.py, which never raise an exception.
local python, memory_max, kinds, name_bytes_max, first_seed, redis_version, has_server = ...
local error, type, pcall, xpcall, select, rawget, rawset = error, type, pcall, xpcall, select, rawget, rawset
local setfenv, loadstring, setmetatable, getmetatable = setfenv, loadstring, setmetatable, getmetatable
local sub, match, floor, concat, next = string.sub, string.match, math.floor, table.concat, next
local collectgarbage, pairs, unpack, tostring, tonumber = collectgarbage, pairs, unpack, tostring, tonumber

-- A script may keep half of memory_max. The rest covers what it allocates between two checks.
local KEPT_KIB_MAX = memory_max / 2 / 1024
-- Safety: Python copies each argument, even if all are the same Lua string, so their total size is limited.
local COPIED_BYTES_MAX = 2 * memory_max
local LIBRARY_ARGUMENTS_MAX = 2000
local UNLIMITED = math.huge

local function import(name, ...) return assert(loadstring(python.read(name), "=kvnode"))(...) end
local guard = import("guard.lua", python, kinds)
local arguments = import("arguments.lua")

-- A read-only table is an empty proxy. `targets` maps each proxy to the table behind it.
local targets = {}
local function check_writable(value)
  if targets[value] then error({err = "ERR Attempt to modify a readonly table"}, 0) end
end
local function refuse_write() error("Attempt to modify a readonly table", 2) end
local function read_only(target)
  local proxy = setmetatable({}, {__index = target, __newindex = refuse_write, __metatable = false})
  targets[proxy] = target
  return proxy
end

local function results_or_raise(ok, ...)
  if ok == nil then guard.abort((...)) end
  if not ok then error((...)) end
  return ...
end
local function identity(...) return ... end   -- Prevents a tail call, so that an error can find the script's line.

-- Wraps a function of functions.py. It receives strings and numbers, false for nil, and true for any other value.
local function python_function(name)
  return function(...)
    local values, count, size = {...}, select("#", ...), 0
    if count > LIBRARY_ARGUMENTS_MAX then error("too many arguments to '" .. name .. "'") end
    for i = 1, count do
      local value = values[i]
      local kind = type(value)
      if kind == "string" then size = size + #value
      elseif kind ~= "number" then values[i] = value ~= nil
      elseif value == 0 and 1 / value < 0 then values[i] = "-0" end   -- lupa would drop the sign.
    end
    if size > COPIED_BYTES_MAX then guard.abort(kinds.MEMORY) end
    guard.check_stack()
    if size > 1e4 then guard.check_time() end
    return identity(results_or_raise(python.library(name, unpack(values, 1, count))))
  end
end
local function python_library(names)
  local library = {}
  for name in names:gmatch("%S+") do library[name] = python_function(name) end
  return library
end
local bit = python_library("tobit bnot band bor bxor lshift rshift arshift rol ror bswap tohex")
local struct = python_library("pack unpack size")

local join = import("joining.lua", python, guard)
local cjson = import("json.lua", guard, arguments, join)
local cmsgpack, writer = import("msgpack.lua", python, guard, arguments, join)
local redis, converters, items_of =
  import("redis.lua", python, guard, kinds, writer, COPIED_BYTES_MAX, python_function("sha1hex"))
local major, minor, patch = match(redis_version, "(%d+).(%d+).(%d+)")
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = redis_version, major * 65536 + minor * 256 + patch

local function merge(library, overrides)
  local merged = {}
  for name, value in pairs(library) do merged[name] = value end
  for name, value in pairs(overrides) do merged[name] = value end
  return merged
end
local limited = import("limits.lua", memory_max / 2, check_writable, guard.check_time, arguments)
local strings = merge(string, import("patterns.lua", guard.check_time, arguments))
strings.rep, strings.upper, strings.lower, strings.reverse = limited.rep, limited.upper, limited.lower, limited.reverse
strings.gfind, strings.dump = strings.gmatch, nil
getmetatable("").__index = strings
getmetatable("").__metatable = false

-- Redis's random number generator. Its 48-bit state is kept in two halves. A seed lasts for the script that sets it.
local high, low = (0x1234AB + first_seed) % 2 ^ 24, 0xCD330E
local saved_high, saved_low
local function restore_seed()
  if saved_high then high, low, saved_high = saved_high, saved_low, nil end
end
local function seed(value)
  guard.reset_later(restore_seed)
  if not saved_high then saved_high, saved_low = high, low end
  value = arguments.int(value, 1, "randomseed") % 2 ^ 32
  high, low = floor(value / 256), value % 256 * 65536 + 0x330E
end
local function random(...)
  local count, first, last = select("#", ...), ...
  local product = low * 0xECE66D + 0xB
  high = (high * 0xECE66D + low * 0x5DE + floor(product / 2 ^ 24)) % 2 ^ 24
  low = product % 2 ^ 24
  local fraction = (high * 128 + floor(low / 2 ^ 17)) % 0x7FFFFFFF / 0x7FFFFFFF
  if count == 0 then return fraction end
  if count > 2 then error("wrong number of arguments") end
  first = arguments.int(first, 1, "random")
  if count == 1 then first, last = 1, first else last = arguments.int(last, 2, "random") end
  if last < first then error("bad argument #" .. count .. " to 'random' (interval is empty)") end
  return floor(fraction * (last - first + 1)) + first
end

local environment
local safe_code = python_function("safe_code")
local function load_source(source, name)
  if type(source) ~= "string" then arguments.reject(source, 1, "loadstring", "string") end
  if sub(source, 1, 1) == "\27" then return nil, "loading bytecode is not allowed" end
  local code, problem = safe_code(source)
  if problem then return nil, problem end
  -- Safety: Lua's parser copies the name up to its first NUL, and does not protect that copy from the collector.
  -- Cutting the name here makes the copy the same string as `name`, which keeps it alive.
  name = match(type(name) == "string" and name or source, "^[^%z]*")
  local f, message = guard.compile(code, name)
  if f then return setfenv(f, environment) end
  return nil, message
end

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, ipairs = ipairs, next = next, rawequal = rawequal,
  select = select, tonumber = tonumber, tostring = tostring, type = type, gcinfo = gcinfo,
  pcall = guard.pcall, xpcall = guard.xpcall, unpack = limited.unpack, loadstring = load_source,
  getmetatable = function(value) return getmetatable(value) or nil end,
  setmetatable = function(...) check_writable((...)) return setmetatable(...) end,
  rawset = function(...) check_writable((...)) return rawset(...) end,
  rawget = function(...) return rawget(targets[(...)] or (...), select(2, ...)) end,
  pairs = function(...)
    local target = targets[(...)]
    if not target then return pairs(...) end
    return function(_, key) return next(target, key) end, (...), nil
  end,
  collectgarbage = function(option) return option == "count" and collectgarbage("count") or 0 end,
  load = function(f, name)
    local parts = {}
    while true do
      local part = f()
      if not part or part == "" then break end
      parts[#parts + 1] = part
    end
    return load_source(concat(parts), name or "=(load)")
  end,
  string = read_only(strings), coroutine = read_only(guard.coroutine), redis = read_only(redis),
  math = read_only(merge(math, {random = random, randomseed = seed})),
  table = read_only(merge(table, {insert = limited.insert, remove = limited.remove, sort = limited.sort,
    concat = limited.concat, foreach = limited.foreach, foreachi = limited.foreachi})),
  os = read_only({
    clock = function() return python.now() end,
    time = function() return tonumber(redis.call("TIME")[1]) end,
  }),
  bit = read_only(bit), struct = read_only(struct), cmsgpack = read_only(cmsgpack), cjson = read_only(cjson),
}
environment = read_only(globals)
globals._G = environment
local strict = {__index = function(_, name)
  local hint = name == "server" and " (it needs cluster version 4)" or ""
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'" .. hint, 2)
end}
setmetatable(globals, strict)

-- The globals of libraries are `top_level_globals` while their top-level code runs, and otherwise those of scripts.
local registration, register_into = import("registration.lua", redis, name_bytes_max)
local top_level_globals = setmetatable({redis = read_only(setmetatable(registration, strict))}, strict)
local library_scope = {__index = globals, __newindex = refuse_write}
local library_environment = setmetatable({}, library_scope)

-- `server` is Valkey's name for `redis`. Only it has Valkey's constants, because scripts test `redis` for them.
if has_server then
  local valkey = {SERVER_NAME = "valkey", VALKEY_VERSION = "7.2.5", VALKEY_VERSION_NUM = 0x070205}
  globals.server = read_only(merge(redis, valkey))
  top_level_globals.server = read_only(setmetatable(merge(registration, valkey), strict))
end

local start, stop = guard.start, guard.stop

-- Python refers to compiled scripts by number, so that it holds no Lua objects for them.
local compiled = {}

-- Returns nothing, a syntax error, or the reason why compiling was aborted.
local function compile(number, source, deadline, is_library)
  start(deadline, UNLIMITED, 0)
  local ok, f, message = pcall(guard.compile, source, is_library and "@user_function" or "@user_script")
  stop()
  if not ok then return f end
  if not f then return message end
  compiled[number] = setfenv(f, is_library and library_environment or environment)
end
local function evict(number) compiled[number] = nil end

-- Returns KEYS and ARGV, given the number of keys and all the strings.
local function split_arguments(key_count, first, ...)
  if key_count == 1 then return {first}, {...} end
  if key_count == 0 then return {}, {first, ...} end
  return {unpack({first, ...}, 1, key_count)}, {select(key_count, ...)}
end

local error_line, error_chunk
local function record_position(value)
  error_line, error_chunk = guard.locate()
  return value
end

-- Returns the result for a script that raised the error `value` or was aborted.
local function failure(value)
  local abort_reason, line, chunk = stop(), error_line, error_chunk
  error_line, error_chunk = nil, nil
  if type(abort_reason) == "number" then return kinds.ABORTED, abort_reason end
  if type(value) == "table" then
    -- Safety: the limits are off here, so no metamethod of the script, such as __tostring, may run.
    value = rawget(value, "err")
    value = (type(value) == "string" or type(value) == "number") and value .. "" or "ERR unknown error"
  elseif type(value) == "userdata" and value ~= guard.null then error(value, 0)   -- lupa raises the Python exception.
  else value = "ERR " .. tostring(guard.relocate(value, line)) end
  if value == "ERR not enough memory" then return kinds.ABORTED, kinds.MEMORY end
  return kinds.FAILED, value, line, chunk
end
local function finish(ok, ...)
  if not ok then return failure((...)) end
  stop()
  return ...
end

-- Runs a compiled library's top-level code, and puts the table of its callbacks in its place.
local function register(number, deadline, kib_max)
  local callbacks, fields = {}, {}
  start(deadline, kib_max, 0)
  guard.enter_library()
  register_into(callbacks, fields)
  library_scope.__index = top_level_globals
  local ok, value = xpcall(compiled[number], record_position)
  library_scope.__index, compiled[number] = globals, callbacks
  register_into()
  if not ok then return failure(value) end
  return finish(pcall(cmsgpack.pack, fields))
end

-- Returns the number of a script that calls a library's function. Functions get KEYS and ARGV only as arguments.
local CALL_FUNCTION, selected_library, selected_name = 0, nil, nil
local function select_function(number, name)
  selected_library, selected_name = number, name
  return CALL_FUNCTION
end
compiled[CALL_FUNCTION] = function()
  local keys, argv = globals.KEYS, globals.ARGV
  globals.KEYS, globals.ARGV = nil, nil
  guard.enter_library()
  return compiled[selected_library][selected_name](keys, argv)
end

-- When there are too many keys and arguments for one call, Python passes them in pieces and enforces the limits itself.
local function reset_arguments()
  start(UNLIMITED, UNLIMITED, 0)
  globals.KEYS, globals.ARGV = {}, {}
end
local function add_arguments(name, offset, piece)
  local target = globals[name]
  for i = 1, #piece do target[offset + i] = piece[i] end
end

-- `size` is the memory that the arguments take, in bytes. `key_count` is nil after add_arguments.
local function run(number, deadline, size, key_count, ...)
  if key_count then globals.KEYS, globals.ARGV = split_arguments(key_count, ...) end
  start(deadline, KEPT_KIB_MAX, size / 1024)
  local ok, value = xpcall(compiled[number], record_position)
  globals.KEYS, globals.ARGV = false, false   -- Unlike nil, false keeps their slots in the table.
  if not ok then return failure(value) end
  local kind = type(value)
  local convert = converters[kind]
  if convert then return finish(pcall(convert, value)) end
  stop()
  if kind == "string" or kind == "number" then return value end
  return nil
end

-- C functions use the real globals as their environment, so those are removed.
for name in pairs(_G) do if name ~= "_G" then _G[name] = nil end end
return compile, reset_arguments, add_arguments, run, items_of,
  evict, stop, guard.set_baseline, register, select_function
