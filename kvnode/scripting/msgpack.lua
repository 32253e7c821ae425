-- cmsgpack: MessagePack as Redis's scripts have it. Tables cross the border to Python in it, too, since a script can be
-- ended while it packs and unpacks, and cannot while Python does.
local from_number, to_number, arguments = ...    -- (number) -> its code and bytes, (4 or 8 bytes) -> number
local byte, char, sub, floor, concat = string.byte, string.char, string.sub, math.floor, table.concat
local type, error, select, next, rawget, unpack = type, error, select, next, rawget, unpack
local DEPTH_MAX = 16

local function big_endian(value, size)
  local bytes = {}
  for i = size, 1, -1 do
    bytes[i] = char(value % 256)
    value = floor(value / 256)
  end
  return concat(bytes)
end

local function integer(value)
  if value >= 0 then
    if value < 128 then return char(value) end
    if value < 256 then return "\204" .. char(value) end
    if value < 65536 then return "\205" .. big_endian(value, 2) end
    if value < 2 ^ 32 then return "\206" .. big_endian(value, 4) end
    return "\207" .. big_endian(value, 8)
  end
  if value >= -32 then return char(256 + value) end
  if value >= -128 then return "\208" .. char(256 + value) end
  if value >= -32768 then return "\209" .. big_endian(65536 + value, 2) end
  if value >= -2 ^ 31 then return "\210" .. big_endian(2 ^ 32 + value, 4) end
  -- In two halves: 2^64 + value has more digits than a number holds.
  local high = floor(value / 2 ^ 32)
  return "\211" .. big_endian(2 ^ 32 + high, 4) .. big_endian(value - high * 2 ^ 32, 4)
end

local function head(size, short, short_max, codes)
  if size <= short_max then return char(short + size) end
  if size < 256 and codes[1] then return char(codes[1], size) end
  if size < 65536 then return char(codes[2]) .. big_endian(size, 2) end
  return char(codes[3]) .. big_endian(size, 4)
end
local STRING, ARRAY, MAP = {217, 218, 219}, {false, 220, 221}, {false, 222, 223}

-- How many items, and whether the keys are 1, 2, 3 … without gaps
local function shape(value)
  local count, highest = 0, 0
  for key in next, value do
    count = count + 1
    if highest and type(key) == "number" and key > 0 and key == floor(key) then
      if key > highest then highest = key end
    else
      highest = nil
    end
  end
  return count, highest == count
end

local append
local function append_table(value, parts, depth)
  local count, is_array = shape(value)
  if is_array then
    parts[#parts + 1] = head(count, 144, 15, ARRAY)
    for i = 1, count do append(rawget(value, i), parts, depth + 1) end
  else
    parts[#parts + 1] = head(count, 128, 15, MAP)
    for key, item in next, value do
      append(key, parts, depth + 1)
      append(item, parts, depth + 1)
    end
  end
end

function append(value, parts, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = head(#value, 160, 31, STRING)
    parts[#parts + 1] = value
  elseif kind == "number" then
    local is_whole = value == floor(value) and value >= -2 ^ 63 and value < 2 ^ 63
    parts[#parts + 1] = is_whole and integer(value) or from_number(value)
  elseif kind == "boolean" then parts[#parts + 1] = value and "\195" or "\194"
  elseif kind == "table" and depth < DEPTH_MAX then append_table(value, parts, depth)
  else parts[#parts + 1] = "\192" end
end

local function pack(...)
  local count = select("#", ...)
  if count == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)") end
  local parts, values = {}, {...}
  for i = 1, count do append(values[i], parts, 0) end
  return concat(parts)
end

local function need(data, at, size)
  if at + size - 1 > #data then error("Missing bytes in input.") end
end

local function unsigned(data, at, size)
  need(data, at, size)
  if size == 8 then return unsigned(data, at, 4) * 2 ^ 32 + unsigned(data, at + 4, 4), at + 8 end   -- This rounds only once.
  local value = 0
  for i = at, at + size - 1 do value = value * 256 + byte(data, i) end
  return value, at + size
end

local function signed(data, at, size)
  need(data, at, size)
  if size == 8 then return signed(data, at, 4) * 2 ^ 32 + unsigned(data, at + 4, 4), at + 8 end
  local value = byte(data, at)
  if value > 127 then value = value - 256 end
  for i = at + 1, at + size - 1 do value = value * 256 + byte(data, i) end
  return value, at + size
end

local function text(data, at, size)
  need(data, at, size)
  return sub(data, at, at + size - 1), at + size
end

-- `null` is what a nil becomes, `special` makes a value of an extension: (type, text).
local read
local function array(data, at, count, null, special)
  local items = {}
  for i = 1, count do items[i], at = read(data, at, null, special) end
  return items, at
end
local function map(data, at, count, null, special)
  local items, key, item = {}, nil, nil
  for _ = 1, count do
    key, at = read(data, at, null, special)
    item, at = read(data, at, null, special)
    if key == nil or key ~= key then error("Bad data format in input.") end
    items[key] = item
  end
  return items, at
end

function read(data, at, null, special)
  local code = byte(data, at)
  if not code then error("Missing bytes in input.") end
  at = at + 1
  if code < 128 then return code, at end
  if code < 144 then return map(data, at, code - 128, null, special) end
  if code < 160 then return array(data, at, code - 144, null, special) end
  if code < 192 then return text(data, at, code - 160) end
  if code > 223 then return code - 256, at end
  if code == 192 then return null, at end
  if code == 194 or code == 195 then return code == 195, at end
  if code == 202 or code == 203 then
    local bytes, after = text(data, at, code == 202 and 4 or 8)
    return to_number(bytes), after
  end
  if code >= 204 and code <= 207 then return unsigned(data, at, 2 ^ (code - 204)) end
  if code >= 208 and code <= 211 then return signed(data, at, 2 ^ (code - 208)) end
  local size
  if code >= 217 and code <= 219 then
    size, at = unsigned(data, at, 2 ^ (code - 217))
    return text(data, at, size)
  end
  if code >= 220 then
    size, at = unsigned(data, at, code % 2 == 0 and 2 or 4)
    return (code < 222 and array or map)(data, at, size, null, special)
  end
  if special and (code >= 212 or code >= 199 and code <= 201) then
    local kind, value
    if code >= 212 then size = 2 ^ (code - 212) else size, at = unsigned(data, at, 2 ^ (code - 199)) end
    kind, at = unsigned(data, at, 1)
    value, at = text(data, at, size)
    return special(kind, value), at
  end
  error("Bad data format in input.")
end

local function checked(name, data, limit, offset)
  if type(data) ~= "string" then error("bad argument #1 to '" .. name .. "' (string expected, got " .. type(data) .. ")") end
  if offset < 0 or limit < 0 then error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. limit .. ".") end
  if offset > #data then error("Start offset " .. offset .. " greater than input length " .. #data .. ".") end
end

local function several(name, data, limit, offset)
  if type(data) == "number" then data = data .. "" end
  checked(name, data, limit, offset)
  local values, count, at = {}, 0, offset + 1
  while at <= #data and (limit == 0 and offset == 0 or count < limit) do
    count = count + 1
    values[count], at = read(data, at)
  end
  return values, count, at > #data and -1 or at - 1
end

return {
  pack = pack,
  unpack = function(data)
    local values, count = several("unpack", data, 0, 0)
    return unpack(values, 1, count)
  end,
  unpack_limit = function(data, limit, offset)
    limit, offset = arguments.int(limit, 2, "unpack_limit"), arguments.int(offset, 3, "unpack_limit", 0)
    local values, count, after = several("unpack_limit", data, limit, offset)
    if limit == 0 and offset == 0 then return unpack(values, 1, count) end
    return after, unpack(values, 1, count)
  end,
  unpack_one = function(data, offset)
    local values, count, after = several("unpack_one", data, 1, arguments.int(offset, 2, "unpack_one", 0))
    return after, unpack(values, 1, count)
  end,
}, {read = read, head = head, integer = integer, size = function(size) return big_endian(size, 4) end,
   STRING = STRING, ARRAY = ARRAY, MAP = MAP}
