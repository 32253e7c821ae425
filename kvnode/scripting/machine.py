"""Lua for scripts: one runtime, which they have one after the other, and its border.

What crosses is strings and numbers. The functions that Lua calls here return always: an exception would be an object in
the script's hands. One that is not for the script is kept, the script ends, and `run` raises it.

Lupa asks for memory outside of Lua's protected calls, and where there is none, Lua ends the process. So it is asked
here, before anything is handed over, whether there is enough (`_has_room`).
"""

from __future__ import annotations

from collections.abc import Callable
from importlib.resources import files
from typing import Any, Final

from kvnode.reply import CommandAborted, CommandError, Reply
from kvnode.scripting import values
from kvnode.scripting.clock import ScriptClock
from kvnode.scripting.functions import call_function
from kvnode.scripting.texts import Text, compile_error

# Safety: everything is loaded on import, because an upgrade may replace the installed files under a running node.
try:
    from lupa import lua51  # LuaJIT, which lupa prefers, runs loops where no hook comes.
except ImportError:
    lua51 = None
_SOURCES: Final = {
    file.name.encode(): file.read_bytes() for file in files("kvnode.scripting").iterdir() if file.name.endswith(".lua")
}

MISSING: Final = "ERR EVAL needs the Python package lupa, which is not installed on this node"
WORDS_MAX: Final = 1_000  # keys and arguments that are handed over one by one
MEMORY_MIN: Final = 4 * 1024 * 1024
COMPILED_BYTES_MAX: Final = 8 * 1024 * 1024  # Beyond this, the oldest scripts are compiled again when they next run.
GARBAGE_BYTES_MAX: Final = 2 * 1024 * 1024  # More than this is collected between scripts.
COMPILE_MS: Final = 250  # The time limit for compiling a script: half of the default election timeout.
ARGUMENTS_MS: Final = 400  # The time limit for passing many arguments: less than the default election timeout.
INTERNING_MAX: Final = 10**10
"""Arguments per call times the size of all arguments: Lua may compare each new string with all the others."""
ARGUMENT_OVERHEAD_BYTES: Final = 60

TIME, MEMORY, BROKEN = 1, 2, 3  # why a script ended


class Machine:
    def __init__(self, time_max_ms: float, memory_max: int, clock: ScriptClock) -> None:
        self.time_max_ms = time_max_ms
        self._memory_max = max(memory_max, MEMORY_MIN)
        self._clock = clock
        self._lua: Any = None
        self._functions: dict[bytes, tuple[int, int]] = {}  # SHA1 -> number in Lua, bytes of memory
        self._baseline = 0  # Bytes of libraries and compiled scripts, which no script is charged for.
        self._last_number = 0
        # Of the script that runs:
        self._script: Text | None = None
        self._call: Callable[[list[bytes]], Reply] = _no_call
        self._deadline = 0.0
        self._failure: BaseException | None = None
        self._is_resp3 = False

    def compile(self, script: Text) -> int:
        """The number that Lua has for the script. Raises CommandError where it does not compile."""
        self.forget(script.sha)
        if self._lua is not None:
            while self._baseline > COMPILED_BYTES_MAX and self._functions:
                self.forget(next(iter(self._functions)))
            self._clean_up()
        if self._lua is None:
            self._start()
        if not self._has_room(len(script.code)):
            raise self._ended(MEMORY)
        number = self._last_number = self._last_number + 1
        before = self._lua.get_memory_used()
        try:
            wrong = self._compile(number, script.code, self._clock.start(COMPILE_MS))
        except lua51.LuaError:
            wrong = self._abandon()
        if wrong is None:
            size = max(self._lua.get_memory_used() - before, len(script.code))
            self._functions[script.sha] = number, size
            self._add_to_baseline(size)
            return number
        self._clean_up()
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure
        if isinstance(wrong, bytes):
            raise compile_error(values.one_line(wrong))
        if wrong == TIME:
            raise CommandAborted(compile_error(f"user_script: compiling took more than {COMPILE_MS} ms").text)
        raise self._ended(MEMORY)

    def check_time(self) -> None:
        """For a command that takes long. Raises Undone when the script has had its time."""
        if self._clock.now() > self._deadline:
            raise self._ended(TIME)

    def forget(self, sha: bytes) -> None:
        if sha in self._functions:
            number, size = self._functions.pop(sha)
            self._forget(number)
            self._add_to_baseline(-size)

    def run(self, script: Text, keys: list[bytes], args: list[bytes], call: Callable[[list[bytes]], Reply]) -> Reply:
        if self._script is not None:
            raise CommandError("ERR This Redis command is not allowed from script")
        compiled = self._functions.get(script.sha)
        number = compiled[0] if compiled else self.compile(Text.checked(script.sha, script.text))
        count = len(keys) + len(args)
        size = sum(map(len, keys)) + sum(map(len, args)) + ARGUMENT_OVERHEAD_BYTES * count
        # After _clean_up there is always room for small arguments.
        if size > 65536 and not self._has_room(size):
            raise self._ended(MEMORY)
        self._script = script
        self._call = call
        try:
            if count <= WORDS_MAX and count * size <= INTERNING_MAX:
                self._deadline = self._clock.start(self.time_max_ms)
                result = self._run(number, self._deadline, size, len(keys), *keys, *args)
            else:
                self._pass_in_pieces(keys, args, max(1, min(WORDS_MAX, INTERNING_MAX // 4 // size)))
                self._deadline = self._clock.start(self.time_max_ms)
                result = self._run(number, self._deadline, size)
        except lua51.LuaError:  # the end came just before the script or after it, where nothing in Lua catches it
            ending = self._abandon()
            result = (values.FAILED, b"ERR " + ending) if isinstance(ending, bytes) else (values.ENDED, ending)
        finally:
            self._script = None
            self._call = _no_call
            self._is_resp3 = False
            failure, self._failure = self._failure, None
            self._clean_up()
        if failure is not None:
            raise failure
        if type(result) is not tuple:
            return values.out_of_lua(result)
        if result[0] == values.LIST:
            return [values.out_of_lua(item) for item in result[1:]]
        return self._result(script, *result)

    def _pass_in_pieces(self, keys: list[bytes], args: list[bytes], step: int) -> None:
        """Set KEYS and ARGV, `step` strings at a time. Raises Undone if that takes too much time or memory."""
        limit_ms = max(ARGUMENTS_MS, self.time_max_ms)
        deadline = self._clock.start(limit_ms)
        self._reset_arguments()
        try:
            for name, words in ((b"KEYS", keys), (b"ARGV", args)):
                for offset in range(0, len(words), step):
                    piece = words[offset : offset + step]
                    if not self._has_room(sum(map(len, piece)) + ARGUMENT_OVERHEAD_BYTES * len(piece)):
                        raise self._ended(MEMORY)
                    if self._clock.now() > deadline:
                        what = f"passing its {len(keys) + len(args)} keys and arguments"
                        raise CommandAborted(f"ERR script aborted: {what} took more than {limit_ms:g} ms")
                    self._add_arguments(name, offset, *piece)
        except CommandAborted:
            self._reset_arguments()
            raise

    def _result(self, script: Text, kind: int, value: Any, line: int | None = None, source: bytes = b"") -> Reply:
        if kind == values.PACKED:
            return values.unpacked(value)
        if kind == values.ENDED:
            raise self._ended(value)
        text = values.one_line(value)
        if kind == values.FAILED:
            raise script.blamed(text, line, values.one_line(source or b"@user_script"))
        raise CommandError(text)

    def _ended(self, reason: int) -> CommandError:
        if reason == TIME:
            return CommandAborted(
                f"ERR script aborted: it ran for more than {self.time_max_ms:g} ms (script_time_max_ms)"
            )
        return CommandAborted(
            f"ERR script aborted: it needed more than {self._memory_max} bytes of memory (script_memory_bytes_max)"
        )

    def _start(self) -> None:
        if lua51 is None:
            raise CommandError(MISSING)
        self._lua = lua = lua51.LuaRuntime(
            encoding=None,
            unpack_returned_tuples=True,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_refuse_attribute,
            max_memory=2 * self._memory_max,
        )
        border = lua.table_from(
            {
                b"read": _SOURCES.get,
                b"command": self._command,
                b"wide_command": self._wide_command,
                b"now": self._now,
                b"lone_return": self._lone_return,
                b"set_resp3": self._set_resp3,
                b"library": self._library,
            }
        )
        load = lua.eval(b"function(text) return assert(loadstring(text, '=kvnode')) end")
        kinds = (values.STATUS, values.ERROR, values.LIST, values.PACKED, values.ENDED, values.FAILED)
        exported = load(_SOURCES[b"world.lua"])(border, self._memory_max, TIME, MEMORY, *kinds)
        self._compile, self._reset_arguments, self._add_arguments, self._run = exported[:4]
        self._forget, self._stop, self._set_baseline = exported[4:]
        lua.gccollect()
        self._add_to_baseline(lua.get_memory_used())

    def _add_to_baseline(self, size: int) -> None:
        self._baseline += size
        self._set_baseline(self._baseline / 1024)
        if size > 0:  # A forgotten script takes memory until it is collected.
            self._lua.set_max_memory(2 * (self._memory_max + self._baseline))

    def _clean_up(self) -> None:
        """Safety: no script may take memory from the next. A runtime that does not shrink again is replaced."""
        if self._lua is None or self._lua.get_memory_used() - self._baseline <= GARBAGE_BYTES_MAX:
            return
        for _ in range(4):  # Each cycle only halves Lua's stack, string table and concatenation buffer.
            self._collect()
            if self._lua.get_memory_used() - self._baseline <= GARBAGE_BYTES_MAX // 2:
                return
        self._discard_runtime()

    def _abandon(self) -> int | bytes:
        """Discard the runtime after an error that Lua did not catch, and return the reason for that error."""
        try:
            return self._stop() or MEMORY
        except lua51.LuaError:
            return MEMORY
        finally:
            self._discard_runtime()

    def _discard_runtime(self) -> None:
        self._lua = None
        del self._compile, self._reset_arguments, self._add_arguments, self._run
        del self._forget, self._stop, self._set_baseline
        self._functions.clear()
        self._baseline = 0

    def _has_room(self, size: int) -> bool:
        """Whether Lua can take strings of so many bytes. Its table of strings may double then, and is up to 0.6 times
        as large as all that it holds."""
        lua = self._lua
        if 1.6 * (lua.get_memory_used() - self._baseline) + size < 1.9 * self._memory_max:
            return True
        self._collect()
        return bool(1.6 * (lua.get_memory_used() - self._baseline) + size < 1.9 * self._memory_max)

    def _collect(self) -> None:
        self._lua.set_max_memory(0)  # it takes some, too
        self._lua.gccollect()
        self._lua.set_max_memory(2 * (self._memory_max + self._baseline))

    # What Lua calls

    def _command(self, *words: Any) -> values.Crossing:
        try:
            try:
                reply = self._call([word if type(word) is bytes else values.word(word) for word in words])
            except CommandError as error:
                if type(error) is not CommandError:  # an heir is the node's own
                    raise
                reply = error
            if self._clock.now() > self._deadline:
                return None, values.ENDED, TIME
            crossing = values.into_lua(reply, self._is_resp3)
            if self._has_room(values.size_of(crossing)):
                return crossing
            return None, values.ENDED, MEMORY
        except BaseException as error:
            self._failure = error
            return None, values.ENDED, BROKEN

    def _wide_command(self, text: bytes, sizes: bytes) -> values.Crossing:
        words = []
        at = 0
        for size in map(int, sizes.split()):
            words.append(text[at : at + size])
            at += size
        return self._command(*words)

    def _now(self) -> float:
        try:
            return self._clock.now()
        except BaseException as error:
            self._failure = error
            return float("inf")

    def _lone_return(self) -> int | None:
        return None if self._script is None else self._script.lone_return()

    def _set_resp3(self, is_resp3: bool) -> None:
        self._is_resp3 = is_resp3

    def _library(self, name: bytes, *arguments: Any) -> tuple[Any, ...]:
        """Return True and the results, False and an error message, or None and the reason to abort the script."""
        try:
            results = call_function(name, arguments)
            size = values.size_of(results)
            return results if self._has_room(size) else (None, MEMORY)
        except BaseException as error:
            self._failure = error
            return None, BROKEN


def _refuse_attribute(_object: object, _name: object, _is_setting: bool) -> object:
    raise AttributeError("scripts cannot access Python attributes")


def _no_call(_words: list[bytes]) -> Reply:
    raise CommandError("ERR no script is running")
