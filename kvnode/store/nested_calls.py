"""Counts the commands inside the running transaction or script, for INFO commandstats."""

from __future__ import annotations

from kvnode.reply import CommandError


class NestedCalls:
    """The counts of the commands inside the running transaction or script.

    `calls` and `failed` map command names to counts. `misses` counts the keys that GET and MGET did not find.

    The node takes the counts when the outer command has its reply, and clears them if that command is restarted."""

    def __init__(self) -> None:
        self.calls: dict[str, int] = {}
        self.failed: dict[str, int] = {}
        self.misses = self.mget_keys = 0

    def add(self, name: str, reply: object) -> None:
        self.calls[name] = self.calls.get(name, 0) + 1
        if isinstance(reply, CommandError):
            self.failed[name] = self.failed.get(name, 0) + 1
        elif reply is None and name == "GET":
            self.misses += 1
        elif isinstance(reply, list) and name == "MGET":
            self.mget_keys += len(reply)
            self.misses += reply.count(None)

    def clear(self) -> None:
        self.calls.clear()
        self.failed.clear()
        self.misses = self.mget_keys = 0
