"""Runs `kvnode` with an injected bug: after SIGUSR1, a chosen method raises an unexpected exception.

    python -m tests.fault_matrix.defective FILE start --id A ...

When the signal arrives, FILE must contain a key of PLACES, which selects the method.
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


class Place(NamedTuple):
    """A method, and for which of its calls: `concerns(*arguments)`."""

    owner: type
    name: str
    concerns: Callable[..., bool] = lambda *_: True


PLACES = {
    "writer": Place(LogWriter, "perform"),
    "reader": Place(LogReader, "perform"),
    "applier": Place(KeySpace, "apply"),
    "evaluation": Place(KeySpace, "put"),
    "turn": Place(Node, "turn"),
    "timer": Place(Runtime, "_on_timer"),
    "client": Place(ClientConnection, "data_received"),
    "member": Place(LinkConnection, "data_received"),
    "dialer": Place(LinkConnection, "__init__", lambda self, runtime, member=None, channel="": member is not None),
}


class Planted(Exception):
    pass


def plant(name: str, place: Place, armed: set[str]) -> None:
    original = getattr(place.owner, place.name)

    @functools.wraps(original)
    def defective(*arguments: Any, **options: Any) -> Any:
        if name in armed and place.concerns(*arguments, **options):
            raise Planted(f"in {original.__qualname__}")
        return original(*arguments, **options)

    setattr(place.owner, place.name, defective)


if __name__ == "__main__":
    file, armed = Path(sys.argv.pop(1)), set[str]()
    for name, place in PLACES.items():
        plant(name, place, armed)
    signal.signal(signal.SIGUSR1, lambda *_: armed.add(file.read_text()))
    main(prog_name="kvnode")
