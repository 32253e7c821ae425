"""Counts the commands inside the running transaction or script, for INFO commandstats."""

from __future__ import annotations

from kvnode.reply import CommandError


class NestedCalls:
    """`calls` has the name of each command that ran, and `failed` of each that failed. `misses` counts the keys that
    GET and MGET did not find.

    The node takes the counts when the outer command has its reply, and clears them if that command is restarted."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.failed: list[str] = []
        self.misses = self.mget_keys = 0

    def add(self, name: str, reply: object) -> None:
        self.calls.append(name)
        if isinstance(reply, CommandError):
            self.failed.append(name)
        elif reply is None and name == "GET":
            self.misses += 1
        elif isinstance(reply, list) and name == "MGET":
            self.mget_keys += len(reply)
            self.misses += reply.count(None)

    def clear(self) -> None:
        self.calls.clear()
        self.failed.clear()
        self.misses = self.mget_keys = 0
