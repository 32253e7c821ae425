"""Removes renames from runs of changes (changes.py), so that each key can be folded on its own.

The runs are visited from newest to oldest, and each change is filed under the name that its value has at the end of the
log. No value is loaded for this. Only the two names of each value that is being traced stay in memory, however often it
was renamed.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import itemgetter
from typing import Any

from kvnode.log.checkpoint import StoredState
from kvnode.node.checkpoint_builder.changes import KEEP, Run, base_of, pack_edits


class Renames:
    """Traces the values of database `number`."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._final_names: dict[bytes, bytes] = {}
        """The final name of each value that is renamed in the runs visited so far, by its name before those runs."""

    def resolve(self, run: Run) -> Run:
        """Return the next older run with final names and without renames."""
        final_names = self._final_names
        replaced = set(final_names.values())
        sources: dict[bytes, bytes] = {}
        resolved: list[tuple[bytes, Any]] = []
        for key, change in run:
            # Safety: a rename replaces its target, so the target's earlier changes must not apply to the moved value.
            if key in replaced and key not in final_names:
                continue
            name, base = final_names.get(key, key), base_of(change)
            if base is not KEEP:
                final_names.pop(key, None)  # Older changes under this key belong to another value.
            if type(base) is tuple:
                sources[base[0]] = name
                resolved.append((name, (KEEP, change[1], change[2])))
            else:
                resolved.append((name, change))
        final_names.update(sources)
        resolved.sort(key=itemgetter(0))
        return resolved

    def first_run(self, before: StoredState | None, rest: Callable[[], None]) -> Run:
        """Return a run that precedes all others and gives each renamed value its contents from the checkpoint `before`.

        The contents are read in place when the key is replayed, so they need no temporary disk space."""
        number = self._number
        offsets = before.locate(number, self._final_names, rest) if before is not None and self._final_names else {}
        for source, name in sorted(self._final_names.items(), key=itemgetter(1)):
            if before is not None and source in offsets:
                yield name, (None, pack_edits(before.read_key(number, source, offsets[source])), None)
            else:  # The log created the value.
                yield name, None
