-- The cmsgpack library of Redis, and the MessagePack writer that also encodes a script's reply. See guard.codec for the
-- rules that this code obeys.
local python, guard, arguments, join = ...
local pack_float, unpack_float, check_stack = python.pack_float, python.unpack_float, guard.check_stack
local byte, char, sub = string.byte, string.char, string.sub
local type, error, select, next, unpack = type, error, select, next, unpack
local DEPTH_MAX = 16   -- As in Redis, deeper tables are packed as nil.

-- Packing

local BYTES = {}
for code = 0, 255 do BYTES[code] = char(code) end

-- These return the low bytes of an integer in two's complement, most significant first.
local function bytes16(value)
  local low = value % 256
  return (value - low) / 256 % 256, low
end
local function bytes32(value)
  local low = value % 65536
  local first, second = bytes16((value - low) / 65536)
  return first, second, bytes16(low)
end

local function pack_integer(value)
  if value >= -32 and value < 128 then return BYTES[value % 256] end
  local is_unsigned = value > 0
  if value >= -2 ^ 7 and value < 2 ^ 8 then return char(is_unsigned and 0xCC or 0xD0, value % 256) end
  if value >= -2 ^ 15 and value < 2 ^ 16 then return char(is_unsigned and 0xCD or 0xD1, bytes16(value)) end
  if value >= -2 ^ 31 and value < 2 ^ 32 then return char(is_unsigned and 0xCE or 0xD2, bytes32(value)) end
  local low = value % 2 ^ 32
  return char(is_unsigned and 0xCF or 0xD3, bytes32((value - low) / 2 ^ 32)) .. char(bytes32(low))
end

local function string_header(size)
  if size < 32 then return BYTES[0xA0 + size] end
  if size < 2 ^ 8 then return char(0xD9, size) end
  return size < 2 ^ 16 and char(0xDA, bytes16(size)) or char(0xDB, bytes32(size))
end

local function array_header(count)
  if count < 16 then return BYTES[0x90 + count] end
  return count < 2 ^ 16 and char(0xDC, bytes16(count)) or char(0xDD, bytes32(count))
end

local function map_header(count)
  if count < 16 then return BYTES[0x80 + count] end
  return count < 2 ^ 16 and char(0xDE, bytes16(count)) or char(0xDF, bytes32(count))
end

local function extension_header(kind, size) return char(0xC9, bytes32(size)) .. BYTES[kind] end

-- Returns the number of keys, and whether they are 1, 2, 3 and so on without gaps.
local function measure(value)
  local count, highest = 0, 0
  for key in next, value do
    count = count + 1
    if highest then
      if key ~= count and (type(key) ~= "number" or key < 1 or key % 1 ~= 0) then highest = nil
      elseif key > highest then highest = key end
    end
  end
  return count, highest == count
end

-- Appends the encoded value to the `count` strings in `parts`. Returns the new count.
local function append(parts, count, value, depth)
  local kind = type(value)
  count = count + 1
  if kind == "string" then
    parts[count], parts[count + 1] = string_header(#value), value
    return count + 1
  elseif kind == "number" then
    if value % 1 == 0 and value >= -2 ^ 63 and value < 2 ^ 63 then parts[count] = pack_integer(value)
    else
      check_stack()
      local packed, abort_reason = pack_float(value)
      parts[count] = packed or guard.abort(abort_reason)
    end
  elseif kind == "table" and depth < DEPTH_MAX then
    local size, is_array = measure(value)
    if is_array then
      parts[count] = array_header(size)
      for i = 1, size do count = append(parts, count, value[i], depth + 1) end   -- No gaps, so no __index call.
    else
      parts[count] = map_header(size)
      for key, item in next, value do count = append(parts, append(parts, count, key, depth + 1), item, depth + 1) end
    end
  elseif kind == "boolean" then parts[count] = value and "\195" or "\194"
  else parts[count] = "\192" end
  return count
end

local function pack(...)
  local values, parts, count = {...}, {}, 0
  for i = 1, select("#", ...) do count = append(parts, count, values[i], 0) end
  if count == 0 then error("bad argument #0 to 'pack' (MessagePack pack needs input.)") end
  return (join(parts))
end

-- Unpacking. Each read function takes a position, and returns a value and the position after it.

local TRUNCATED, INVALID = "Missing bytes in input.", "Bad data format in input."

local function read_integer(data, at, size, is_signed)
  if at + size - 1 > #data then error(TRUNCATED) end
  if size == 8 then   -- Adding two exact halves rounds only once.
    return read_integer(data, at, 4, is_signed) * 2 ^ 32 + read_integer(data, at + 4, 4), at + 8
  end
  local value, second, third, fourth = byte(data, at, at + size - 1)
  if is_signed and value > 127 then value = value - 256 end
  if second then value = value * 256 + second end
  if third then value = (value * 256 + third) * 256 + fourth end
  return value, at + size
end

-- The size of the integer that follows each of these codes: a value up to 0xD3, and a length from 0xD9 on.
local INTEGER_BYTES = {[0xCC] = 1, [0xCD] = 2, [0xCE] = 4, [0xCF] = 8, [0xD0] = 1, [0xD1] = 2, [0xD2] = 4, [0xD3] = 8,
  [0xD9] = 1, [0xDA] = 2, [0xDB] = 4, [0xDC] = 2, [0xDD] = 4, [0xDE] = 2, [0xDF] = 4}

local read

local function read_array(data, at, size)
  local items = {}
  for i = 1, size do items[i], at = read(data, at) end
  return items, at
end

local function read_map(data, at, size)
  local items, key = {}, nil
  for _ = 1, size do
    key, at = read(data, at)
    if key == nil or key ~= key then error(INVALID) end
    items[key], at = read(data, at)
  end
  return items, at
end

-- The most common codes come first. Containers are not tail calls, so that an error can find the script's line.
function read(data, at)
  local code = byte(data, at) or error(TRUNCATED)
  if code < 0xC0 then
    if code >= 0xA0 then
      local last = at + code - 0xA0
      if last > #data then error(TRUNCATED) end
      return sub(data, at + 1, last), last + 1
    end
    if code < 0x80 then return code, at + 1 end
    local items, after = (code < 0x90 and read_map or read_array)(data, at + 1, code % 16)
    return items, after
  end
  if code == 0xC0 then return nil, at + 1 end
  if code == 0xC2 or code == 0xC3 then return code == 0xC3, at + 1 end
  if code >= 0xE0 then return code - 256, at + 1 end
  if code == 0xCA or code == 0xCB then
    local last = at + (code == 0xCA and 4 or 8)
    if last > #data then error(TRUNCATED) end
    return unpack_float(sub(data, at + 1, last)), last + 1
  end
  local size, first = read_integer(data, at + 1, INTEGER_BYTES[code] or error(INVALID), code >= 0xD0 and code <= 0xD3)
  if code <= 0xD3 then return size, first end
  if code <= 0xDB then
    if first + size - 1 > #data then error(TRUNCATED) end
    return sub(data, first, first + size - 1), first + size
  end
  local items, after = (code <= 0xDD and read_array or read_map)(data, first, size)
  return items, after
end

-- Reads up to `limit` values, or all if limit and offset are 0. Returns them, their count and the next offset or -1.
local function read_values(name, data, limit, offset)
  data = arguments.string(data, 1, name)
  if offset < 0 or limit < 0 then
    error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. limit .. ".")
  end
  if offset > #data then error("Start offset " .. offset .. " greater than input length " .. #data .. ".") end
  local values, count, at = {}, 0, offset + 1
  while at <= #data and (limit == 0 and offset == 0 or count < limit) do
    count = count + 1
    values[count], at = read(data, at)
  end
  return values, count, at > #data and -1 or at - 1
end

local cmsgpack = {
  pack = guard.codec(pack),
  unpack = guard.codec(function(data)
    if type(data) ~= "string" then data = arguments.string(data, 1, "unpack") end
    if data == "" then return end
    local first, at = read(data, 1)
    if at > #data then return first end
    local values, count = read_values("unpack", data, #data, at - 1)
    return first, unpack(values, 1, count)
  end),
  unpack_limit = guard.codec(function(data, limit, offset)
    limit, offset = arguments.int(limit, 2, "unpack_limit"), arguments.int(offset, 3, "unpack_limit", 0)
    local values, count, after = read_values("unpack_limit", data, limit, offset)
    if limit == 0 and offset == 0 then return unpack(values, 1, count) end
    return after, unpack(values, 1, count)
  end),
  unpack_one = guard.codec(function(data, offset)
    local values, count, after = read_values("unpack_one", data, 1, arguments.int(offset, 2, "unpack_one", 0))
    return after, unpack(values, 1, count)
  end),
}

return cmsgpack, {integer = pack_integer, string_header = string_header, array_header = array_header,
  map_header = map_header, extension_header = extension_header}
