-- Interruptible versions of find, match, gmatch and gsub. The hook does not run inside Lua's C matcher, which can take
-- years for some patterns on a short subject. So C is used only when it is certain to be fast. Otherwise a matcher in
-- Lua gives the same results, about 30 times more slowly.
local check_time, arguments = ...
local find, match, gmatch, gsub = string.find, string.match, string.gmatch, string.gsub
local sub, byte, char = string.sub, string.byte, string.char
local concat, floor, type, error = table.concat, math.floor, type, error
local tostring, tonumber, unpack, getmetatable = tostring, tonumber, unpack, getmetatable

local PATTERN_BYTES_MAX = 1000    -- The C matcher can recurse once per byte of the pattern.
local STEPS_MAX = 2e7       -- The most steps in one C call, which take some tens of milliseconds.
local CAPTURES_MAX = 32

-- A parsed pattern is a list of items {kind, set, repetition}. `set` maps each byte to whether it matches.
local OPEN, CLOSE, POSITION_CAPTURE, BALANCE, FRONTIER, BACK_REFERENCE = 1, 2, 3, 4, 5, 6
local END, SINGLE, MALFORMED = 7, 8, 9

local sets, set_count = {}, 0
local function set_of(class)
  local set = sets[class]
  if set then return set end
  if set_count > 100 then sets, set_count = {}, 0 end
  set = {}
  local pattern = "^" .. class .. "$"       -- The final anchor keeps a class of "$" literal.
  for code = 0, 255 do set[code] = find(char(code), pattern) ~= nil end
  sets[class], set_count = set, set_count + 1
  return set
end

-- Returns the last position of the character class that starts at `at`.
local function class_end(p, at)
  local letter = sub(p, at, at)
  if letter == "%" then return at + 1 end
  if letter ~= "[" then return at end
  at = at + 1
  if sub(p, at, at) == "^" then at = at + 1 end
  repeat                                    -- A leading ] is a member of the set.
    if sub(p, at, at) == "%" then at = at + 1 end
    at = at + 1
  until at > #p or sub(p, at, at) == "]"
  return at
end

-- Lua 5.1 reads a pattern only up to its first NUL.
local function before_nul(p)
  local at = find(p, "\0", 1, true)
  return at and sub(p, 1, at - 1) or p
end

local function is_literal(p) return not find(before_nul(p), "[%^$*+?.([%%-]") end

-- As in Lua, a malformed item is an error only when the matcher reaches it.
local function class_item(kind, p, first, last, repetition)
  if last <= #p then return {kind, set_of(sub(p, first, last)), repetition} end
  local problem = sub(p, first, first) == "%" and "ends with '%'" or "missing ']'"
  return {MALFORMED, "malformed pattern (" .. problem .. ")"}
end

local function parse(p)
  p = before_nul(p)
  local items, at = {}, 1
  local is_anchored = sub(p, 1, 1) == "^"
  if is_anchored then at = 2 end
  while at <= #p do
    local letter, two = sub(p, at, at), sub(p, at, at + 1)
    local item
    if two == "()" then item, at = {POSITION_CAPTURE}, at + 2
    elseif letter == "(" then item, at = {OPEN}, at + 1
    elseif letter == ")" then item, at = {CLOSE}, at + 1
    elseif two == "%b" and at + 3 > #p then item, at = {MALFORMED, "unbalanced pattern"}, #p + 1
    elseif two == "%f" and sub(p, at + 2, at + 2) ~= "[" then
      item, at = {MALFORMED, "missing '[' after '%f' in pattern"}, #p + 1
    elseif two == "%b" then item, at = {BALANCE, byte(p, at + 2), byte(p, at + 3)}, at + 4
    elseif two == "%f" then
      local last = class_end(p, at + 2)
      item, at = class_item(FRONTIER, p, at + 2, last), last + 1
    elseif find(two, "^%%%d") then item, at = {BACK_REFERENCE, tonumber(sub(two, 2))}, at + 2
    elseif letter == "$" and at == #p then item, at = {END}, at + 1
    else
      local last = class_end(p, at)
      local repetition = match(p, "^[*+?-]", last + 1)
      item, at = class_item(SINGLE, p, at, last, repetition), last + 1 + (repetition and 1 or 0)
    end
    items[#items + 1] = item
  end
  return items, is_anchored
end

-- Returns the longest subject that C may match against `p`. Each repetition that is followed by another item can
-- backtrack over the whole subject, which multiplies the steps by the subject's length.
local function subject_limit(p)
  local items, is_anchored = parse(p)
  local power, pending = is_anchored and 0 or 1, 0
  for i = 1, #items do
    local kind = items[i][1]
    if kind ~= CLOSE then
      power, pending = power + pending, 0
      -- Safety: %b and back references can scan the whole subject and then fail, even at the end of a pattern.
      if kind == BALANCE or kind == BACK_REFERENCE then power = power + 1
      elseif items[i][3] then pending = 1 end
    end
  end
  return (STEPS_MAX / (#p + 1)) ^ (1 / (power > 1 and power or 1))
end

local subject_limits, limit_count = {}, 0
local function is_fast(s, p)
  if #s < 20 and #p < 12 then return true end
  local limit = subject_limits[p]
  if not limit then
    if #p > PATTERN_BYTES_MAX then
      if not is_literal(p) then error("pattern too complex") end
      check_time()
      return #s * #p < STEPS_MAX
    end
    limit = subject_limit(p)
    if limit_count > 200 then subject_limits, limit_count = {}, 0 end
    subject_limits[p], limit_count = limit, limit_count + 1
  end
  if #s * 16 > limit then check_time() end
  return #s <= limit
end

-- The matcher follows Lua's lstrlib.c. Its functions return the position after the match, or nil. `captures` holds
-- {start, size} for each capture, and the size is OPENED until the capture is closed.
local OPENED, POSITION = -1, -2

local function balanced(s, at, opening, closing)
  if byte(s, at) ~= opening then return nil end
  local depth = 1
  for i = at + 1, #s do
    local code = byte(s, i)
    if code == closing then
      depth = depth - 1
      if depth == 0 then return i + 1 end
    elseif code == opening then depth = depth + 1 end
  end
end

local function match_at(s, at, items, i, captures)
  while true do
    local item = items[i]
    if not item then return at end
    local kind, set, repetition = item[1], item[2], item[3]
    if kind == SINGLE then
      local code = byte(s, at)
      if not repetition then
        if not (code and set[code]) then return nil end
        at = at + 1
      elseif repetition == "-" then
        while true do
          local stop = match_at(s, at, items, i + 1, captures)
          if stop then return stop end
          code = byte(s, at)
          if not (code and set[code]) then return nil end
          at = at + 1
        end
      else
        local last, limit = at, repetition == "?" and at + 1 or #s + 1
        while last < limit and set[byte(s, last) or -1] do last = last + 1 end
        for after = last, repetition == "+" and at + 1 or at, -1 do
          local stop = match_at(s, after, items, i + 1, captures)
          if stop then return stop end
        end
        return nil
      end
    elseif kind == OPEN or kind == POSITION_CAPTURE then
      if #captures == CAPTURES_MAX then error("too many captures") end
      captures[#captures + 1] = {at, kind == OPEN and OPENED or POSITION}
      local stop = match_at(s, at, items, i + 1, captures)
      if not stop then captures[#captures] = nil end
      return stop
    elseif kind == CLOSE then
      local open = #captures
      while open > 0 and captures[open][2] ~= OPENED do open = open - 1 end
      if open == 0 then error("invalid pattern capture") end
      captures[open][2] = at - captures[open][1]
      local stop = match_at(s, at, items, i + 1, captures)
      if not stop then captures[open][2] = OPENED end
      return stop
    elseif kind == BALANCE then
      at = balanced(s, at, item[2], item[3])
      if not at then return nil end
    elseif kind == FRONTIER then
      if set[byte(s, at - 1) or 0] or not set[byte(s, at) or 0] then return nil end
    elseif kind == BACK_REFERENCE then
      local earlier = captures[set]
      if not earlier or earlier[2] == OPENED then error("invalid capture index") end
      if earlier[2] == POSITION then return nil end
      local text = sub(s, earlier[1], earlier[1] + earlier[2] - 1)
      if sub(s, at, at + #text - 1) ~= text then return nil end
      at = at + #text
    elseif kind == MALFORMED then error(item[2])
    elseif at ~= #s + 1 then return nil end   -- The kind is END.
    i = i + 1
  end
end

-- Finds the first match from `at` on. Returns its start, the position after it and its captures. An unfinished capture
-- is false.
local function search(s, items, is_anchored, at)
  repeat
    local captures = {}
    local stop = match_at(s, at, items, 1, captures)
    if stop then
      for i = 1, #captures do
        local start, size = captures[i][1], captures[i][2]
        captures[i] = size ~= OPENED and (size == POSITION and start or sub(s, start, start + size - 1))
      end
      return at, stop, captures
    end
    at = at + 1
  until is_anchored or at > #s + 1
end

local function all_captures(captures)
  for i = 1, #captures do
    if not captures[i] then error("unfinished capture") end
  end
  return unpack(captures)
end

local function one_capture(whole, captures, index)
  if index <= #captures then return captures[index] or error("unfinished capture") end
  return index == 1 and whole or error("invalid capture index")
end

local function start_position(s, init, name)
  init = arguments.long(init, 3, name, 1)
  if init < 0 then init = #s + init + 1 end
  return init < 1 and 1 or init > #s + 1 and #s + 1 or init
end

-- Searches for plain text in pieces of the subject, and checks the clock between them.
local function find_plain(s, text, init)
  local size = floor(STEPS_MAX / #text) + 1
  for from = init, #s - #text + 1, size do
    check_time()
    local at = find(sub(s, from, from + size + #text - 2), text, 1, true)
    if at then return from + at - 1, from + at + #text - 2 end
  end
  return nil
end

local slow = {}

function slow.find(s, p, init, is_plain)
  local position = start_position(s, init, "find")
  if p ~= "" and (is_plain or is_literal(p)) then return find_plain(s, p, position) end
  local items, is_anchored = parse(p)
  local start, stop, captures = search(s, items, is_anchored, position)
  if not start then return nil end
  return start, stop - 1, all_captures(captures)
end

function slow.match(s, p, init)
  local items, is_anchored = parse(p)
  local start, stop, captures = search(s, items, is_anchored, start_position(s, init, "match"))
  if not start then return nil end
  if #captures == 0 then return sub(s, start, stop - 1) end
  return all_captures(captures)
end

-- In gmatch a leading "^" is not an anchor.
local function unanchored(p) return sub(p, 1, 1) == "^" and "%" .. p or p end

function slow.gmatch(s, p)
  local items, at = parse(unanchored(p)), 1
  return function()
    if at > #s + 1 then return end
    local start, stop, captures = search(s, items, false, at)
    if not start then at = #s + 2 return end
    at = stop > start and stop or stop + 1
    if #captures == 0 then return sub(s, start, stop - 1) end
    return all_captures(captures)
  end
end

local function replacement(whole, captures, repl)
  local value
  if type(repl) == "table" then value = repl[one_capture(whole, captures, 1)]
  elseif type(repl) == "function" then
    if #captures == 0 then value = repl(whole) else value = repl(all_captures(captures)) end
  else
    return (gsub(repl, "%%(.?)", function(letter)
      if letter == "" then return "\0" end      -- C reads the terminator after a final "%".
      if letter == "0" then return whole end
      local index = tonumber(letter)
      if not index then return letter end
      return one_capture(whole, captures, index)
    end))
  end
  if not value then return whole end
  if type(value) ~= "string" and type(value) ~= "number" then
    error("invalid replacement value (a " .. type(value) .. ")")
  end
  return value
end

function slow.gsub(s, p, repl, count_max)
  local items, is_anchored = parse(p)
  local parts, at, count = {}, 1, 0
  count_max = arguments.int(count_max, 4, "gsub", #s + 1)
  gsub("", "x", repl)                       -- This raises if `repl` has the wrong type.
  while count < count_max do
    local start, stop, captures = search(s, items, is_anchored, at)
    if not start then break end
    count = count + 1
    parts[#parts + 1] = sub(s, at, start - 1)
    parts[#parts + 1] = replacement(sub(s, start, stop - 1), captures, repl)
    at = stop
    if stop == start then
      parts[#parts + 1] = sub(s, at, at)
      at = at + 1
    end
    if at > #s + 1 or is_anchored then break end
  end
  parts[#parts + 1] = sub(s, at)
  return concat(parts), count
end

-- Prevents a tail call, so that an error can find the script's line.
local function identity(...) return ... end

-- Returns a function that calls the C version unless that could be slow. C also reports arguments of the wrong type.
local function choose(native, interruptible, is_bounded)
  return function(s, p, third, fourth)
    if type(s) == "number" then s = tostring(s) end
    if type(p) == "number" then p = tostring(p) end
    if type(s) ~= "string" or type(p) ~= "string" or is_bounded(s, p, third, fourth) then
      if fourth ~= nil then return native(s, p, third, fourth) end
      if third ~= nil then return native(s, p, third) end
      return native(s, p)
    end
    return identity(interruptible(s, p, third, fourth))
  end
end

local function is_fast_find(s, p, _, is_plain)
  if not is_plain then return is_fast(s, p) end
  if #s * #p * 16 > STEPS_MAX then check_time() end
  return #s * #p < STEPS_MAX
end

local function is_fast_gmatch(s, p) return is_fast(s, unanchored(p)) end

-- Safety: C scans the replacement once per match. With empty captures that takes time without taking memory.
local function is_fast_gsub(s, p, repl)
  if type(repl) == "string" and #s * #repl * 16 > STEPS_MAX then
    check_time()
    local _, references = gsub(repl, "%%%d", "")
    if #s * references > STEPS_MAX then return false end
  end
  return is_fast(s, p)
end

-- A failing iterator repeats its whole search at every call, so the clock is checked then.
local function checked_end(...)
  if not ... then check_time() end
  return ...
end
local function native_gmatch(s, p)
  local iterator = gmatch(s, p)
  if #tostring(s) < 20 and #tostring(p) < 12 then return iterator end
  return function() return checked_end(iterator()) end
end

-- Safety: a callback or an __index metamethod may be a C function. It is called from Lua, where the hook runs.
local function native_gsub(s, p, repl, count_max)
  local inner = repl
  if type(repl) == "function" then repl = function(...) return inner(...) end
  elseif type(repl) == "table" and getmetatable(repl) ~= nil then repl = function(key) return inner[key] end end
  return gsub(s, p, repl, count_max)
end

return {
  find = choose(find, slow.find, is_fast_find),
  match = choose(match, slow.match, is_fast),
  gmatch = choose(native_gmatch, slow.gmatch, is_fast_gmatch),
  gsub = choose(native_gsub, slow.gsub, is_fast_gsub),
}, slow
