"""The scripts that a node keeps, by the SHA1 of their texts, and running one."""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from kvnode.reply import CommandAborted, CommandError, Reply
from kvnode.scripting.clock import ScriptClock
from kvnode.scripting.known import Known, recognise
from kvnode.scripting.machine import Machine
from kvnode.scripting.texts import Text

TEXTS_MAX: Final = 1_000
NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."


class Scripts:
    """`clock` gives seconds, and is asked before, within and after each script. What a script holds may be `memory_max`
    bytes, and for a moment twice that: it is looked at every so many instructions."""

    def __init__(
        self,
        time_max_ms: float,
        memory_max: int,
        clock: Callable[[], float],
        stopwatch: Callable[[], float] = float,
        pulse: Callable[[], None] = lambda: None,
    ) -> None:
        self._machine = Machine(time_max_ms, memory_max, ScriptClock(clock, stopwatch, pulse))
        # Compiled they take some ten times as much, and that is of the memory of whatever runs.
        self._bytes_max = memory_max // 32
        self._bytes = 0
        self._texts: OrderedDict[bytes, Text] = OrderedDict()
        self._shas: dict[bytes, bytes] = {}  # by source, so that each is hashed once
        self._known: dict[bytes, Known] = {}

    def load(self, text: bytes) -> bytes:
        """Keep a script. Returns its SHA1 in hex digits; raises CommandError where it does not compile."""
        sha = self._shas.get(text)
        if sha is not None:
            return sha
        sha = hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()
        if len(text) > self._bytes_max // 2:
            raise CommandAborted(f"ERR script is too long ({len(text)} bytes, the limit is {self._bytes_max // 2})")
        known = recognise(text)
        if known is not None:
            self._known[sha] = known
            script = Text(sha, text)
        else:
            script = Text.checked(sha, text)
            self._machine.compile(script)
        self._texts[sha] = script
        self._shas[text] = sha
        self._bytes += len(text)
        while len(self._texts) > TEXTS_MAX or self._bytes > self._bytes_max:
            self._drop(next(iter(self._texts)))
        return sha

    def text_of(self, sha: bytes) -> bytes | None:
        script = self._texts.get(sha.lower())
        return None if script is None else script.text

    def flags_of(self, sha: bytes) -> frozenset[bytes]:
        """Of the script's first line, `#!lua flags=no-writes`: whoever has the commands sees to them."""
        script = self._texts.get(sha.lower())
        return frozenset() if script is None else script.flags

    def flush(self) -> None:
        for sha in list(self._texts):
            self._drop(sha)

    def run(self, sha: bytes, keys: list[bytes], args: list[bytes], call: Callable[[list[bytes]], Reply]) -> Reply:
        """What the script returns. Raises CommandError for its errors; whatever else `call` raises, also an heir of
        CommandError, ends the script at once and comes out as it is."""
        script = self._texts.get(sha)
        if script is None:
            sha = sha.lower()
            script = self._texts.get(sha)
            if script is None:
                raise CommandError(NO_SCRIPT)
        self._texts.move_to_end(sha)
        known = self._known.get(sha)
        if known is not None and known.fits(keys, args):
            return known.run(script, keys, args, call)
        return self._machine.run(script, keys, args, call)

    def set_time_max(self, ms: float) -> None:
        self._machine.time_max_ms = ms

    def check_time(self) -> None:
        """To be called by a command that takes long. Raises Undone when the script that runs it has had its time."""
        self._machine.check_time()

    def _drop(self, sha: bytes) -> None:
        script = self._texts.pop(sha)
        del self._shas[script.text]
        self._known.pop(sha, None)
        self._bytes -= len(script.text)
        self._machine.forget(sha)
