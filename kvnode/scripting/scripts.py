"""A node's cache of scripts, by the SHA1 of their source, and of the libraries whose functions it has run."""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Callable, Container, Iterator
from typing import Final

from kvnode.reply import CommandAborted, CommandError, Reply, over_limit
from kvnode.scripting.clock import ScriptClock
from kvnode.scripting.host import ScriptHost
from kvnode.scripting.machine import Call, Machine
from kvnode.scripting.source import Script, library_name
from kvnode.scripting.stopped_calls import ScriptStopped, StoppedCalls

SCRIPTS_MAX: Final = 10_000  # as many as SCRIPT LOAD accepts
SOURCES_DIVISOR: Final = 32
"""The cached sources get this fraction of the memory limit. A compiled script takes about ten times its source."""
NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."


class Scripts:
    """Compiles, caches and runs scripts. The least recently used script is evicted first.

    `clock`, `stopwatch` and `pulse` are described in ScriptClock. A script may keep half of `memory_max` bytes, and may
    allocate up to twice `memory_max` between two checks."""

    def __init__(
        self,
        time_max_ms: float,
        memory_max: int,
        clock: Callable[[], float],
        stopwatch: Callable[[], float] = float,
        pulse: Callable[[], None] = lambda: None,
        host: ScriptHost | None = None,
    ) -> None:
        self.clock = ScriptClock(clock, stopwatch, pulse)
        self.host = host or ScriptHost()
        self._machine = Machine(time_max_ms, memory_max, self.clock, self.host)
        self._libraries: dict[bytes, Script] = {}
        self._bytes_max = memory_max // SOURCES_DIVISOR
        self._bytes = 0
        self._scripts: OrderedDict[bytes, Script] = OrderedDict()
        self._shas: dict[bytes, bytes] = {}  # By source, so that each source is hashed only once.
        self.stopped = StoppedCalls()
        self._running: bytes | None = None  # the name of the running script
        self._is_function = self._is_long = False
        self.clock.poll = self._poll

    def load(self, source: bytes) -> bytes:
        """Compile and cache a script, and return its SHA1 in hex. Raises CommandError if it does not compile."""
        sha = self._shas.get(source)
        if sha is not None:
            return sha
        sha = hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()
        if len(source) > self._bytes_max // 2:
            raise CommandAborted(f"ERR script is too long ({len(source)} bytes, the limit is {self._bytes_max // 2})")
        script = Script(sha, source)
        self._machine.compile(script)
        self._scripts[sha] = script
        self._shas[source] = sha
        self._bytes += len(source)
        while len(self._scripts) > SCRIPTS_MAX or self._bytes > self._bytes_max:
            self._evict(next(iter(self._scripts)))
        return sha

    def source_of(self, sha: bytes) -> bytes | None:
        """Return the source of a cached script."""
        script = self._find(sha)
        return None if script is None else script.source

    def flags_of(self, sha: bytes) -> frozenset[bytes]:
        """Return the flags in a script's shebang, such as `#!lua flags=no-writes`. The caller enforces them."""
        script = self._find(sha)
        return frozenset() if script is None else script.flags

    def flush(self) -> None:
        self.stopped = StoppedCalls()
        for sha in list(self._scripts):
            self._evict(sha)

    def run(self, sha: bytes, keys: list[bytes], args: list[bytes], call: Callable[[list[bytes]], Reply]) -> Reply:
        """Run a script and return its reply. Raises CommandError if it fails, and CommandAborted if it exceeds a limit.

        `call` executes a command. The script sees a CommandError that `call` returns or raises. Any other exception,
        including a subclass of CommandError, aborts the script and is raised unchanged.
        """
        script = self._find(sha)
        if script is None:
            raise CommandError(NO_SCRIPT)
        self._scripts.move_to_end(script.sha)
        return self._run(script, script.sha, keys, args, call)

    def _run(self, script: Script, name: bytes, keys: list[bytes], args: list[bytes], call: Call) -> Reply:
        machine = self._machine
        if name in self.stopped.names:
            self.stopped.check(self._identify(script, name, keys, args), machine.time_max_ms)
        self._running, self._is_function = name, script.is_library
        try:
            return machine.run(script, name, keys, args, call)
        except ScriptStopped:
            self.stopped.add(name, self._identify(script, name, keys, args), machine.time_max_ms)
            raise
        finally:
            self._running = None
            if self._is_long:
                self._is_long = False
                self.host.on_long_end()

    def _identify(self, script: Script, name: bytes, keys: list[bytes], args: list[bytes]) -> list[bytes]:
        """A function may run again as soon as its library has been corrected."""
        source = script.source if script.is_library else b""
        return [self.host.describe_caller(), name, source, b"%d" % len(keys), *keys, *args]

    def _poll(self) -> None:
        if self._running is not None:
            self._is_long = True
            self.host.on_long(self._running, self._is_function)

    def library_name(self, source: bytes, stored: Container[bytes]) -> bytes:
        """Return the name for FUNCTION LOAD. Only a library that is `stored` already may keep backslashes in it."""
        name = library_name(source)
        return name if name in stored else library_name(source, drops_backslashes=False)

    def describe_libraries(self, sources: list[bytes]) -> Iterator[list[bytes]]:
        """For each library, yield its name and source, and the name, flags and description of each of its functions.

        Raises CommandError if one does not load. This leaves the variables of the loaded libraries alone."""
        limit_ms = self._machine.time_max_ms
        deadline = self.clock.start(limit_ms)
        for number, source in enumerate(sources):
            if number and self.clock.now() > deadline:
                text = f"ERR loading the libraries took more than {limit_ms:g} ms"
                raise CommandAborted(over_limit(text, "script_time_max_ms"))
            library = Script(b"new library", source, is_library=True)
            yield [library.name, source, *self._machine.describe(library)]

    def run_function(
        self, name: bytes, source: bytes, function: bytes, keys: list[bytes], args: list[bytes], call: Call
    ) -> Reply:
        """Like `run`, for a function of the library with this name and source."""
        library = self._libraries.get(name)
        if library is None or library.source is not source:
            self.reset_library(name)
            library = self._libraries[name] = Script(b"library " + name, source, is_library=True)
        return self._run(library, function, keys, args, call)

    def reset_library(self, name: bytes) -> None:
        """Drop a library's Lua variables. Its top-level code runs again before the next call."""
        if name in self._libraries:
            self._machine.evict(self._libraries.pop(name).sha)

    def reset_libraries(self) -> None:
        for name in list(self._libraries):
            self.reset_library(name)

    def set_limits(self, time_max_ms: float, memory_max: int) -> None:
        self._machine.set_limits(time_max_ms, memory_max)
        self._bytes_max = memory_max // SOURCES_DIVISOR

    def set_cluster_version(self, version: int) -> None:
        self._machine.set_cluster_version(version)

    def check_time(self) -> None:
        """Raise CommandAborted if the running script is out of time. Slow commands call this while they work."""
        self._machine.check_time()

    def _find(self, sha: bytes) -> Script | None:
        script = self._scripts.get(sha)
        return self._scripts.get(sha.lower()) if script is None else script

    def _evict(self, sha: bytes) -> None:
        script = self._scripts.pop(sha)
        del self._shas[script.source]
        self._bytes -= len(script.source)
        self._machine.evict(sha)
