-- Converts arguments as Lua's C functions do, for the functions that replace or wrap them.
local tonumber, type, error, modf = tonumber, type, error, math.modf

local arguments = {}

function arguments.reject(value, index, name, expected)
  error("bad argument #" .. index .. " to '" .. name .. "' (" .. expected .. " expected, got " .. type(value) .. ")")
end

-- Returns argument `index` of the function `name` as a string. A number is converted.
function arguments.string(value, index, name)
  local kind = type(value)
  if kind ~= "string" and kind ~= "number" then arguments.reject(value, index, name, "string") end
  return kind == "string" and value or value .. ""
end

-- Returns argument `index` of the function `name` as a 64-bit integer. It is optional if there is a default.
local function long(value, index, name, default)
  if value == nil and default then return default end
  local number = tonumber(value) or arguments.reject(value, index, name, "number")
  if not (number >= -2 ^ 63 and number < 2 ^ 63) then return -2 ^ 63 end
  return (modf(number))
end
arguments.long = long

-- Safety: C wraps most integer arguments to 32 bits, so a limit must be checked against the wrapped value.
function arguments.int(value, index, name, default)
  local number = long(value, index, name, default) % 2 ^ 32
  return number < 2 ^ 31 and number or number - 2 ^ 32
end

return arguments
