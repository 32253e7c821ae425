"""The Lua runtimes, which run one script at a time, and the callbacks through which they reach Python.

Safety: a callback never raises into Lua, because the script would receive the exception as a Python object. It stores
the exception and aborts the script instead, and `run` raises the exception afterward.
"""

from __future__ import annotations

import math
import traceback
from collections.abc import Callable
from importlib.resources import files
from typing import Any, Final

import msgpack
from lupa import lua51  # lupa's default may be LuaJIT, whose compiled loops never call the hook.

from kvnode import versions
from kvnode.reply import OK, CommandAborted, CommandError, Reply, Status, over_limit
from kvnode.scripting import functions, values
from kvnode.scripting.clock import ScriptClock
from kvnode.scripting.host import ScriptHost
from kvnode.scripting.memory import STRING_OVERHEAD_BYTES, LuaMemory
from kvnode.scripting.source import NAME_BYTES_MAX, Script, runtime_error
from kvnode.scripting.stopped_calls import ScriptStopped
from kvnode.scripting.values import ABORTED, ERROR, EXCEPTION, FAILED, LIST, MEMORY, PACKED, STATUS, TIME

# Safety: everything is loaded on import, because an upgrade may replace the installed files under a running node.
_SOURCES: Final = {
    file.name.encode(): file.read_bytes() for file in files("kvnode.scripting").iterdir() if file.name.endswith(".lua")
}

MEMORY_MIN: Final = 4 * 1024 * 1024
COMPILED_BYTES_MAX: Final = 8 * 1024 * 1024  # for one runtime, because each collection visits all of its code
COMPILE_MS: Final = 250  # The time limit for compiling a script: half of the default election timeout.
REGISTER_MS: Final = 500  # The time limit for the top-level code of a new library, as in Redis.
REGISTER_BYTES_MAX: Final = 8 * 1024 * 1024  # The memory that this code may keep.
ARGUMENTS_MS: Final = 400  # The time limit for passing many arguments: less than the default election timeout.
ARGUMENTS_PER_CALL_MAX: Final = 1_000
SMALL_ARGUMENTS_BYTES: Final = 64 * 1024  # Arguments up to this size always fit into a runtime between scripts.
INTERNING_MAX: Final = 10**8
"""Arguments of one call times their total size: Lua may compare each new string with all the others."""

Call = Callable[[list[bytes]], Reply]


class _LimitExceeded(Exception):
    """Raised inside a callback with TIME or MEMORY as its argument."""


class _Runtime:
    """A Lua state, the functions that sandbox.lua exports, and the scripts compiled in it."""

    def __init__(self, callbacks: dict[bytes, Any], memory_max: int, version: int, seed: int) -> None:
        lua = lua51.LuaRuntime(
            encoding=None,
            unpack_returned_tuples=True,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_refuse_attribute,
            max_memory=2 * memory_max,
        )
        self.memory = LuaMemory(lua, memory_max)
        load = lua.eval(b"function(text) return assert(loadstring(text, '=kvnode')) end")
        sandbox = load(_SOURCES[b"sandbox.lua"])
        # Safety: Lua sees only what every member offers, so that a stored library loads on any later leader.
        offered = versions.redis_version(version).encode(), version >= versions.LUA_SERVER
        exported = sandbox(
            lua.table_from(callbacks), memory_max, lua.table_from(values.KINDS), NAME_BYTES_MAX, seed, *offered
        )
        self.compile, self.reset_arguments, self.add_arguments, self.run, self.items_of = exported[:5]
        self._evict, self.stop, self._set_baseline, self.register, self.select_function = exported[5:]
        self.table_from = lua.table_from
        self.compiled: dict[bytes, tuple[int, int]] = {}
        """Each compiled script's number in Lua and its size in bytes, by SHA1, oldest first."""
        self.memory.collect()
        self.add_to_baseline(self.memory.used())

    def add_to_baseline(self, size: int) -> None:
        self._set_baseline((self.memory.baseline + size) / 1024)
        self.memory.add_to_baseline(size)

    def evict(self, sha: bytes) -> None:
        if sha in self.compiled:
            number, size = self.compiled.pop(sha)
            self._evict(number)
            self.add_to_baseline(-size)


class Machine:
    """Compiles and runs scripts under the time and memory limits. A runtime is created when it is first needed."""

    def __init__(self, time_max_ms: float, memory_max: int, clock: ScriptClock, host: ScriptHost) -> None:
        self.time_max_ms = time_max_ms
        self._memory_max = max(memory_max, MEMORY_MIN)
        self._clock = clock
        self._host = host
        self._runtimes: list[_Runtime] = []
        self._runtime: _Runtime | None = None  # the one of them that is in use
        self._version = versions.SUPPORTED
        self._last_number = 0
        # The state of the running script.
        self._script: Script | None = None
        self._name = b""
        self._call: Call = _no_call
        self._deadline = 0.0
        self._exception: BaseException | None = None
        self._is_resp3 = False
        self._reply_pieces: list[bytes] = []
        self._reply_bytes = 0

    def set_limits(self, time_max_ms: float, memory_max: int) -> None:
        """Change the limits between two scripts. A runtime has a fixed memory limit, so a new limit replaces it."""
        self.time_max_ms = time_max_ms
        if max(memory_max, MEMORY_MIN) != self._memory_max:
            self._memory_max = max(memory_max, MEMORY_MIN)
            self._runtime, self._runtimes = None, []

    def set_cluster_version(self, version: int) -> None:
        """A runtime has fixed globals, so a change replaces it."""
        if version != self._version:
            self._version, self._runtime, self._runtimes = version, None, []

    def _make_room(self, may_spread: bool) -> _Runtime:
        """Switch to a runtime with room for more code. There may be several, whose code shares one memory limit."""
        if may_spread and sum([each.memory.baseline for each in self._runtimes]) < self._memory_max:
            with_room = [each for each in self._runtimes if each.memory.baseline <= COMPILED_BYTES_MAX]
            self._runtime = with_room[-1] if with_room else None
        elif self._runtimes:
            runtime = self._runtime = self._runtimes[0]
            while runtime.memory.baseline > COMPILED_BYTES_MAX and runtime.compiled:
                runtime.evict(next(iter(runtime.compiled)))
        self._clean_up()
        return self._get_runtime()

    def _find(self, sha: bytes) -> int:
        """Switch to the runtime that has compiled a script, and return the script's number. Return 0 if none has."""
        for runtime in self._runtimes:
            compiled = runtime.compiled.get(sha)
            if compiled is not None:
                self._runtime = runtime
                return compiled[0]
        return 0

    def compile(self, script: Script, may_spread: bool = False) -> int:
        """Compile a script and return its number in Lua. Raises CommandError if it does not compile.

        A new script may never run again, so only libraries and scripts that return after an eviction `may_spread`."""
        self.evict(script.sha)
        runtime = self._make_room(may_spread)
        if not runtime.memory.has_space(len(script.code)):
            raise self._limit_error(MEMORY)
        number = self._last_number = self._last_number + 1
        before = runtime.memory.used()
        try:
            problem = runtime.compile(number, script.code, self._clock.start(COMPILE_MS), script.is_library)
        except lua51.LuaError:
            problem = self._discard_runtime(runtime)
        if problem is None:
            size = max(runtime.memory.used() - before, len(script.code))
            runtime.compiled[script.sha] = number, size
            runtime.add_to_baseline(size)
            return number
        self._clean_up()
        exception, self._exception = self._exception, None
        if exception is not None:
            raise exception
        if isinstance(problem, bytes):
            raise CommandError(script.compile_error(values.to_line(problem)))
        if problem == TIME:
            raise script.compile_aborted(f"compiling took more than {COMPILE_MS} ms")
        raise self._limit_error(MEMORY)

    def describe(self, library: Script) -> list[bytes]:
        """Return the name, flags and description of each function that a library registers, and discard it."""
        packed = self._register(library, self.compile(library, may_spread=True), REGISTER_MS, REGISTER_BYTES_MAX)
        self.evict(library.sha)
        self._clean_up()
        fields: list[bytes] = msgpack.unpackb(packed, raw=True)
        if not fields:
            raise CommandError("ERR No functions registered")
        return fields

    def _register(self, library: Script, number: int, limit_ms: float, bytes_max: int) -> bytes:
        """Run a compiled library's top-level code, and return its functions as MessagePack. Raises CommandError."""
        runtime = self._get_runtime()
        bytes_max = min(bytes_max, self._memory_max // 2)
        self._name = library.name
        runtime.memory.collect()
        before = runtime.memory.used()
        try:
            result = runtime.register(number, self._clock.start(limit_ms), (before + bytes_max) / 1024)
        except lua51.LuaError:
            result = ABORTED, self._discard_runtime(runtime)
        runtime.memory.collect()
        size = max(0, runtime.memory.used() - before)
        exception, self._exception = self._exception, None
        if isinstance(result, bytes) and size <= bytes_max and exception is None:
            runtime.compiled[library.sha] = number, runtime.compiled[library.sha][1] + size
            runtime.add_to_baseline(size)
            return result
        self.evict(library.sha)
        self._clean_up()
        if exception is not None:
            raise exception
        prefix = "ERR Error registering functions: "
        if isinstance(result, tuple) and result[0] == FAILED:
            raise CommandError(prefix + values.to_line(result[1]))
        if result == (ABORTED, TIME):
            raise CommandAborted(f"{prefix}ERR FUNCTION LOAD timeout")
        raise CommandAborted(f"{prefix}ERR the library's top-level code needs more than {bytes_max} bytes of memory")

    def check_time(self) -> None:
        """Raise CommandAborted if the running script is out of time."""
        if self._clock.now() > self._deadline:
            raise self._limit_error(TIME)

    def evict(self, sha: bytes) -> None:
        for runtime in self._runtimes:
            if sha in runtime.compiled:
                runtime.evict(sha)
                if not runtime.compiled and runtime is not self._runtimes[0]:
                    self._drop(runtime)
                return

    def _drop(self, runtime: _Runtime) -> None:
        self._runtimes.remove(runtime)
        if runtime is self._runtime:
            self._runtime = None

    def run(self, script: Script, name: bytes, keys: list[bytes], args: list[bytes], call: Call) -> Reply:
        """`name` is the script's SHA1, or the function to call if `script` is a library."""
        if self._script is not None:
            raise CommandError("ERR This Redis command is not allowed from script")
        number = self._find(script.sha)
        if not number:
            number = self.compile(script, may_spread=True)
            if script.is_library:
                # The limits are higher than for a new library, so that an accepted one also loads on a slower leader.
                self._register(script, number, REGISTER_MS + self.time_max_ms, 2 * REGISTER_BYTES_MAX)
        runtime = self._get_runtime()
        count, size = len(keys) + len(args), _size_in_lua(keys) + _size_in_lua(args)
        if size > SMALL_ARGUMENTS_BYTES and not runtime.memory.has_space(size):
            raise self._limit_error(MEMORY)
        self._script = script
        self._name = name
        self._call = call
        try:
            if script.is_library:
                number = runtime.select_function(number, name)
            if count <= ARGUMENTS_PER_CALL_MAX and count * size <= INTERNING_MAX:
                self._deadline = self._clock.start(self.time_max_ms)
                result = runtime.run(number, self._deadline, size, len(keys), *keys, *args)
            else:
                self._pass_in_pieces(runtime, keys, args)
                self._deadline = self._clock.start(self.time_max_ms)
                result = runtime.run(number, self._deadline, size)
            if isinstance(result, tuple) and result[0] == LIST:  # This releases nested tables before the clean-up.
                result = values.list_to_reply(result, runtime.items_of)
        except lua51.LuaError:  # A limit was hit just before or after the script, outside Lua's protected call.
            reason = self._discard_runtime(runtime)
            result = (FAILED, b"ERR " + reason, None, None) if isinstance(reason, bytes) else (ABORTED, reason)
        finally:
            self._script = None
            self._call = _no_call
            self._is_resp3 = False
            exception, self._exception = self._exception, None
            pieces = self._reply_pieces
            if pieces:
                self._reply_pieces, self._reply_bytes = [], 0
            self._clean_up()
        if exception is not None:
            raise exception
        return self._to_reply(result, pieces) if isinstance(result, tuple) else values.scalar_to_reply(result)

    def _pass_in_pieces(self, runtime: _Runtime, keys: list[bytes], args: list[bytes]) -> None:
        """Set KEYS and ARGV in several calls. Raises CommandAborted if that takes too much time or memory."""
        limit_ms = max(float(ARGUMENTS_MS), self.time_max_ms)
        self._deadline = self._clock.start(limit_ms)
        builder = values.TableBuilder(runtime.table_from, runtime.memory, self._check_limits, False)
        runtime.reset_arguments()
        try:
            for name, strings in ((b"KEYS", keys), (b"ARGV", args)):
                for offset in range(0, len(strings), ARGUMENTS_PER_CALL_MAX):
                    piece: list[Reply] = list(strings[offset : offset + ARGUMENTS_PER_CALL_MAX])
                    runtime.add_arguments(name, offset, builder.convert(piece))
        except CommandAborted:  # The script was killed.
            runtime.reset_arguments()
            raise
        except _LimitExceeded as error:
            runtime.reset_arguments()
            if self._abort_reason(error) == MEMORY:
                raise self._limit_error(MEMORY) from None
            what = f"passing its {len(keys) + len(args)} keys and arguments"
            text = f"ERR script aborted: {what} took more than {limit_ms:g} ms"
            raise ScriptStopped(over_limit(text, "script_time_max_ms")) from None

    def _to_reply(self, result: tuple[Any, ...], pieces: list[bytes]) -> Reply:
        kind: int = result[0]
        if kind == STATUS:
            return Status(values.to_line(result[1]))
        if kind == PACKED:
            last = result[1]
            reply = values.unpack_long_reply([*pieces, last], self._clock.now) if pieces else values.unpack_reply(last)
            if isinstance(reply, CommandError):
                raise reply
            return reply
        if kind == ABORTED:
            raise self._limit_error(result[1])
        message = values.to_line(result[1])
        if kind == FAILED:
            raise runtime_error(self._name, message, result[2], values.to_line(result[3] or b"@user_script"))
        raise CommandError(message)

    def _limit_error(self, reason: int) -> CommandAborted:
        if reason == TIME:
            text = f"ERR script aborted: it ran for more than {self.time_max_ms:g} ms"
            return ScriptStopped(over_limit(text, "script_time_max_ms"))
        text = f"ERR script aborted: it needed more than {self._memory_max // 2} bytes of memory (half of the limit)"
        return CommandAborted(over_limit(text, "script_memory_bytes_max"))

    def _get_runtime(self) -> _Runtime:
        if self._runtime is None:
            callbacks: dict[bytes, Any] = {
                b"read": _SOURCES.get,
                b"command": self._command,
                b"wide_command": self._wide_command,
                b"may_call": self._may_call,
                b"log": self._log,
                b"now": self._now,
                b"tail_call_line": self._tail_call_line,
                b"set_resp3": self._set_resp3,
                b"add_reply_piece": self._add_reply_piece,
                b"library": self._library,
                b"prefix": self._prefix,
                b"pack_float": self._pack_float,
                b"unpack_float": functions.unpack_float,
            }
            seed = self._last_number if self._runtimes else 0  # Two runtimes must not draw the same random numbers.
            self._runtime = _Runtime(callbacks, self._memory_max, self._version, seed)
            self._runtimes.append(self._runtime)
        return self._runtime

    def _clean_up(self) -> None:
        """Free the last script's memory. A runtime that does not shrink is replaced."""
        if self._runtime is not None and not self._runtime.memory.shrink():
            self._drop(self._runtime)

    def _discard_runtime(self, runtime: _Runtime) -> Any:
        """Discard the runtime after an error that Lua did not catch. Return the abort reason or the error message."""
        self._drop(runtime)
        try:
            return runtime.stop() or MEMORY
        except lua51.LuaError:
            return MEMORY

    def _check_limits(self, size: int) -> None:
        """Raise _LimitExceeded unless the script has time left and Lua can allocate `size` more bytes."""
        if self._clock.now() > self._deadline:
            raise _LimitExceeded(TIME)
        if size and not self._get_runtime().memory.has_space(size):
            raise _LimitExceeded(MEMORY)

    def _abort_reason(self, error: BaseException) -> int:
        # Safety: the frames may refer to Lua tables, which must be released while their coroutine still exists.
        traceback.clear_frames(error.__traceback__)
        if isinstance(error, _LimitExceeded):
            return int(error.args[0])
        self._exception = error
        return EXCEPTION

    # The callbacks that Lua uses.

    def _command(self, *arguments: object) -> object:
        try:
            command = values.to_command(arguments)
            if not command:
                return None, ERROR, values.BAD_ARGUMENT if command is None else values.NO_ARGUMENTS
            try:
                reply = self._call(command)
            except Exception as failure:
                if type(failure) is not CommandError:  # Scripts must not catch subclasses, such as CommandAborted.
                    raise
                reply = failure
            return self._to_lua(reply)
        except BaseException as error:
            return None, ABORTED, self._abort_reason(error)

    def _to_lua(self, reply: Reply) -> object:
        if isinstance(reply, int):
            self._check_limits(0)
            return float(reply)
        if isinstance(reply, bytes):
            self._check_limits(len(reply) + STRING_OVERHEAD_BYTES)
            return self._get_runtime().memory.prepare(reply)
        if reply is None:
            self._check_limits(0)
            return None if self._is_resp3 else False
        if isinstance(reply, (Status, CommandError)):
            text = b"OK" if reply is OK else values.to_bytes(reply.text)
            self._check_limits(len(text) + STRING_OVERHEAD_BYTES)
            return None, STATUS if isinstance(reply, Status) else ERROR, text
        runtime = self._get_runtime()
        items = None if self._is_resp3 else values.short_array(reply)
        if items is not None and runtime.memory.may_double():  # Safety: Lua's stack may double to take the items.
            self._check_limits(0)
            results: list[object] = [None, LIST]
            for item in items:
                results.append(runtime.memory.prepare(item) if isinstance(item, bytes) else False)
            return tuple(results)
        return values.TableBuilder(runtime.table_from, runtime.memory, self._check_limits, self._is_resp3).convert(
            reply
        )

    def _wide_command(self, joined: bytes, sizes: bytes) -> object:
        return self._command(*_split(joined, sizes))

    def _may_call(self, joined: bytes, sizes: bytes) -> object:
        try:
            self._check_limits(0)
            try:
                return self._host.may_call(_split(joined, sizes))
            except CommandError as failure:
                return self._to_lua(failure)
        except BaseException as error:
            return None, ABORTED, self._abort_reason(error)

    def _log(self, level: int, message: bytes) -> int | None:
        """Return the reason to abort the script, if there is one."""
        try:
            self._host.log(level, self._name, message)
        except BaseException as error:
            return self._abort_reason(error)
        return None

    def _now(self) -> float:
        try:
            return self._clock.now()
        except BaseException as error:
            self._exception = error
            return math.inf

    def _tail_call_line(self) -> int | None:
        return None if self._script is None else self._script.tail_call_line()

    def _set_resp3(self, is_resp3: bool) -> None:
        self._is_resp3 = is_resp3

    def _add_reply_piece(self, piece: bytes) -> bool:
        """Return False if the reply is larger than the memory that a script may keep. It may repeat one string."""
        self._reply_pieces.append(piece)
        self._reply_bytes += len(piece)
        return self._reply_bytes <= self._memory_max // 2

    def _library(self, name: bytes, *arguments: Any) -> tuple[Any, ...]:
        """Return True and the results, False and an error message, or None and the reason to abort the script."""
        try:
            results = functions.call_function(name, arguments)
            size = _size_in_lua([result for result in results if isinstance(result, bytes)])
            return results if self._get_runtime().memory.has_space(size) else (None, MEMORY)
        except BaseException as error:
            return None, self._abort_reason(error)

    def _prefix(self, string: bytes, size: int) -> object:
        """Return the start of a string, or None and the reason to abort the script."""
        try:
            memory = self._get_runtime().memory
            return memory.prepare(string[:size]) if memory.has_space(size + STRING_OVERHEAD_BYTES) else (None, MEMORY)
        except BaseException as error:
            return None, self._abort_reason(error)

    def _pack_float(self, number: Any) -> object:
        """Return a number as a MessagePack float, or None and the reason to abort the script."""
        has_space = self._get_runtime().memory.has_space(STRING_OVERHEAD_BYTES)
        return functions.pack_float(number) if has_space else (None, MEMORY)


def _split(joined: bytes, sizes: bytes) -> list[bytes]:
    arguments = []
    at = 0
    for size in map(int, sizes.split()):
        arguments.append(joined[at : at + size])
        at += size
    return arguments


def _size_in_lua(strings: list[bytes]) -> int:
    size = STRING_OVERHEAD_BYTES * len(strings)
    for string in strings:
        size += len(string)
    return size


def _refuse_attribute(_object: object, _name: object, _is_setting: bool) -> object:
    raise AttributeError("scripts cannot access Python attributes")


def _no_call(_command: list[bytes]) -> Reply:
    raise CommandError("ERR no script is running")
