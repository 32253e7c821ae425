-- What the scripts of a standby share. A script starts in database 0, which has the marker.
local call, MARKER, LOADING = redis.call, KEYS[1], KEYS[2]
local PART = 1000 -- the most elements in one call, which is even because some come in pairs

local selected = 0
local function use(db)
  if db ~= selected then
    call('SELECT', db)
    selected = db
  end
end

-- Runs `COMMAND key element…` with the items from `first` on.
local function in_parts(command, key, items, first)
  for at = first, #items, PART do
    call(command, key, unpack(items, at, math.min(at + PART - 1, #items)))
  end
end

-- Some servers would pass a round number with an exponent.
local function text(number)
  return string.format('%.0f', number)
end

local function fails(reply)
  return type(reply) == 'table' and reply.err ~= nil
end

