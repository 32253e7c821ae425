"""A mix of data like that of a production server.

Two thirds of the keys are 100-byte strings with a TTL, and the others are hashes of five fields. One sorted set and one
stream have an element per six keys.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from hiredis import pack_command

from benchmarks.cases.importing import EXPIRY_MS, Command
from benchmarks.keys import key_name

VALUE = "v" * 100


def write_mix(path: Path, keys: int) -> None:
    """Write the commands that create the mix, for `redis-cli --pipe`."""
    with path.open("wb") as file:
        for number in range(keys):
            file.writelines(map(pack_command, _commands_for(number)))  # type: ignore[arg-type]
        file.flush()
        os.fsync(file.fileno())  # A later writeback would stall the disk during the measurement.


def _commands_for(number: int) -> Iterator[Command]:
    key = key_name(number)
    if number % 3:
        yield "SET", key, VALUE, "PXAT", EXPIRY_MS + number
    else:
        yield "HSET", key, *(word for at in range(5) for word in (f"field{at}", VALUE[:20]))
    if number % 6 == 0:
        yield "ZADD", "schedule", number, key
        yield "XADD", "events", "*", "key", key
