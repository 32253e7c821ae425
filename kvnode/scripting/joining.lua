-- Joins the output of cjson.encode and cmsgpack.pack, without a long search among similar strings (see interning.py).
-- Lua's hash covers a string's length and last byte, so a varying suffix moves the output to a short chain. Python then
-- removes the suffix, and passes the string back like a command's reply.
local python, guard = ...
local concat, char, rep, gcinfo = table.concat, string.char, string.rep, gcinfo

local HEAP_KIB_MIN = 2048   -- A smaller heap has no long chain.
local PARTS_MAX, BYTES_MAX = 1000, 65536   -- Few larger outputs fit a script, and their copies would take its memory.
local count = 0

return function(parts)
  if gcinfo() < HEAP_KIB_MIN or #parts > PARTS_MAX then return (concat(parts)) end
  local size = 0
  for i = 1, #parts do size = size + #parts[i] end
  if size > BYTES_MAX then return (concat(parts)) end
  count = count + 1
  parts[#parts + 1] = rep(char(count % 256), count % 31 + 1)
  guard.check_stack()
  local text, abort_reason = python.prefix(concat(parts), size)
  return text or guard.abort(abort_reason)
end
