-- The atomic steps of finishing.py. Each can be repeated, and an application may be using the server already.
local steps = {}

function steps.restore_ttls(cursor, first_ms, end_ms, has_field_ttls)
  local function restored(time) return time >= first_ms and time < end_ms and text(time - first_ms) end
  local page = call('SCAN', cursor, 'COUNT', PART)
  for _, key in ipairs(page[2]) do
    if has_field_ttls and call('TYPE', key).ok == 'hash' then
      local fields = call('HKEYS', key)
      for first = 1, #fields, PART do
        local count = math.min(PART, #fields - first + 1)
        for at, time in ipairs(call('HPEXPIRETIME', key, 'FIELDS', count, unpack(fields, first, first + count - 1))) do
          if restored(time) then call('HPEXPIREAT', key, restored(time), 'FIELDS', 1, fields[first + at - 1]) end
        end
      end
    end
    local time = restored(call('PEXPIRETIME', key))
    if time then call('PEXPIREAT', key, time) end
  end
  return page[1]
end

-- Safety: elements return only if their receipt exists, and the same script deletes it, so they return once.
-- A moved element returns only if it is still in its destination. Otherwise a worker has taken it over.
function steps.return_pop(receipts, id, verb, key, items, destination)
  if call('HEXISTS', receipts, id) == 0 then return 0 end
  local found = call('TYPE', key).ok
  if found ~= 'none' and found ~= (verb == 'ZADD' and 'zset' or 'list') then return -1 end
  call('HDEL', receipts, id)
  if destination and (#items == 0 or redis.pcall('LREM', destination, 1, items[1]) ~= 1) then return 0 end
  if verb ~= 'ZADD' then
    for at = #items, 1, -1 do call(verb, key, items[at]) end
    return #items
  end
  local count = 0
  for at = 1, #items, 2 do count = count + call('ZADD', key, 'NX', items[at], items[at + 1]) end
  return count
end

local request = cmsgpack.unpack(ARGV[1])
use(request[2])
return steps[request[1]](unpack(request, 3))
