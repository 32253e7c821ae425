-- Enforces the time and memory limits, and finds the script line that caused an error.
--
-- A hook runs at intervals of some instructions and aborts the script by raising an error. Every function that catches
-- errors raises that one again (see `caught`), or a loop around pcall would never end. The same applies to a stack
-- overflow: the hook cannot run on a full stack, so code that kept running there could not be aborted.
local python, kinds = ...
local now, tail_call_line, TIME, MEMORY = python.now, python.tail_call_line, kinds.TIME, kinds.MEMORY
local error, type, pcall, rawget, next = error, type, pcall, rawget, next
local find, gsub, sub = string.find, string.gsub, string.sub
local sethook, getinfo, collectgarbage, gcinfo = debug.sethook, debug.getinfo, collectgarbage, gcinfo
local resume, create = coroutine.resume, coroutine.create
local newproxy, load, loadstring, floor = newproxy, load, loadstring, math.floor

local INSTRUCTIONS = 200          -- Instructions between two memory checks.
local CLOCK_INSTRUCTIONS = 1000   -- The most instructions between two clock checks.
local WORK_MAX = 200000           -- The most instructions times KiB in use between two clock checks.
local WORK_PER_SECOND = 100000    -- The same for each second that a script has left, if that is more.
local SLOW_SECONDS = 0.05         -- After this long between two clock checks, a tenth of WORK_MAX applies.
local PIECE_BYTES = 2048          -- Bytes of source that are compiled between two clock checks.
local NEVER = math.huge

local guard = {null = newproxy()}   -- `null` is cjson.null, the only userdata that scripts may see.
local deadline, abort_reason = NEVER, nil
local memory_limit, baseline = 0, 0   -- Both are in KiB. The baseline is the memory that no script is charged for.
local interval, since_clock, since_memory = INSTRUCTIONS, 0, 0
local work_max, is_in_codec = WORK_MAX, false
local checked_at = 0
local resets
local chunk = "user_script"
local hook

local function abort(reason)
  abort_reason = reason
  sethook(hook, "", INSTRUCTIONS)   -- This leaves enough instructions to reach guard.stop.
  error(reason, 0)
end
guard.abort = abort

-- Call this around slow C functions, because the hook does not run inside them.
function guard.check_time()
  if now() > deadline then abort(TIME) end
end

-- A hook that runs once, before the next instruction, when a thread's interval may be too long.
local function recheck()
  sethook(hook, "", interval)
  since_memory = since_memory - interval + 1
  hook()
end

-- Safety: a few instructions can build a huge string, so the interval is recomputed whenever memory has doubled. That
-- is when the collector runs a whole cycle, which finalizes an unreferenced copy of `sentinel`.
local sentinel, is_armed = newproxy(true), false
getmetatable(sentinel).__gc = function()
  is_armed, work_max = false, WORK_MAX
  if deadline ~= NEVER and not abort_reason then sethook(recheck, "", 1) end
end
collectgarbage("setstepmul", 0)
local function arm()
  is_armed = true
  newproxy(sentinel)
end

-- Safety: the finalizer can run while Python pushes a value, and an error must not unwind Python's frames. Call
-- `check_stack` first, so that a nearly full stack overflows here instead. Reading `probe.used_kib` does the same.
local function descend() return (gcinfo()) end
local probe = setmetatable({}, {__index = function() return (descend()) end})
local function check_stack() return probe.used_kib end
guard.probe, guard.check_stack = probe, check_stack

function hook()
  if deadline == NEVER then return end
  if abort_reason then abort(abort_reason) end
  local used = gcinfo()
  since_clock, since_memory = since_clock + interval, since_memory + interval
  if since_memory >= INSTRUCTIONS then
    since_memory = 0
    if used > memory_limit then
      collectgarbage()
      used, since_clock = gcinfo(), CLOCK_INSTRUCTIONS
      if used > memory_limit then abort(MEMORY) end
    end
  end
  if not is_armed then arm() end
  -- Safety: one instruction, such as a string comparison, can take time in proportion to the memory in use.
  used = used - baseline
  if since_clock < CLOCK_INSTRUCTIONS and (since_clock + INSTRUCTIONS) * used < work_max then return end
  since_clock = 0
  local time = now()
  local seconds_left = deadline - time
  if seconds_left < 0 then abort(TIME) end
  -- A kill is noticed only at a clock check, so the interval grows gradually, and only while instructions are fast.
  work_max, checked_at = time - checked_at > SLOW_SECONDS and WORK_MAX / 10 or work_max * 1.25, time
  local most = seconds_left * WORK_PER_SECOND
  if work_max > most and work_max > WORK_MAX then work_max = most > WORK_MAX and most or WORK_MAX end
  local wanted = used * INSTRUCTIONS <= work_max and INSTRUCTIONS or floor(work_max / used) + 1
  if is_in_codec then wanted = CLOCK_INSTRUCTIONS end
  if wanted ~= interval then
    interval = wanted
    sethook(hook, "", interval)
  end
end

-- Safety: the script's own code must not inherit a codec's long interval, even after an error.
local function leave_codec(...)
  is_in_codec = false
  if interval > INSTRUCTIONS then
    interval, since_clock = INSTRUCTIONS, CLOCK_INSTRUCTIONS
    sethook(recheck, "", 1)
  end
  return ...
end

-- Wraps a function so that it runs with the longest hook interval, however much memory is in use. The function must not
-- run any of the script's code, including metamethods, and must check the clock itself when it scans a long string.
function guard.codec(f)
  return function(...)
    is_in_codec = true
    return leave_codec(f(...))
  end
end

function guard.set_baseline(kib) baseline = kib end

-- Makes errors refer to a library instead of a script, until the next call of guard.start.
function guard.enter_library() chunk = "user_function" end

-- Calls `reset` once before the next script starts. Register it before changing state that scripts share.
function guard.reset_later(reset)
  resets = resets or {}
  resets[reset] = true
end

-- Starts enforcing a deadline and a memory limit. Arguments do not count towards the limit. Sizes are in KiB.
function guard.start(limit, memory, arguments)
  if resets then
    for reset in next, resets do reset() end
    resets = nil
  end
  sethook(hook, "", INSTRUCTIONS)
  if not is_armed then arm() end
  interval, since_clock, since_memory, work_max, is_in_codec = INSTRUCTIONS, 0, 0, WORK_MAX, false
  deadline, abort_reason, memory_limit = limit, nil, baseline + memory + arguments
  chunk, checked_at = "user_script", NEVER
  if arguments * INSTRUCTIONS > WORK_MAX then sethook(recheck, "", 1) end
end

-- Stops enforcing the limits. Returns the reason if the script was aborted.
function guard.stop()
  deadline = NEVER
  return abort_reason
end

-- Returns the line and chunk name of the script's innermost frame. A tail call leaves no frame, so its line is known
-- only if the source has exactly one `return f()`.
local function locate()
  for level = 2, 100 do
    local frame = getinfo(level, "Sl")
    if not frame then return nil end
    if frame.what == "tail" then
      local caller = getinfo(level + 1, "S")
      if not caller or caller.source ~= "=kvnode" then
        since_clock = CLOCK_INSTRUCTIONS      -- Python scans the whole source.
        return tail_call_line(), "@" .. chunk
      end
    elseif frame.what ~= "C" and frame.source ~= "=kvnode" then return frame.currentline, frame.source end
  end
end
guard.locate = locate

-- An error raised by the sandbox's own code starts with a position in that code. Replaces it with the script's line.
local function relocate(message, line)
  if type(message) ~= "string" or not find(message, "^kvnode:%d+: ") then return message end
  return (gsub(message, "^kvnode:%d+: ", line and chunk .. ":" .. line .. ": " or ""))
end
guard.relocate = relocate

-- Filters the results of a protected call. `f` is the function given to pcall, and nil for the other ways to catch an
-- error. As in Redis, only pcall converts an error table to a string.
local function caught(f, ok, value, ...)
  if abort_reason then error(abort_reason, 0) end
  if ok then return ok, value, ... end
  leave_codec()
  if type(value) == "string" then
    if value == "not enough memory" then abort(MEMORY) end
    if find(value, "stack overflow", 1, true) or find(value, "error in error handling", 1, true) then abort(value) end
    if find(value, "^kvnode:") then
      local is_library = f and getinfo(f, "S").source == "=kvnode"   -- Then no script line made the failing call.
      value = relocate(value, not is_library and locate() or nil)
    end
  elseif f and type(value) == "table" and type(rawget(value, "err")) == "string" then value = rawget(value, "err")
  elseif type(value) == "userdata" and value ~= guard.null then
    abort(value)   -- This is a Python exception, such as KeyboardInterrupt.
  end
  return ok, value, ...
end

-- Like loadstring. Safety: compiling can take quadratic time, so the clock is checked between pieces of the source.
function guard.compile(source, name)
  if #source <= PIECE_BYTES then return caught(nil, loadstring(source, name)) end
  local done = 0
  return caught(nil, load(function()
    guard.check_time()
    done = done + PIECE_BYTES
    return sub(source, done - PIECE_BYTES + 1, done)
  end, name))
end

function guard.pcall(f, ...)
  return caught(type(f) == "function" and f or error, pcall(f, ...))
end

-- Lua's own xpcall runs the handler before it unwinds the stack. For an error raised by the hook, the handler would run
-- inside the hook, where hooks are disabled, and could loop forever. This version unwinds first.
local function apply_handler(handler, ok, ...)
  if ok then return ok, ... end
  return false, (handler(...))
end
function guard.xpcall(f, handler) return apply_handler(handler, caught(nil, pcall(f))) end

local threads = {create = create, yield = coroutine.yield, status = coroutine.status, running = coroutine.running}

-- Safety: each coroutine counts its own instructions, so the limits are checked at every switch. Otherwise a tree of
-- short coroutines would never reach a hook.
local function resumed(...)
  sethook(recheck, "", 1)
  return caught(nil, ...)
end
function threads.resume(thread, ...)
  check_stack()
  if type(thread) == "thread" then sethook(thread, recheck, "", 1) end
  return resumed(resume(thread, ...))
end
local function results_or_raise(ok, ...)
  if ok then return ... end
  error((...), 0)
end
function threads.wrap(f)
  local thread = create(f)
  return function(...) return results_or_raise(threads.resume(thread, ...)) end
end
guard.coroutine = threads

return guard
