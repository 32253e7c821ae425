-- How a script ends that does not end by itself, and where errors are.
--
-- A hook comes every so many instructions and raises an error. Whatever catches errors passes that one on (`caught`), or
-- a loop around pcall would go on. The same holds for an overflow of the stack: where there is no room for one call more,
-- there is none for the hook either, and what runs there would never be ended.
local python, TIME, MEMORY = ...
local now, lone_return = python.now, python.lone_return
local error, type, pcall, rawget, select = error, type, pcall, rawget, select
local find, gsub, sub = string.find, string.gsub, string.sub
local sethook, getinfo, collectgarbage = debug.sethook, debug.getinfo, collectgarbage
local resume, create = coroutine.resume, coroutine.create
local newproxy, load, loadstring, floor = newproxy, load, loadstring, math.floor

local INSTRUCTIONS = 200          -- between two memory checks
local CLOCK_INSTRUCTIONS = 1000   -- between two clock checks, at most
local WORK_MAX = 200000           -- instructions times KiB in use between two clock checks
local PIECE_BYTES = 2048          -- of source that is compiled between two clock checks
local NEVER = math.huge

local guard = {}
local deadline, ending = NEVER, nil
local room, baseline = 0, 0       -- in KiB: the memory limit, and the memory that is not the script's
local interval, since_clock, since_memory = INSTRUCTIONS, 0, 0
local hook

local function finish(reason)
  ending = reason
  sethook(hook, "", INSTRUCTIONS)   -- This leaves enough instructions to reach guard.stop.
  error(reason, 0)
end
guard.finish = finish

-- For what has just spent time in C
function guard.look()
  if now() > deadline then finish(TIME) end
end

-- A hook that runs once, before the next instruction, when a thread's interval may be too long.
local function recheck()
  sethook(hook, "", interval)
  since_memory = since_memory - interval + 1
  hook()
end

-- Safety: a few instructions can build a huge string, so the interval is recomputed whenever memory has doubled. That is
-- when the collector runs a whole cycle, which finalizes an unreferenced copy of `sentinel`.
local sentinel, is_armed = newproxy(true), false
getmetatable(sentinel).__gc = function()
  is_armed = false
  if deadline ~= NEVER and not ending then sethook(recheck, "", 1) end
end
collectgarbage("setstepmul", 0)
local function arm()
  is_armed = true
  newproxy(sentinel)
end

-- Safety: the finalizer can run while Python pushes a string, and an error must not unwind Python's frames. Call this
-- first, so that a nearly full stack overflows here instead.
local function descend() type(nil) end
local probe = setmetatable({}, {__index = function() descend() end})
local function check_stack() return probe.depth end
guard.check_stack = check_stack

function hook()
  if deadline == NEVER then return end
  if ending then finish(ending) end
  local used = collectgarbage("count")
  since_clock, since_memory = since_clock + interval, since_memory + interval
  if since_memory >= INSTRUCTIONS then
    since_memory = 0
    if used > room then
      collectgarbage()
      used, since_clock = collectgarbage("count"), CLOCK_INSTRUCTIONS
      if used > room then finish(MEMORY) end
    end
  end
  if not is_armed then arm() end
  -- Safety: one instruction, such as a string comparison, can take time in proportion to the memory in use.
  used = used - baseline
  if since_clock < CLOCK_INSTRUCTIONS and (since_clock + INSTRUCTIONS) * used < WORK_MAX then return end
  since_clock = 0
  if now() > deadline then finish(TIME) end
  local wanted = used * INSTRUCTIONS <= WORK_MAX and INSTRUCTIONS or floor(WORK_MAX / used) + 1
  if wanted ~= interval then
    interval = wanted
    sethook(hook, "", interval)
  end
end

function guard.set_baseline(kib) baseline = kib end

-- Starts enforcing a deadline and a memory limit. Arguments do not count towards the limit. Sizes are in KiB.
function guard.start(limit, memory, arguments)
  sethook(hook, "", INSTRUCTIONS)
  if not is_armed then arm() end
  interval, since_clock, since_memory = INSTRUCTIONS, 0, 0
  deadline, ending, room = limit, nil, baseline + memory + arguments
  if arguments * INSTRUCTIONS > WORK_MAX then sethook(recheck, "", 1) end
end
function guard.stop()
  deadline = NEVER
  return ending
end

-- The line of the script that is to blame. Of `return f()` the stack keeps nothing: then it is the only line that has such
-- a return, or none.
local function place()
  for level = 2, 100 do
    local at = getinfo(level, "Sl")
    if not at then return nil end
    if at.what == "tail" then
      local before = getinfo(level + 1, "S")
      if not before or before.source ~= "=kvnode" then
        since_clock = CLOCK_INSTRUCTIONS      -- Python scans the whole source.
        return lone_return(), "@user_script"
      end
    elseif at.what ~= "C" and at.source ~= "=kvnode" then return at.currentline, at.source end
  end
end
guard.place = place

-- Errors of our own Lua name its lines; scripts see theirs.
local function tidy(text, line)
  if type(text) ~= "string" or not find(text, "^kvnode:%d+: ") then return text end
  return (gsub(text, "^kvnode:%d+: ", line and "user_script:" .. line .. ": " or ""))
end
guard.tidy = tidy

-- `f` is what pcall was given, nil for what else catches: only pcall makes a text of an error of Redis.
local function caught(f, ok, value, ...)
  if ok then
    if ending then error(ending, 0) end
    return ok, value, ...
  end
  if ending then error(ending, 0) end
  if type(value) == "string" then
    if value == "not enough memory" then finish(MEMORY) end
    if find(value, "stack overflow", 1, true) or find(value, "error in error handling", 1, true) then finish(value) end
    if find(value, "^kvnode:") then
      local is_ours = f and getinfo(f, "S").source == "=kvnode"      -- then no line of the script is between
      value = tidy(value, not is_ours and place() or nil)
    end
  elseif f and type(value) == "table" and type(rawget(value, "err")) == "string" then value = rawget(value, "err")
  elseif type(value) == "userdata" and value ~= guard.null then finish(value) end   -- an exception of Python: KeyboardInterrupt
  return ok, value, ...
end

-- Like loadstring. Safety: compiling can take quadratic time, so the clock is checked between pieces of the source.
function guard.compile(text, name)
  if #text <= PIECE_BYTES then return caught(nil, loadstring(text, name)) end
  local done = 0
  return caught(nil, load(function()
    guard.look()
    done = done + PIECE_BYTES
    return sub(text, done - PIECE_BYTES + 1, done)
  end, name))
end

function guard.pcall(f, ...)
  return caught(type(f) == "function" and f or error, pcall(f, ...))
end

-- Lua's own xpcall runs the handler before the stack is unwound: for an error of the hook that is inside of the hook, where
-- no hook comes, so that a handler could loop for ever.
local function handled(handler, ok, ...)
  if ok then return ok, ... end
  return false, (handler(...))
end
function guard.xpcall(f, handler) return handled(handler, caught(nil, pcall(f))) end

local threads = {yield = coroutine.yield, status = coroutine.status, running = coroutine.running}
threads.create = create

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
local function pass(ok, ...)
  if ok then return ... end
  error((...), 0)
end
function threads.wrap(f)
  local thread = threads.create(f)
  return function(...) return pass(threads.resume(thread, ...)) end
end
guard.coroutine = threads

return guard
