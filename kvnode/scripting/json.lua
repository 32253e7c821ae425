-- The cjson library of Redis, with its options and error messages. See guard.codec for the rules that this code obeys.
local guard, arguments, join = ...
local null, check_time = guard.null, guard.check_time
local find, match, sub, gsub, format = string.find, string.match, string.sub, string.gsub, string.format
local char, byte, concat, floor = string.char, string.byte, table.concat, math.floor
local next, error, rawget, select, tonumber, type, unpack = next, error, rawget, select, tonumber, type, unpack

local PIECE_BYTES = 4096   -- Bytes of a string that are escaped between two clock checks.
local INT_MAX = 2 ^ 31 - 1
local RUN_ITEMS = 32       -- Array items that are formatted together if they are all numbers.
local INTEGER_RUN, FLOAT_RUN = "%d" .. (",%d"):rep(RUN_ITEMS - 1), "%.14g" .. (",%.14g"):rep(RUN_ITEMS - 1)

-- Encoding

local ESCAPES = {['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n",
  ["\f"] = "\\f", ["\r"] = "\\r", ["\127"] = "\\u007f"}
for code = 0, 31 do ESCAPES[char(code)] = ESCAPES[char(code)] or format("\\u%04x", code) end

local function escape(text)
  local size = #text
  if size <= PIECE_BYTES then
    local _, last = find(text, '^[0-[%]-~ !#-.\128-\255]*')   -- These bytes need no escape.
    if last == size then return text end
    return (gsub(text, '[%c"\\/]', ESCAPES))
  end
  local pieces = {}
  for first = 1, size, PIECE_BYTES do
    check_time()
    pieces[#pieces + 1] = escape(sub(text, first, first + PIECE_BYTES - 1))
  end
  return concat(pieces)
end

-- Returns a value to concatenate. Concatenation formats a number with 14 digits, and does it faster than `format`.
local function format_number(value, options)
  if value - value == 0 then
    local precision = options.encode_number_precision
    return precision == 14 and value or format("%." .. precision .. "g", value)
  end
  local policy = options.encode_invalid_numbers
  if not policy then error("Cannot serialise number: must not be NaN or Inf") end
  return policy == "null" and "null" or value ~= value and "nan" or value
end

-- Returns the highest index of a table that is encoded as an array, and 0 for an object. An empty table is an object.
local function array_length(value, options)
  local highest, count = 0, 0
  for key in next, value do
    count = count + 1
    if key ~= count and (type(key) ~= "number" or key < 1 or key % 1 ~= 0) then return 0 end
    if key > highest then highest = key end
  end
  local ratio = options.sparse_ratio
  if ratio == 0 or highest <= count * ratio or highest <= options.sparse_safe then return highest end
  if not options.sparse_convert then error("Cannot serialise table: excessively sparse array") end
  return 0
end

-- Returns the RUN_ITEMS items from `first` on as one string, if all are finite numbers. One `format` call is several
-- times faster than creating a string for each.
local function format_run(array, first, options)
  local last, pattern = first + RUN_ITEMS - 1, INTEGER_RUN
  for i = first, last do
    local item = rawget(array, i)
    if type(item) ~= "number" or item - item ~= 0 then return nil end
    if item % 1 ~= 0 or item > INT_MAX or item < -INT_MAX or item == 0 and 1 / item < 0 then pattern = FLOAT_RUN end
  end
  return options.encode_number_precision == 14 and format(pattern, unpack(array, first, last))
end

-- Appends `prefix` and the encoded value to the `count` strings in `parts`. Returns the new count.
local function append(parts, count, prefix, value, depth, options)
  local kind = type(value)
  if kind == "string" then parts[count + 1] = prefix .. '"' .. escape(value) .. '"'
  elseif kind == "number" then parts[count + 1] = prefix .. format_number(value, options)
  elseif kind == "table" then
    if depth > options.encode_max_depth then error("Cannot serialise, excessive nesting (" .. depth .. ")") end
    local length = array_length(value, options)
    parts[count + 1], count, prefix = prefix, count + 1, length > 0 and "[" or "{"
    if length > 0 then
      for first = 1, length, RUN_ITEMS do
        local last = first + RUN_ITEMS - 1
        local run = last <= length and format_run(value, first, options)
        if run then parts[count + 1], count, prefix = prefix .. run, count + 1, ","
        else
          for i = first, last < length and last or length do
            count, prefix = append(parts, count, prefix, rawget(value, i), depth + 1, options), ","
          end
        end
      end
      parts[count + 1] = "]"
    else
      for key, item in next, value do
        kind = type(key)
        if kind == "string" then key = escape(key)
        elseif kind == "number" then key = format_number(key, options)
        else error("Cannot serialise " .. kind .. ": table key must be a number or string") end
        count = append(parts, count, prefix .. '"' .. key .. '":', item, depth + 1, options)
        prefix = ","
      end
      parts[count + 1] = prefix == "," and "}" or "{}"
    end
  elseif kind == "boolean" then parts[count + 1] = prefix .. (value and "true" or "false")
  elseif value == nil or value == null then parts[count + 1] = prefix .. "null"
  else error("Cannot serialise " .. kind .. ": type not supported") end
  return count + 1
end

-- Decoding. Each read function takes the position of a token, and returns its value and the position after it.

local QUOTE, COMMA, COLON, SPACE = byte('",: ', 1, -1)
local ARRAY_BEGIN, ARRAY_END, OBJECT_BEGIN, OBJECT_END = byte("[]{}", 1, -1)
local UNESCAPES = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", t = "\t", n = "\n", f = "\f", r = "\r"}
local PUNCTUATION = {[OBJECT_BEGIN] = "T_OBJ_BEGIN", [OBJECT_END] = "T_OBJ_END", [ARRAY_BEGIN] = "T_ARR_BEGIN",
  [ARRAY_END] = "T_ARR_END", [COLON] = "T_COLON", [COMMA] = "T_COMMA", [0] = "T_END"}
local TOKEN_NAMES = {string = "T_STRING", number = "T_NUMBER", boolean = "T_BOOLEAN", userdata = "T_NULL"}

local function fail(expected, found, at)
  error("Expected " .. expected .. " but found " .. found .. " at character " .. at)
end

local function utf8(code)
  if code < 128 then return char(code) end
  if code < 2048 then return char(192 + floor(code / 64), 128 + code % 64) end
  if code < 65536 then return char(224 + floor(code / 4096), 128 + floor(code / 64) % 64, 128 + code % 64) end
  return char(240 + floor(code / 262144), 128 + floor(code / 4096) % 64, 128 + floor(code / 64) % 64, 128 + code % 64)
end

local function read_unicode_escape(text, at, expected)
  local digits = match(text, "^\\u(%x%x%x%x)", at)
  local code = digits and tonumber(digits, 16)
  if code and (code < 0xD800 or code >= 0xE000) then return utf8(code), at + 6 end
  local low = code and code < 0xDC00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6)
  if not low then fail(expected, "invalid unicode escape code", at) end
  return utf8(0x10000 + (code - 0xD800) * 1024 + tonumber(low, 16) - 0xDC00), at + 12
end

local function read_string(text, at, expected)
  local _, last, plain, stop = find(text, '^([^"\\]*)(.?)', at + 1)
  if stop == '"' then return plain, last + 1 end
  local parts, count = {plain}, 1
  while stop ~= '"' do
    if stop == "" then fail(expected, "unexpected end of string", last + 1) end
    local letter = sub(text, last + 1, last + 1)
    if letter == "u" then parts[count + 1], at = read_unicode_escape(text, last, expected)
    else parts[count + 1], at = UNESCAPES[letter] or fail(expected, "invalid escape code", last), last + 2 end
    _, last, parts[count + 2], stop = find(text, '^([^"\\]*)(.?)', at)
    count = count + 2
  end
  return concat(parts), last + 1
end

-- Like `tonumber`, cjson uses strtod. It accepts a plus sign, leading zeros, hexadecimal, "Infinity" and "NaN", unless
-- decode_invalid_numbers is off.
local function read_number(text, at, expected, options)
  local token = match(text, "^[0-9.%a+()_-]*", at)
  if not options.decode_invalid_numbers then
    if not find(token, "^[%d-]") then fail(expected, "invalid token", at) end
    if find(token, "^%-?0[%dxX]") or find(token, "^%-%a") then fail(expected, "invalid number", at) end
  end
  local value = tonumber(token)
  if value then return value, at + #token end
  -- The document is invalid. The error names the token that follows the longest valid prefix.
  for size = #token < 40 and #token or 40, 1, -1 do
    value = tonumber(sub(token, 1, size))
    if value then return value, at + size end
  end
  fail(expected, find(token, "^[+-]") and "invalid number" or "invalid token", at)
end

local function read_invalid(text, at, expected)
  fail(expected, PUNCTUATION[byte(text, at) or 0] or "invalid token", at)
end

local function literal_reader(literal, value, otherwise)
  local pattern = "^" .. literal
  return function(text, at, expected, options)
    if find(text, pattern, at) then return value, at + #literal end
    local number, after = otherwise(text, at, expected, options)
    return number, after
  end
end

-- The read function for each first byte of a value.
local readers = {}
for code = 0, 255 do readers[code] = find(char(code), "[0-9+iIN-]") and read_number or read_invalid end
readers[QUOTE] = read_string
readers[byte("t")] = literal_reader("true", true, read_invalid)
readers[byte("f")] = literal_reader("false", false, read_invalid)
readers[byte("n")] = literal_reader("null", null, read_number)

local function unexpected(text, at, code, expected, options)
  local read = PUNCTUATION[code] and read_invalid or readers[code]
  fail(expected, TOKEN_NAMES[type((read(text, at, expected, options)))], at)
end

-- Skips whitespace. Returns the position of the next token and its first byte, which is 0 at the end of the text.
local function peek(text, at)
  local code = byte(text, at) or 0
  if code > SPACE then return at, code end
  at = match(text, "^[ \t\r\n]*()", at)
  return at, byte(text, at) or 0
end

-- Reads a separator, and peeks at the token after it. Returns no byte if the container ends instead.
local function read_separator(text, at, separator, closing, expected, options)
  local code, following = byte(text, at, at + 1)
  if code == separator and following and following > SPACE then return at + 1, following end
  if code == closing and code then return at + 1 end
  at, code = peek(text, at)
  if code == separator then return peek(text, at + 1) end
  if code ~= closing then unexpected(text, at, code, expected, options) end
  return at + 1
end

local function too_deep(depth, at)
  error("Found too many nested data structures (" .. depth .. ") at character " .. at)
end

readers[ARRAY_BEGIN] = function(text, at, _, options, depth)
  if depth > options.decode_max_depth then too_deep(depth, at) end
  local array, count, code = {}, 0, nil
  at, code = peek(text, at + 1)
  if code == ARRAY_END then return array, at + 1 end
  repeat
    count = count + 1
    array[count], at = readers[code](text, at, "value", options, depth + 1)
    at, code = read_separator(text, at, COMMA, ARRAY_END, "comma or array end", options)
  until not code
  return array, at
end

readers[OBJECT_BEGIN] = function(text, at, _, options, depth)
  if depth > options.decode_max_depth then too_deep(depth, at) end
  local object, key, code = {}, nil, nil
  at, code = peek(text, at + 1)
  if code == OBJECT_END then return object, at + 1 end
  repeat
    if code ~= QUOTE then unexpected(text, at, code, "object key string", options) end
    key, at = read_string(text, at, "object key string")
    at, code = read_separator(text, at, COLON, nil, "colon", options)
    object[key], at = readers[code](text, at, "value", options, depth + 1)
    at, code = read_separator(text, at, COMMA, OBJECT_END, "comma or object end", options)
  until not code
  return object, at
end

local function decode(text, options)
  local nul = find(text, "\0", 1, true)
  if nul then
    if nul <= 2 and #text >= 2 then error("JSON parser does not support UTF-16 or UTF-32") end
    text = sub(text, 1, nul - 1)   -- cjson stops at the first NUL.
  end
  local at, code = peek(text, 1)
  local value, after = readers[code](text, at, "value", options, 1)
  at, code = peek(text, after)
  if code ~= 0 then unexpected(text, at, code, "the end", options) end
  return value
end

-- Options. A parser converts argument `index` of the function `name` to the option's value.

local function integer_between(low, high)
  return function(value, index, name)
    value = arguments.int(value, index, name)
    if value >= low and value <= high then return value end
    error("bad argument #1 to '" .. name .. "' (expected integer between " .. low .. " and " .. high .. ")")
  end
end

local function switch(value, index, name)
  if type(value) == "boolean" then return value end
  value = arguments.string(value, index, name)
  if value == "on" or value == "off" then return value == "on" end
  error("bad argument #" .. index .. " to '" .. name .. "' (invalid option '" .. value .. "')")
end

local function switch_or_null(value, index, name) return value == "null" and value or (switch(value, index, name)) end

-- For each function, the options that its arguments set: {option, default, parser}.
local OPTIONS = {
  encode_sparse_array = {{"sparse_convert", false, switch}, {"sparse_ratio", 2, integer_between(0, INT_MAX)},
    {"sparse_safe", 10, integer_between(0, INT_MAX)}},
  encode_max_depth = {{"encode_max_depth", 1000, integer_between(1, INT_MAX)}},
  decode_max_depth = {{"decode_max_depth", 1000, integer_between(1, INT_MAX)}},
  encode_number_precision = {{"encode_number_precision", 14, integer_between(1, 14)}},
  encode_keep_buffer = {{"encode_keep_buffer", true, switch}},   -- This one does not affect any result.
  encode_invalid_numbers = {{"encode_invalid_numbers", false, switch_or_null}},
  decode_invalid_numbers = {{"decode_invalid_numbers", true, switch}},
}

-- Returns a cjson library with its own options. Only the one that scripts share resets them for the next script.
local function new_library(is_shared)
  local options = {}
  local function reset()
    for _, parameters in next, OPTIONS do
      for i = 1, #parameters do options[parameters[i][1]] = parameters[i][2] end
    end
  end
  reset()

  local cjson = {null = null, _NAME = "cjson", _VERSION = "2.1.0", new = function() return (new_library(false)) end}
  for name, parameters in next, OPTIONS do
    cjson[name] = function(...)
      if select("#", ...) > #parameters then
        error("bad argument #" .. #parameters + 1 .. " to '" .. name .. "' (found too many arguments)")
      end
      if is_shared then guard.reset_later(reset) end
      local values = {...}
      for i = 1, #parameters do
        local option, parse = parameters[i][1], parameters[i][3]
        if values[i] ~= nil then options[option] = parse(values[i], i, name) end
        values[i] = options[option]
      end
      return unpack(values, 1, #parameters)
    end
  end
  cjson.encode = guard.codec(function(...)
    if select("#", ...) ~= 1 then error("bad argument #1 to 'encode' (expected 1 argument)") end
    local parts = {}
    append(parts, 0, "", (...), 1, options)
    return (join(parts))
  end)
  cjson.decode = guard.codec(function(...)
    if select("#", ...) ~= 1 then error("bad argument #1 to 'decode' (expected 1 argument)") end
    return (decode(arguments.string((...), 1, "decode"), options))
  end)
  return cjson
end

return new_library(true)
