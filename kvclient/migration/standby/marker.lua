-- Applies rows and stores the exporter's new state, if the marker has the expected one and nobody else has written.
-- It returns the outcome, a detail, the server's time and its number of keys. standby.py explains the outcomes.
local expected, state, write_commands, packed_rows = ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local options = cjson.decode(ARGV[6])
local now = call('TIME')
now = now[1] * 1000 + math.floor(now[2] / 1000)

-- Nothing expires here, so only a client or an eviction changes these counters.
local function counters()
  local info = call('INFO', 'server', 'clients', 'memory', 'persistence', 'commandstats', 'keyspace')
  local function field(name) return info:match('\n' .. name .. ':([^\r]*)') end
  local seen = {run = field('run_id'), saved = field('rdb_last_save_time'), calls = 0, keys = 0}
  seen.changes = tonumber(field('rdb_changes_since_last_save'))
  for name, calls in info:gmatch('\ncmdstat_([^:]+):calls=(%d+)') do
    if write_commands:find(' ' .. name .. ' ', 1, true) then seen.calls = seen.calls + calls end
  end
  for keys in info:gmatch('\ndb%d+:keys=(%d+)') do seen.keys = seen.keys + keys end
  return seen, field
end

-- A write command may have changed nothing, and a save lowers the number of changes, so either counter is proof.
-- After a restart or CONFIG RESETSTAT, the counters cover only the time since then.
local function writers(before, seen)
  if seen.keys ~= before.keys then return 'written' end
  local is_same_run = seen.run == before.run
  if is_same_run and seen.calls == before.calls then return nil end
  if is_same_run and seen.saved == before.saved and seen.changes == before.changes then return nil end
  return seen.calls == 0 and 'restarted' or 'written'
end

local function refusal()
  local seen, field = counters()
  local found = nil
  if expected == '' then
    if seen.keys > 0 then return 'occupied', seen.keys end
  else
    found = writers(cjson.decode(call('HGET', MARKER, 'counters')), seen)
    if found == 'written' or call('HEXISTS', MARKER, 'was_written') == 1 then
      call('HSET', MARKER, 'was_written', 1) -- Safety: a restart would erase the evidence.
      return 'written', ''
    end
  end
  if field('blocked_clients') ~= '0' then return 'blocked', field('blocked_clients') end
  local limit = tonumber(field('maxmemory')) or 0
  if limit > 0 and field('maxmemory_policy') ~= 'noeviction' and field('used_memory') + 8 * #packed_rows > 0.9 * limit then
    return 'evicting', field('maxmemory_policy')
  end
  if options.db > 0 then
    if fails(redis.pcall('SELECT', options.db)) then return 'database', options.db end
    call('SELECT', 0)
  end
  return nil, found
end

if (redis.pcall('HGET', MARKER, 'state') or '') ~= expected then return {'moved', '', now, 0} end
local outcome, detail
if options.is_first then outcome, detail = refusal() end
if outcome then return {outcome, tostring(detail), now, 0} end

local is_applied, failure = pcall(apply, cmsgpack.unpack(packed_rows), options.may_load_on)
use(0)
call('HSET', MARKER, 'state', state, 'written_ms', text(now))
if not is_applied then -- Safety: Redis does not undo a script, so the data now equals no state of the cluster.
  detail = type(failure) == 'table' and failure.err or tostring(failure)
  detail = string.format('%s of %q in database %d: %s', failing[2], failing[3]:sub(1, 200), failing[1], detail)
  call('HSET', MARKER, 'fault', detail)
elseif options.starts_over then
  call('HDEL', MARKER, 'fault')
end
local seen = counters()
seen.calls, seen.changes = seen.calls + 1, seen.changes + 1 -- They include the next command.
call('HSET', MARKER, 'counters', cjson.encode(seen))
return {is_applied and 'applied' or 'failed', detail or '', now, seen.keys - 1}
