-- cjson: encode and decode as Redis's scripts have them, with its limits and its messages.
local null = ...
local find, sub, gsub, format, char, byte = string.find, string.sub, string.gsub, string.format, string.char, string.byte
local concat, floor, tonumber, type = table.concat, math.floor, tonumber, type
local next, error, rawget, select = next, error, rawget, select
local DEPTH_MAX = 1000

local ESCAPES = {['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n",
  ["\f"] = "\\f", ["\r"] = "\\r", ["\127"] = "\\u007f"}
for code = 0, 31 do ESCAPES[char(code)] = ESCAPES[char(code)] or format("\\u%04x", code) end

local function quoted(text) return '"' .. gsub(text, '[%c"\\/\127]', ESCAPES) .. '"' end

local function number(value)
  if value ~= value or value == 1 / 0 or value == -1 / 0 then error("Cannot serialise number: must not be NaN or Inf") end
  return format("%.14g", value)
end

-- The length of an array, nil where a key is none of an array's. An empty table is an object.
local function length(value)
  local highest, count = 0, 0
  for key in next, value do
    if type(key) ~= "number" or key < 1 or key ~= floor(key) then return nil end
    if key > highest then highest = key end
    count = count + 1
  end
  if highest > 10 and highest > count * 2 then error("Cannot serialise table: excessively sparse array") end
  return count > 0 and highest or nil
end

local function append(value, parts, depth)
  local kind = type(value)
  if kind == "string" then parts[#parts + 1] = quoted(value)
  elseif kind == "number" then parts[#parts + 1] = number(value)
  elseif kind == "boolean" then parts[#parts + 1] = value and "true" or "false"
  elseif value == nil or value == null then parts[#parts + 1] = "null"
  elseif kind ~= "table" then error("Cannot serialise " .. kind .. ": type not supported")
  else
    if depth >= DEPTH_MAX then error("Cannot serialise, excessive depth (" .. depth + 1 .. ")") end
    local size = length(value)
    if size then
      parts[#parts + 1] = "["
      for i = 1, size do
        if i > 1 then parts[#parts + 1] = "," end
        append(rawget(value, i), parts, depth + 1)
      end
      parts[#parts + 1] = "]"
      return
    end
    local between = "{"
    for key, item in next, value do
      kind = type(key)
      if kind ~= "string" and kind ~= "number" then error("Cannot serialise table: table key must be a number or string") end
      parts[#parts + 1] = between
      parts[#parts + 1] = kind == "string" and quoted(key) or '"' .. number(key) .. '"'
      parts[#parts + 1] = ":"
      append(item, parts, depth + 1)
      between = ","
    end
    parts[#parts + 1] = between == "{" and "{}" or "}"
  end
end

local function encode(...)
  if select("#", ...) ~= 1 then error("bad argument #1 to 'encode' (expected 1 argument)") end
  local parts = {}
  append((...), parts, 0)
  return concat(parts)
end

local function utf8(code)
  if code < 128 then return char(code) end
  if code < 2048 then return char(192 + floor(code / 64), 128 + code % 64) end
  if code < 65536 then return char(224 + floor(code / 4096), 128 + floor(code / 64) % 64, 128 + code % 64) end
  return char(240 + floor(code / 262144), 128 + floor(code / 4096) % 64, 128 + floor(code / 64) % 64, 128 + code % 64)
end

local PLAIN = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", t = "\t", n = "\n", f = "\f", r = "\r"}
local NAMES = {["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END", [":"] = "T_COLON",
  [","] = "T_COMMA", ['"'] = "T_STRING", t = "T_BOOLEAN", f = "T_BOOLEAN", n = "T_NULL", [""] = "T_END"}

local function wrong(expected, text, at)
  local letter = sub(text, at, at)
  local name = NAMES[letter]
  if find(text, "^-?%d", at) then name = "T_NUMBER" end
  if find(letter, "%a") and not (find(text, "^true", at) or find(text, "^false", at) or find(text, "^null", at)) then name = nil end
  error("Expected " .. expected .. " but found " .. (name or "invalid token") .. " at character " .. at)
end

-- One escape: what it stands for, and where the text goes on
local function escape(text, at)
  local letter = sub(text, at + 1, at + 1)
  if PLAIN[letter] then return PLAIN[letter], at + 2 end
  local _, _, digits = find(text, "^u(%x%x%x%x)", at + 1)
  if not digits then
    error("Expected value but found invalid " .. (letter == "u" and "unicode escape code" or "escape code") .. " at character " .. at)
  end
  local code = tonumber(digits, 16)
  at = at + 6
  if code >= 0xD800 and code < 0xE000 then
    local _, _, low = find(text, "^\\u([dD][c-fC-F]%x%x)", at)
    if not low or code >= 0xDC00 then error("Expected value but found invalid unicode escape code at character " .. at - 6) end
    return utf8(0x10000 + (code - 0xD800) * 1024 + tonumber(low, 16) - 0xDC00), at + 6
  end
  return utf8(code), at
end

local function string_at(text, at)
  local start = at + 1
  local stop = find(text, '["\\%z]', start)
  if stop and byte(text, stop) == 34 then return sub(text, start, stop - 1), stop + 1 end
  local parts = {}
  while stop do
    parts[#parts + 1] = sub(text, start, stop - 1)
    local code = byte(text, stop)
    if code == 34 then return concat(parts), stop + 1 end
    if code ~= 92 then break end
    parts[#parts + 1], start = escape(text, stop)
    stop = find(text, '["\\%z]', start)
  end
  error("Expected value but found unexpected end of string at character " .. (stop or #text + 1))
end

local function skip(text, at)
  local _, last = find(text, "^[ \t\r\n]*", at)
  return last + 1
end

-- cjson reads numbers with strtod, so it also accepts a plus sign, hexadecimal digits, "Infinity" and "NaN".
local NUMBERS = {"^[+-]?0[xX][%x.]+[pP][+-]?%d+", "^[+-]?0[xX][%x.]+", "^[+-]?[iInN]%a+", "^[+-]?%d*%.?%d*[eE]?[+-]?%d*"}
local function number_at(text, at)
  local is_decimal = find(text, "^-?[1-9]", at)
  if is_decimal or byte(text, at) ~= 46 then
    for i = is_decimal and #NUMBERS or 1, #NUMBERS do
      local _, last = find(text, NUMBERS[i], at)
      local value = last and tonumber(sub(text, at, last))
      if value then return value, last + 1 end
    end
  end
  wrong("value", text, at)
end

local WORDS = {t = {"^true", true, 4}, f = {"^false", false, 5}, n = {"^null", null, 4}}
local value_at

local function object_at(text, at, depth)
  local found, key = {}, nil
  at = skip(text, at + 1)
  if byte(text, at) == 125 then return found, at + 1 end
  while true do
    if byte(text, at) ~= 34 then wrong("object key string", text, at) end
    key, at = string_at(text, at)
    at = skip(text, at)
    if byte(text, at) ~= 58 then wrong("colon", text, at) end
    found[key], at = value_at(text, skip(text, at + 1), depth)
    at = skip(text, at)
    local code = byte(text, at)
    if code == 125 then return found, at + 1 end
    if code ~= 44 then wrong("comma or object end", text, at) end
    at = skip(text, at + 1)
  end
end

local function array_at(text, at, depth)
  local found, count = {}, 0
  at = skip(text, at + 1)
  if byte(text, at) == 93 then return found, at + 1 end
  while true do
    count = count + 1
    found[count], at = value_at(text, at, depth)
    at = skip(text, at)
    local code = byte(text, at)
    if code == 93 then return found, at + 1 end
    if code ~= 44 then wrong("comma or array end", text, at) end
    at = skip(text, at + 1)
  end
end

function value_at(text, at, depth)
  local letter = sub(text, at, at)
  if letter == '"' then return string_at(text, at) end
  if letter == "{" or letter == "[" then
    if depth >= DEPTH_MAX then error("Found too many nested data structures (" .. depth + 1 .. ")") end
    -- Not as a tail call: the depth is counted, and so may the stack be.
    local found, after = (letter == "{" and object_at or array_at)(text, at, depth + 1)
    return found, after
  end
  local word = WORDS[letter]
  if word and find(text, word[1], at) then return word[2], at + word[3] end
  local value, after = number_at(text, at)
  return value, after
end

local function decode(...)
  local text = ...
  if select("#", ...) ~= 1 then error("bad argument #1 to 'decode' (expected 1 argument)") end
  if type(text) == "number" then text = text .. "" end
  if type(text) ~= "string" then error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")") end
  if #text >= 2 and find(sub(text, 1, 2), "%z") then error("JSON parser does not support UTF-16 or UTF-32") end
  local value, at = value_at(text, skip(text, 1), 0)
  at = skip(text, at)
  if (byte(text, at) or 0) ~= 0 then wrong("the end", text, at) end
  return value
end

return {encode = encode, decode = decode, null = null}
