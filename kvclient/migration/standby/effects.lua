-- Applies the rows `{db, verb, key, argument…}` of steps.py. docs/reference/LOG_FORMAT.md defines the verbs.
local verbs = {}

for _, verb in ipairs({'SET', 'APPEND', 'PERSIST', 'RENAME', 'XADD'}) do
  verbs[verb] = function(row) call(unpack(row, 2)) end
end
for _, verb in ipairs({'HSET', 'HDEL', 'LPUSH', 'RPUSH', 'SADD', 'SREM', 'ZADD', 'ZREM', 'XDEL'}) do
  verbs[verb] = function(row) in_parts(verb, row[3], row, 4) end
end

function verbs.READY() end
function verbs.FLUSHDB() call('FLUSHDB', 'ASYNC') end
function verbs.DEL(row) call('UNLINK', row[3]) end
function verbs.UPD(row) call('SET', row[3], row[4], 'KEEPTTL') end
function verbs.EXPIREAT(row) call('PEXPIREAT', row[3], row[4]) end
function verbs.ZREMRANGE(row) call('ZREMRANGEBYRANK', row[3], row[4], row[4] + row[5] - 1) end

-- Safety: Redis's FLUSHALL would save an RDB file in the middle of this script, without the marker.
function verbs.FLUSHALL()
  for db in call('INFO', 'keyspace'):gmatch('\ndb(%d+):') do
    use(tonumber(db))
    verbs.FLUSHDB()
  end
end

function verbs.SETRANGE(row)
  local key, offset, data = unpack(row, 3)
  if data == '' then -- Redis would neither create nor pad the string.
    if call('APPEND', key, '') < offset then call('SETRANGE', key, text(offset - 1), '\0') end
    return
  end
  call('SETRANGE', key, text(offset), data)
  -- Safety: a reader's PFCOUNT stores the count in a HyperLogLog, and a changed register must outdate that count.
  local head = call('GETRANGE', key, 0, 15)
  if offset > 15 and head:find('^HYLL[%z\1]%z%z%z') and head:byte(16) < 128 then call('SETBIT', key, 120, 1) end
end

function verbs.HEXPIREAT(row)
  for at = 4, #row, 2 do call('HPEXPIREAT', row[3], row[at + 1], 'FIELDS', 1, row[at]) end
end

function verbs.HPERSIST(row)
  for at = 4, #row do call('HPERSIST', row[3], 'FIELDS', 1, row[at]) end
end

-- Lists. Redis removes and inserts only by value, so a random value marks the place.
local HOLE = ARGV[1]

local function remove_holes(key, index, count)
  call('LREM', key, 2 * index > call('LLEN', key) and -count or count, HOLE)
end

function verbs.LPOP(row) call('LTRIM', row[3], row[4], -1) end
function verbs.RPOP(row) call('LTRIM', row[3], 0, -row[4] - 1) end

function verbs.LSPLICE(row)
  local key, index, removed, added = row[3], row[4], row[5], #row - 5
  for at = 0, removed - 1 do call('LSET', key, index + at, row[6 + at] or HOLE) end
  if removed > added then
    remove_holes(key, index, removed - added)
  elseif added > removed then
    local following = call('LINDEX', key, index + removed)
    if not following then return in_parts('RPUSH', key, row, 6 + removed) end
    call('LSET', key, index + removed, HOLE)
    for at = 6 + removed, #row do call('LINSERT', key, 'BEFORE', HOLE, row[at]) end
    call('LSET', key, index + added, following)
  end
end

function verbs.LREM(row)
  local key, index, last = row[3], row[4], row[4] + row[5] - 1
  local unwanted, count = call('LINDEX', key, index), 0
  for first = index, last, PART do
    for at, element in ipairs(call('LRANGE', key, first, math.min(first + PART - 1, last))) do
      if element == unwanted then
        call('LSET', key, first + at - 1, HOLE)
        count = count + 1
      end
    end
  end
  remove_holes(key, index, count)
end

-- Streams

function verbs.XLOAD(row) call('XADD', unpack(row, 3)) end
function verbs.XTRIM(row) call('XTRIM', row[3], 'MAXLEN', call('XLEN', row[3]) - row[4]) end
function verbs.XDELGROUP(row) call('XGROUP', 'DESTROY', row[3], row[4]) end
function verbs.XCONSUMER(row) call('XGROUP', 'CREATECONSUMER', row[3], row[4], row[5]) end
function verbs.XDELCONSUMER(row) call('XGROUP', 'DELCONSUMER', row[3], row[4], row[5]) end

function verbs.XACK(row)
  for at = 5, #row do call('XACK', row[3], row[4], row[at]) end
end

function verbs.XACKFIRST(row)
  local key, group, consumer, count = unpack(row, 3)
  for _, each in ipairs(call('XPENDING', key, group, '-', '+', count, consumer)) do call('XACK', key, group, each[1]) end
end

function verbs.XGROUP(row)
  local key, group, id, read = unpack(row, 3)
  if fails(redis.pcall('XGROUP', 'SETID', key, group, id, 'ENTRIESREAD', read)) then
    call('XGROUP', 'CREATE', key, group, id, 'MKSTREAM', 'ENTRIESREAD', read)
  end
end

-- A stream is loaded as XSETID, entries, groups, consumers and pending entries, perhaps over several pages. Redis needs
-- another order, so some rows are deferred to the end. Between two scripts, they wait in the list LOADING.
local loading, deferred = nil, {}
local OF_LOADING = {XLOAD = true, XGROUP = true, XCONSUMER = true, XCLAIM = true}

function verbs.XCLAIM(row)
  local key, group, consumer, time = unpack(row, 3, 6)
  for at = 7, #row, 2 do
    local id, count = row[at], row[at + 1]
    if #call('XCLAIM', key, group, consumer, 0, id, 'TIME', time, 'RETRYCOUNT', count, 'FORCE', 'JUSTID') == 0 then
      assert(loading, 'a stream lacks the entry ' .. id)
      deferred[#deferred + 1] = {row[1], 'XCLAIM', key, group, consumer, time, id, count}
    end
  end
end

local function padded(id)
  local ms, number = id:match('(%d+)-(%d+)')
  return ('0'):rep(20 - #ms) .. ms .. ('0'):rep(20 - #number) .. number
end

function verbs.XSETID(row)
  local key, last, added, deleted = unpack(row, 3)
  if call('EXISTS', key) == 0 then
    call('XGROUP', 'CREATE', key, '-', 0, 'MKSTREAM')
    call('XGROUP', 'DESTROY', key, '-')
    loading, deferred = row, {row}
    return
  end
  call('XSETID', key, last, 'ENTRIESADDED', added, 'MAXDELETEDID', padded(deleted) > padded(last) and last or deleted)
end

local function clear_entries(key)
  call('XTRIM', key, 'MAXLEN', 0)
  call('XSETID', key, '0-0')
end

-- Redis makes an id pending only while its entry exists, and adds entries only at the end. A pending entry that was
-- deleted or trimmed therefore gets a placeholder, while the real entries wait under another name.
local function claim_deleted(key, rows)
  local ids, order = {}, {}
  for _, row in ipairs(rows) do ids[padded(row[7])] = row[7] end
  for name in pairs(ids) do order[#order + 1] = name end
  table.sort(order)
  call('COPY', key, HOLE)
  clear_entries(key)
  for _, name in ipairs(order) do call('XADD', key, ids[name], '', '') end
  for _, row in ipairs(rows) do verbs.XCLAIM(row) end
  clear_entries(key)
  local start = '-'
  repeat
    local entries = call('XRANGE', HOLE, start, '+', 'COUNT', PART)
    for _, entry in ipairs(entries) do
      call('XADD', key, entry[1], unpack(entry[2]))
      start = '(' .. entry[1]
    end
  until #entries < PART
  call('UNLINK', HOLE)
end

local function store_deferred()
  use(0)
  for _, row in ipairs(deferred) do call('RPUSH', LOADING, cmsgpack.pack(row)) end
  deferred = {}
end

local function end_loading()
  store_deferred()
  local claims, others = {}, {}
  for _, packed in ipairs(call('LRANGE', LOADING, 0, -1)) do
    local row = cmsgpack.unpack(packed)
    table.insert(row[2] == 'XCLAIM' and claims or others, row)
  end
  call('UNLINK', LOADING)
  local db, key = loading[1], loading[3]
  loading = nil
  use(db)
  if #claims > 0 then claim_deleted(key, claims) end
  for _, row in ipairs(others) do verbs[row[2]](row) end
end

local failing = {0, 'READY', ''} -- the row that an error concerns

-- `may_load_on` says that the next rows may belong to a stream that is being loaded.
local function apply(rows, may_load_on)
  local first = call('LINDEX', LOADING, 0)
  loading = first and cmsgpack.unpack(first)
  for _, row in ipairs(rows) do
    local verb = row[2]
    if verb == 'FLUSHALL' then loading, deferred = nil, {} end
    if loading and not (OF_LOADING[verb] and row[1] == loading[1] and row[3] == loading[3]) then end_loading() end
    if loading and verb == 'XGROUP' then -- Newer servers limit a group's entries-read to the stream's entries-added.
      deferred[#deferred + 1] = row
    end
    failing = row
    use(row[1])
    verbs[verb](row)
  end
  if loading and may_load_on then store_deferred() elseif loading then end_loading() end
end

