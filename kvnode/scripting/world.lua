-- What scripts see, which is the table `world` and nothing else; and running one. Executed once for each runtime, with all
-- that Lua has. `python` has functions that take and give strings and numbers, and never raise.
local python, memory_max, TIME, MEMORY, STATUS, ERROR, LIST, PACKED, ENDED, FAILED = ...
local error, type, pcall, xpcall, select, rawget, rawset, next = error, type, pcall, xpcall, select, rawget, rawset, next
local setfenv, loadstring, setmetatable, getmetatable, tostring = setfenv, loadstring, setmetatable, getmetatable, tostring
local sub, find, match, floor, tonumber, concat = string.sub, string.find, string.match, math.floor, tonumber, table.concat
local collectgarbage, pairs, unpack = collectgarbage, pairs, unpack

local function part(name, ...) return assert(loadstring(python.read(name), "=kvnode"))(...) end
local room = memory_max / 2048                      -- in KiB: the other half is for what comes between two hooks
local UNLIMITED = math.huge
local guard = part("guard.lua", python, TIME, MEMORY)
local arguments = part("arguments.lua")
guard.null = newproxy()

-- Tables that scripts can read and not change: an empty one before each
local sources = {}
local function check_writable(value)
  if sources[value] then error({err = "ERR Attempt to modify a readonly table"}, 0) end
end
local function refuse_write() error("Attempt to modify a readonly table", 2) end
local function sealed(source)
  local front = setmetatable({}, {__index = source, __newindex = refuse_write, __metatable = false})
  sources[front] = source
  return front
end

-- Safety: Python gets its own copy of each argument, even if all are the same Lua string, so their total size is limited.
local ARGUMENTS_MAX = 2000
local function check_crossing(size)
  if size > 2 * memory_max then guard.finish(MEMORY) end
  guard.check_stack()
end

local function pass(ok, ...)
  if ok == nil then guard.finish((...)) end
  if not ok then error((...)) end
  return ...
end
local function keep(...) return ... end              -- not a tail call, so that an error finds the line of the script

-- What Python does: it gets strings and numbers, never a table or a function. nil crosses as false, and the rest as true.
local function foreign(name)
  return function(...)
    local values, count, size = {...}, select("#", ...), 0
    if count > ARGUMENTS_MAX then error("too many arguments to '" .. name .. "'") end
    for i = 1, count do
      local value = values[i]
      local kind = type(value)
      if kind == "string" then size = size + #value
      elseif kind ~= "number" then values[i] = value ~= nil
      elseif value == 0 and 1 / value < 0 then values[i] = "-0" end   -- lupa would drop the sign.
    end
    check_crossing(size)
    if size > 1e4 then guard.look() end
    return keep(pass(python.library(name, unpack(values, 1, count))))
  end
end
local function foreigners(names)
  local found = {}
  for name in names:gmatch("%S+") do found[name] = foreign(name) end
  return found
end
local bit = foreigners("tobit bnot band bor bxor lshift rshift arshift rol ror bswap tohex")
local struct = foreigners("pack unpack size")

local cmsgpack, packing = part("msgpack.lua",
  function(value)
    local short = struct.pack(">f", value)
    return struct.unpack(">f", short) == value and "\202" .. short or "\203" .. struct.pack(">d", value)
  end,
  function(bytes) return (struct.unpack(#bytes == 4 and ">f" or ">d", bytes)) end, arguments)
local redis, pack_reply, reset = part("redis.lua", python, guard, packing,
  {STATUS = STATUS, ERROR = ERROR, LIST = LIST, PACKED = PACKED, ENDED = ENDED}, check_crossing, foreign("sha1hex"))

local function copy(source, changed)
  local target = {}
  for name, value in pairs(source) do target[name] = value end
  for name, value in pairs(changed) do target[name] = value end
  return target
end
local limited = part("limits.lua", memory_max / 2, check_writable, guard.look, arguments)
local strings = copy(string, part("patterns.lua", guard.look, arguments))
strings.rep, strings.upper, strings.lower, strings.reverse = limited.rep, limited.upper, limited.lower, limited.reverse
strings.gfind, strings.dump = strings.gmatch, nil
getmetatable("").__index = strings
getmetatable("").__metatable = false

-- The numbers that Redis gives: 48 bits, in two halves. A seed holds for the script that sets it.
local high, low = 0x1234AB, 0xCD330E
local high_before, low_before
local function seed(value)
  if not high_before then high_before, low_before = high, low end
  value = arguments.int(value, 1, "randomseed") % 2 ^ 32
  high, low = floor(value / 256), value % 256 * 65536 + 0x330E
end
local function random(...)
  local count, first, last = select("#", ...), ...
  local product = low * 0xECE66D + 0xB
  high = (high * 0xECE66D + low * 0x5DE + floor(product / 2 ^ 24)) % 2 ^ 24
  low = product % 2 ^ 24
  local part_of_one = (high * 128 + floor(low / 2 ^ 17)) % 0x7FFFFFFF / 0x7FFFFFFF
  if count == 0 then return part_of_one end
  if count > 2 then error("wrong number of arguments") end
  first = arguments.int(first, 1, "random")
  if count == 1 then first, last = 1, first else last = arguments.int(last, 2, "random") end
  if last < first then error("bad argument #" .. count .. " to 'random' (interval is empty)") end
  return floor(part_of_one * (last - first + 1)) + first
end

local world
local refusal = foreign("refusal")
local function chunk(text, name)
  if type(text) ~= "string" then error("bad argument #1 to 'loadstring' (string expected, got " .. type(text) .. ")") end
  if sub(text, 1, 1) == "\27" then return nil, "loading bytecode is not allowed" end
  local wrong = refusal(text)
  if wrong then return nil, wrong end
  -- Lua's parser keeps the name only up to the first NUL, and nothing else may hold that: here `name` does.
  name = match(type(name) == "string" and name or text, "^[^%z]*")
  local f, complaint = guard.compile(text, name)
  if f then return setfenv(f, world) end
  return nil, complaint
end

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, ipairs = ipairs, next = next, pcall = guard.pcall, xpcall = guard.xpcall,
  rawequal = rawequal, select = select, tonumber = tonumber, tostring = tostring, type = type, unpack = limited.unpack,
  loadstring = chunk, gcinfo = gcinfo,
  getmetatable = function(value) return getmetatable(value) or nil end,
  setmetatable = function(...) check_writable((...)) return setmetatable(...) end,
  rawset = function(...) check_writable((...)) return rawset(...) end,
  rawget = function(...) return rawget(sources[(...)] or (...), select(2, ...)) end,
  pairs = function(...)
    local source = sources[(...)]
    if not source then return pairs(...) end
    return function(_, key) return next(source, key) end, (...), nil
  end,
  collectgarbage = function(what) return what == "count" and collectgarbage("count") or 0 end,
  load = function(f, name)
    local parts = {}
    while true do
      local text = f()
      if not text or text == "" then break end
      parts[#parts + 1] = text
    end
    return chunk(concat(parts), name or "=(load)")
  end,
  string = sealed(strings), coroutine = sealed(guard.coroutine), redis = sealed(redis),
  math = sealed(copy(math, {random = random, randomseed = seed})),
  table = sealed(copy(table, {insert = limited.insert, remove = limited.remove, sort = limited.sort, concat = limited.concat,
    foreach = limited.foreach, foreachi = limited.foreachi})),
  os = sealed({clock = function() return python.now() end, time = function() return tonumber(redis.call("TIME")[1]) end}),
  bit = sealed(bit), struct = sealed(struct), cmsgpack = sealed(cmsgpack), cjson = sealed(part("json.lua", guard.null)),
}
world = sealed(globals)
globals._G = world
setmetatable(globals, {__index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end})

-- Compiled scripts by their numbers: were they given to Python, each would be an object of Lua's there.
local functions = {}
local function compile(number, text, deadline)
  guard.start(deadline, UNLIMITED, 0)
  local ok, f, wrong = pcall(guard.compile, text, "@user_script")
  guard.stop()
  if not ok then return f end
  if not f then return wrong end
  functions[number] = setfenv(f, world)
end
local function forget(number) functions[number] = nil end

local function first(key, ...) return {key}, {...} end
local function split(count, ...)
  if count == 1 then return first(...) end
  local keys, argv = {}, {...}
  if count > 0 then
    local size = #argv
    for i = 1, count do keys[i] = argv[i] end
    for i = 1, size do argv[i] = argv[i + count] end
  end
  return keys, argv
end

local line, source
local function blame(value)
  line, source = guard.place()
  return value
end

-- What Python gets of a script that did not end well, by itself or otherwise
local function failed(value)
  local ending = guard.stop()
  if type(ending) == "number" then return ENDED, ending end
  if type(value) == "table" then
    -- Safety: the limits are off here, so no metamethod of the script, such as __tostring, may run.
    value = rawget(value, "err")
    value = (type(value) == "string" or type(value) == "number") and value .. "" or "ERR unknown error"
  elseif type(value) == "userdata" and value ~= guard.null then error(value, 0)   -- back into Python, whose it is
  else value = "ERR " .. tostring(guard.tidy(value, line)) end
  if value == "ERR not enough memory" then return ENDED, MEMORY end
  return FAILED, value, line, source
end
local function finished(ok, ...)
  if not ok then return failed((...)) end
  guard.stop()
  return ...
end

-- When there are too many keys and arguments for one call, Python passes them in pieces and enforces the limits itself.
local function reset_arguments()
  guard.start(UNLIMITED, UNLIMITED, 0)
  globals.KEYS, globals.ARGV = {}, {}
end
local function add_arguments(name, offset, ...)
  local target, piece = globals[name], {...}
  for i = 1, #piece do target[offset + i] = piece[i] end
end

-- `size` is the memory that the arguments take, in bytes. `count` is the number of keys, or nil after add_arguments.
local function run(number, deadline, size, count, ...)
  if count then globals.KEYS, globals.ARGV = split(count, ...) end
  if high_before then high, low, high_before = high_before, low_before, nil end
  line, source = nil, nil
  reset()
  guard.start(deadline, room, size / 1024)
  local ok, value = xpcall(functions[number], blame)
  globals.KEYS, globals.ARGV = nil, nil
  local kind = type(value)
  if ok and kind == "table" then
    local text = rawget(value, "err")
    if type(text) == "string" then guard.stop() return ERROR, text end
    return finished(pcall(pack_reply, value))
  end
  if not ok then return failed(value) end
  guard.stop()
  if kind == "string" or kind == "number" or value == true then return value end
  return nil
end

for name in pairs(_G) do if name ~= "_G" then _G[name] = nil end end   -- also what C functions see
return compile, reset_arguments, add_arguments, run, forget, guard.stop, guard.set_baseline
