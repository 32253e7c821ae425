"""Fake clocks and a few dictionary-backed commands for scripts to call."""

from __future__ import annotations

from kvnode.reply import OK, CommandError, Reply
from kvnode.scripting.scripts import Scripts

MIB = 1024 * 1024


class Commands:
    def __init__(self) -> None:
        self.data: dict[bytes, bytes] = {b"k": b"v"}
        self.received: list[list[bytes]] = []

    def __call__(self, command: list[bytes]) -> Reply:
        self.received.append(command)
        name, *rest = command
        match name.upper():
            case b"GET":
                return self.data.get(rest[0])
            case b"SET":
                self.data[rest[0]] = rest[1]
                return OK
            case b"DEL":
                return int(self.data.pop(rest[0], None) is not None)
            case b"INCR":
                if not self.data.get(rest[0], b"0").isdigit():
                    raise CommandError("ERR value is not an integer or out of range")
                self.data[rest[0]] = b"%d" % (int(self.data.get(rest[0], b"0")) + 1)
                return int(self.data[rest[0]])
            case b"PTTL":
                return 1_000
            case b"PEXPIRE":
                return int(rest[0] in self.data)
            case b"PING":
                return "PONG"
            case b"MAP":
                return {b"f": 1, b"g": [None, OK, CommandError("ERR inner")]}
            case b"BUG":
                raise ZeroDivisionError("a bug in the node")
            case b"STOP":
                raise Stop("STOP the leader is gone")
        return CommandError("ERR Unknown Redis command called from script")


class Stop(CommandError):
    """A subclass of CommandError, which scripts must not be able to catch."""


class TickingClock:
    """Advances by `step_s` at each reading, so a script is aborted at the same instruction on every machine."""

    def __init__(self, step_s: float = 0.001) -> None:
        self.now = 0.0
        self._step_s = step_s

    def __call__(self) -> float:
        self.now += self._step_s
        return self.now


def scripts_with(memory_max: int) -> Scripts:
    """Return an engine whose time limit ends only a script that would run for ever."""
    return Scripts(10_000, memory_max, TickingClock(step_s=0.00001))


def run(source: str, *keys: bytes, scripts: Scripts | None = None, call: Commands | None = None) -> Reply:
    scripts = scripts or scripts_with(64 * MIB)
    return scripts.run(scripts.load(source.encode("latin-1")), list(keys), [], call or Commands())
