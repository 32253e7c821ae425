-- What is C in Lua's libraries and could run for long, or past its own stack, with the arguments that make it do so.
local size_max, check_writable, look, arguments = ...
local int, reject = arguments.int, arguments.reject
local rep, upper, lower, reverse = string.rep, string.upper, string.lower, string.reverse
local sort, concat, unpack = table.sort, table.concat, unpack
local type, tonumber, error, select, next = type, tonumber, error, select, next
local rawget, rawset, floor = rawget, rawset, math.floor
local RESULTS_MAX = 8000
local LONG = 1e5           -- bytes that take C some tenth of a millisecond: after that the clock is looked at

local limited = {}

function limited.rep(...)
  local text, count = ...
  if type(text) == "number" then text = text .. "" end
  if type(text) ~= "string" or not tonumber(count) then return rep(...) end
  count = tonumber(count)
  if not (count >= 1) then return "" end          -- Safety: C would wrap a negative count to a positive one.
  local size = (#text > 0 and #text or 1) * count
  if size > size_max then error("resulting string too large") end
  if size < LONG then return rep(text, count) end
  look()
  if count < 1000 then return rep(text, count) end
  -- C appends one after the other, a byte at a time if it must: so it gets blocks.
  count = floor(count)
  return rep(rep(text, 1000), floor(count / 1000)) .. rep(text, count % 1000)
end

local function seen(text)
  if #text > LONG then look() end
  return text
end
function limited.upper(...) return seen(upper(...)) end
function limited.lower(...) return seen(lower(...)) end
function limited.reverse(...) return seen(reverse(...)) end
function limited.concat(...) return seen(concat(...)) end

-- Lua 5.1 counts the results in 32 bits, which overflow.
function limited.unpack(...)
  local list, first, last = ...
  if type(list) == "table" then
    first, last = int(first, 2, "unpack", 1), int(last, 3, "unpack", #list)
    if not (last - first < RESULTS_MAX) then error("too many results to unpack") end
    return unpack(list, first, last)
  end
  return unpack(...)
end

function limited.insert(...)
  local list, place, value = ...
  local count = select("#", ...)
  if type(list) ~= "table" then error("bad argument #1 to 'insert' (table expected, got " .. (count > 0 and type(list) or "no value") .. ")") end
  check_writable(list)
  if count == 2 then rawset(list, #list + 1, place) return end
  if count ~= 3 then error("wrong number of arguments to 'insert'") end
  place = int(place, 2, "insert")
  for i = #list, place, -1 do rawset(list, i + 1, rawget(list, i)) end
  rawset(list, place, value)
end

function limited.remove(...)
  local list, place = ...
  if type(list) ~= "table" then error("bad argument #1 to 'remove' (table expected, got " .. type(list) .. ")") end
  local size = #list
  place = place == nil and size or int(place, 2, "remove")
  if place < 1 or place > size then return end
  local value = rawget(list, place)
  for i = place, size - 1 do rawset(list, i, rawget(list, i + 1)) end
  rawset(list, size, nil)
  return value
end

-- With a comparison in Lua, in which the hook comes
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
