"""The Lua runtime, which runs one script at a time, and the callbacks through which it reaches Python.

Safety: a callback never raises into Lua, because the script would receive the exception as a Python object. It stores
the exception and aborts the script instead, and `run` raises the exception afterward.
"""

from __future__ import annotations

import math
import traceback
from collections.abc import Callable
from importlib.resources import files
from typing import Any, Final

from lupa import lua51  # lupa's default may be LuaJIT, whose compiled loops never call the hook.

from kvnode.reply import CommandAborted, CommandError, Reply, Status, over_limit
from kvnode.scripting import functions, values
from kvnode.scripting.clock import ScriptClock
from kvnode.scripting.memory import STRING_OVERHEAD_BYTES, LuaMemory
from kvnode.scripting.source import Script, compile_aborted, compile_error
from kvnode.scripting.values import ABORTED, ERROR, EXCEPTION, FAILED, LIST, MEMORY, PACKED, STATUS, TIME

# Safety: everything is loaded on import, because an upgrade may replace the installed files under a running node.
_SOURCES: Final = {
    file.name.encode(): file.read_bytes() for file in files("kvnode.scripting").iterdir() if file.name.endswith(".lua")
}

MEMORY_MIN: Final = 4 * 1024 * 1024
COMPILED_BYTES_MAX: Final = 8 * 1024 * 1024  # Beyond this, the oldest scripts are compiled again when they next run.
COMPILE_MS: Final = 250  # The time limit for compiling a script: half of the default election timeout.
ARGUMENTS_MS: Final = 400  # The time limit for passing many arguments: less than the default election timeout.
ARGUMENTS_PER_CALL_MAX: Final = 1_000
SMALL_ARGUMENTS_BYTES: Final = 64 * 1024  # Arguments up to this size always fit into a runtime between scripts.
INTERNING_MAX: Final = 10**10
"""Arguments per call times the size of all arguments: Lua may compare each new string with all the others."""
PIECE_INTERNING_MAX: Final = INTERNING_MAX // 4
"""The same for each of several calls. It is lower because it bounds how far they can overrun ARGUMENTS_MS."""

Call = Callable[[list[bytes]], Reply]


class _LimitExceeded(Exception):
    """Raised inside a callback with TIME or MEMORY as its argument."""


class _Runtime:
    """A Lua state, the functions that sandbox.lua exports, and the scripts compiled in it."""

    def __init__(self, callbacks: dict[bytes, Any], memory_max: int) -> None:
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
        exported = load(_SOURCES[b"sandbox.lua"])(lua.table_from(callbacks), memory_max, lua.table_from(values.KINDS))
        self.compile, self.reset_arguments, self.add_arguments, self.run = exported[:4]
        self._evict, self.stop, self._set_baseline = exported[4:]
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
    """Compiles and runs scripts under the time and memory limits. The runtime is created when it is first needed."""

    def __init__(self, time_max_ms: float, memory_max: int, clock: ScriptClock) -> None:
        self._time_max_ms = time_max_ms
        self._memory_max = max(memory_max, MEMORY_MIN)
        self._clock = clock
        self._runtime: _Runtime | None = None
        self._last_number = 0
        # The state of the running script.
        self._script: Script | None = None
        self._call: Call = _no_call
        self._deadline = 0.0
        self._exception: BaseException | None = None
        self._is_resp3 = False
        self._reply_pieces: list[bytes] = []
        self._reply_bytes = 0

    def set_limits(self, time_max_ms: float, memory_max: int) -> None:
        """Change the limits between two scripts. A runtime has a fixed memory limit, so a new limit replaces it."""
        self._time_max_ms = time_max_ms
        if max(memory_max, MEMORY_MIN) != self._memory_max:
            self._memory_max = max(memory_max, MEMORY_MIN)
            self._runtime = None

    def compile(self, script: Script) -> int:
        """Compile a script and return its number in Lua. Raises CommandError if it does not compile."""
        runtime = self._runtime
        if runtime is not None:
            runtime.evict(script.sha)
            while runtime.memory.baseline > COMPILED_BYTES_MAX and runtime.compiled:
                runtime.evict(next(iter(runtime.compiled)))
            self._clean_up()
        runtime = self._get_runtime()
        if not runtime.memory.has_space(len(script.code)):
            raise self._limit_error(MEMORY)
        number = self._last_number = self._last_number + 1
        before = runtime.memory.used()
        try:
            problem = runtime.compile(number, script.code, self._clock.start(COMPILE_MS))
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
            raise compile_error(values.to_line(problem))
        if problem == TIME:
            raise compile_aborted(f"user_script: compiling took more than {COMPILE_MS} ms")
        raise self._limit_error(MEMORY)

    def check_time(self) -> None:
        """Raise CommandAborted if the running script is out of time."""
        if self._clock.now() > self._deadline:
            raise self._limit_error(TIME)

    def evict(self, sha: bytes) -> None:
        if self._runtime is not None:
            self._runtime.evict(sha)

    def run(self, script: Script, keys: list[bytes], args: list[bytes], call: Call) -> Reply:
        if self._script is not None:
            raise CommandError("ERR This Redis command is not allowed from script")
        compiled = self._get_runtime().compiled.get(script.sha)
        number = self.compile(script) if compiled is None else compiled[0]
        runtime = self._get_runtime()
        count, size = len(keys) + len(args), _size_in_lua(keys) + _size_in_lua(args)
        if size > SMALL_ARGUMENTS_BYTES and not runtime.memory.has_space(size):
            raise self._limit_error(MEMORY)
        self._script = script
        self._call = call
        try:
            if count <= ARGUMENTS_PER_CALL_MAX and count * size <= INTERNING_MAX:
                self._deadline = self._clock.start(self._time_max_ms)
                result = runtime.run(number, self._deadline, size, len(keys), *keys, *args)
            else:
                self._pass_in_pieces(runtime, keys, args, size)
                self._deadline = self._clock.start(self._time_max_ms)
                result = runtime.run(number, self._deadline, size)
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
        return self._to_reply(script, result, pieces) if isinstance(result, tuple) else values.scalar_to_reply(result)

    def _pass_in_pieces(self, runtime: _Runtime, keys: list[bytes], args: list[bytes], size: int) -> None:
        """Set KEYS and ARGV in several calls. Raises CommandAborted if that takes too much time or memory."""
        step = max(1, min(ARGUMENTS_PER_CALL_MAX, PIECE_INTERNING_MAX // size))
        limit_ms = max(float(ARGUMENTS_MS), self._time_max_ms)
        deadline = self._clock.start(limit_ms)
        runtime.reset_arguments()
        try:
            for name, strings in ((b"KEYS", keys), (b"ARGV", args)):
                for offset in range(0, len(strings), step):
                    piece = strings[offset : offset + step]
                    if not runtime.memory.has_space(_size_in_lua(piece)):
                        raise self._limit_error(MEMORY)
                    if self._clock.now() > deadline:
                        what = f"passing its {len(keys) + len(args)} keys and arguments"
                        text = f"ERR script aborted: {what} took more than {limit_ms:g} ms"
                        raise CommandAborted(over_limit(text, "script_time_max_ms"))
                    runtime.add_arguments(name, offset, *piece)
        except CommandAborted:
            runtime.reset_arguments()
            raise

    def _to_reply(self, script: Script, result: tuple[Any, ...], pieces: list[bytes]) -> Reply:
        kind: int = result[0]
        if kind == LIST:
            return [values.scalar_to_reply(result[index]) for index in range(1, len(result))]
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
            raise script.error_at(message, result[2], values.to_line(result[3] or b"@user_script"))
        raise CommandError(message)

    def _limit_error(self, reason: int) -> CommandAborted:
        if reason == TIME:
            text = f"ERR script aborted: it ran for more than {self._time_max_ms:g} ms"
            return CommandAborted(over_limit(text, "script_time_max_ms"))
        text = f"ERR script aborted: it needed more than {self._memory_max // 2} bytes of memory (half of the limit)"
        return CommandAborted(over_limit(text, "script_memory_bytes_max"))

    def _get_runtime(self) -> _Runtime:
        if self._runtime is None:
            callbacks: dict[bytes, Any] = {
                b"read": _SOURCES.get,
                b"command": self._command,
                b"wide_command": self._wide_command,
                b"now": self._now,
                b"tail_call_line": self._tail_call_line,
                b"set_resp3": self._set_resp3,
                b"add_reply_piece": self._add_reply_piece,
                b"library": self._library,
                b"pack_float": self._pack_float,
                b"unpack_float": functions.unpack_float,
            }
            self._runtime = _Runtime(callbacks, self._memory_max)
        return self._runtime

    def _clean_up(self) -> None:
        """Free the last script's memory. A runtime that does not shrink is replaced."""
        if self._runtime is not None and not self._runtime.memory.shrink():
            self._runtime = None

    def _discard_runtime(self, runtime: _Runtime) -> Any:
        """Discard the runtime after an error that Lua did not catch. Return the abort reason or the error message."""
        self._runtime = None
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
            command = [each if isinstance(each, bytes) else values.to_argument(each) for each in arguments]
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
            text = values.to_bytes(reply.text)
            self._check_limits(len(text) + STRING_OVERHEAD_BYTES)
            return None, STATUS if isinstance(reply, Status) else ERROR, text
        runtime = self._get_runtime()
        return values.TableBuilder(runtime.table_from, runtime.memory, self._check_limits, self._is_resp3).convert(
            reply
        )

    def _wide_command(self, joined: bytes, sizes: bytes) -> object:
        arguments = []
        at = 0
        for size in map(int, sizes.split()):
            arguments.append(joined[at : at + size])
            at += size
        return self._command(*arguments)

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

    def _pack_float(self, number: Any) -> object:
        """Return a number as a MessagePack float, or None and the reason to abort the script."""
        has_space = self._get_runtime().memory.has_space(STRING_OVERHEAD_BYTES)
        return functions.pack_float(number) if has_space else (None, MEMORY)


def _size_in_lua(strings: list[bytes]) -> int:
    size = STRING_OVERHEAD_BYTES * len(strings)
    for string in strings:
        size += len(string)
    return size


def _refuse_attribute(_object: object, _name: object, _is_setting: bool) -> object:
    raise AttributeError("scripts cannot access Python attributes")


def _no_call(_command: list[bytes]) -> Reply:
    raise CommandError("ERR no script is running")
