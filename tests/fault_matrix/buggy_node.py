"""Runs `kvnode` with an injected bug: after SIGUSR1, a chosen method raises an unexpected exception.

    python -m tests.fault_matrix.buggy_node FILE start --id A ...

When the signal arrives, FILE must contain a key of BUG_SITES, which selects the method.
"""

from __future__ import annotations

import functools
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from kvnode.cli import main
from kvnode.node.node import Node
from kvnode.runtime.connections import ClientConnection, LinkConnection
from kvnode.runtime.disk.log_writer import LogReader, LogWriter
from kvnode.runtime.loop import Runtime
from kvnode.store.keyspace import KeySpace


class BugSite(NamedTuple):
    """A method to break. `applies_to(*arguments)` selects the calls that raise."""

    owner: type
    name: str
    applies_to: Callable[..., bool] = lambda *_: True


BUG_SITES = {
    "writer": BugSite(LogWriter, "perform"),
    "reader": BugSite(LogReader, "perform"),
    "applier": BugSite(KeySpace, "apply"),
    "evaluation": BugSite(KeySpace, "put"),
    "turn": BugSite(Node, "turn"),
    "timer": BugSite(Runtime, "_on_timer"),
    "client": BugSite(ClientConnection, "data_received"),
    "member": BugSite(LinkConnection, "data_received"),
    "dialer": BugSite(LinkConnection, "__init__", lambda self, runtime, member=None, channel="": member is not None),
}


class InjectedBug(Exception):
    pass


def inject(name: str, site: BugSite, armed: set[str]) -> None:
    original = getattr(site.owner, site.name)

    @functools.wraps(original)
    def wrapper(*arguments: Any, **options: Any) -> Any:
        if name in armed and site.applies_to(*arguments, **options):
            raise InjectedBug(f"in {original.__qualname__}")
        return original(*arguments, **options)

    setattr(site.owner, site.name, wrapper)


if __name__ == "__main__":
    file, armed = Path(sys.argv.pop(1)), set[str]()
    for name, site in BUG_SITES.items():
        inject(name, site, armed)
    signal.signal(signal.SIGUSR1, lambda *_: armed.add(file.read_text()))
    main(prog_name="kvnode")
