-- Replaces the C functions of Lua's libraries that some arguments could make run for long or overflow their stack.
local size_max, check_writable, check_time, arguments = ...
local int, reject = arguments.int, arguments.reject
local rep, upper, lower, reverse = string.rep, string.upper, string.lower, string.reverse
local sort, concat, unpack = table.sort, table.concat, unpack
local type, tonumber, error, select, next = type, tonumber, error, select, next
local rawget, rawset, floor = rawget, rawset, math.floor
local RESULTS_MAX = 8000
local LONG_BYTES = 1e5   -- C takes about 0.1 ms for a string of this size. The clock is checked for longer ones.

local limited = {}

function limited.rep(...)
  local text, count = ...
  if type(text) == "number" then text = text .. "" end
  if type(text) ~= "string" or not tonumber(count) then return rep(...) end
  count = tonumber(count)
  if not (count >= 1) then return "" end          -- Safety: C would wrap a negative count to a positive one.
  local size = (#text > 0 and #text or 1) * count
  if size > size_max then error("resulting string too large") end
  if size < LONG_BYTES then return rep(text, count) end
  check_time()
  if count < 1000 then return rep(text, count) end
  -- C copies the string once per repetition, which is slow for short strings, so this repeats larger blocks.
  count = floor(count)
  return rep(rep(text, 1000), floor(count / 1000)) .. rep(text, count % 1000)
end

local function checked(text)
  if #text > LONG_BYTES then check_time() end
  return text
end
function limited.upper(...) return checked(upper(...)) end
function limited.lower(...) return checked(lower(...)) end
function limited.reverse(...) return checked(reverse(...)) end
function limited.concat(...) return checked(concat(...)) end

-- Safety: Lua 5.1 counts the results in 32 bits, and writes past its stack if that count overflows.
function limited.unpack(...)
  local list, first, last = ...
  if type(list) == "table" then
    if first == nil and last == nil and #list <= RESULTS_MAX then return unpack(list) end
    first, last = int(first, 2, "unpack", 1), int(last, 3, "unpack", #list)
    if not (last - first < RESULTS_MAX) then error("too many results to unpack") end
    return unpack(list, first, last)
  end
  return unpack(...)
end

function limited.insert(...)
  local list, position, value = ...
  local count = select("#", ...)
  if count == 0 then error("bad argument #1 to 'insert' (table expected, got no value)") end
  if type(list) ~= "table" then reject(list, 1, "insert", "table") end
  check_writable(list)
  if count == 2 then rawset(list, #list + 1, position) return end
  if count ~= 3 then error("wrong number of arguments to 'insert'") end
  position = int(position, 2, "insert")
  for i = #list, position, -1 do rawset(list, i + 1, rawget(list, i)) end
  rawset(list, position, value)
end

function limited.remove(...)
  local list, position = ...
  if type(list) ~= "table" then reject(list, 1, "remove", "table") end
  local size = #list
  position = position == nil and size or int(position, 2, "remove")
  if position < 1 or position > size then return end
  local value = rawget(list, position)
  for i = position, size - 1 do rawset(list, i, rawget(list, i + 1)) end
  rawset(list, size, nil)
  return value
end

-- The comparison is always a Lua function, so that the hook runs during the sort.
function limited.sort(list, is_less)
  if is_less == nil then return sort(list, function(a, b) return a < b end) end
  if type(is_less) ~= "function" then return sort(list, is_less) end
  return sort(list, function(a, b) return is_less(a, b) end)
end

function limited.foreach(list, visit)
  if type(list) ~= "table" then reject(list, 1, "foreach", "table") end
  if type(visit) ~= "function" then reject(visit, 2, "foreach", "function") end
  for key, value in next, list do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function limited.foreachi(list, visit)
  if type(list) ~= "table" then reject(list, 1, "foreachi", "table") end
  if type(visit) ~= "function" then reject(visit, 2, "foreachi", "function") end
  for i = 1, #list do
    local result = visit(i, rawget(list, i))
    if result ~= nil then return result end
  end
end

return limited
