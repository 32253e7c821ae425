"""S39: undoing entries of the committed log gives what they removed, whatever the other clients wrote around them."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from kvnode.admin.history.download import empty_source
from kvnode.admin.history.history import end_of
from kvnode.admin.recover.finding.selection import Scope
from kvnode.log.record import Record
from kvnode.store.effects import unwrap
from kvnode.store.keyspace import KeySpace
from kvnode.store.types.registry import effects_of
from kvnode.store.verbs import removed_count
from tests.simulation.world import Violation, World
from tests.support.undoing import contents, lost_keys


def check_undo(world: World, records: list[Record]) -> None:
    """Undo one random removal from each key, all in one recovery."""
    entries = [each for record in records for each in enumerate(record.entries, record.first_seq)]
    removals = [
        ((db, effect[1]), seq)
        for seq, entry in entries
        for db, effect in [unwrap(entry)]
        if (effect[0] in ("DEL", "EMPTY") or removed_count(effect)) and Scope(None, None).has(db, effect[1])
    ]
    world.random("undo").shuffle(removals)
    if not (names := {seq: name for name, seq in dict(removals).items()}):
        return
    keyspace, expected = KeySpace(), {}

    def elements(seq: int) -> Counter:
        value = keyspace.lookup_in(*names[seq]) if seq in names else None
        return Counter(() if value is None else contents([*effects_of(b"", value)]))

    for seq, entry in entries:
        before = elements(seq)
        keyspace.apply([entry])
        if seq in names:
            expected[names[seq]] = before - elements(seq)
    source = replace(empty_source(""), end=end_of(records[-1]), has_log=True, records=lambda: iter(records))
    with TemporaryDirectory() as work:
        rows = lost_keys(source, f"--undo {','.join(map(str, names))}", Path(work), again=True)
    found = {row[:2]: Counter(contents(row.effects)) for row in rows}
    if wrong := [name for name in found | expected if found.get(name) != expected.get(name)]:
        raise Violation(f"S39 the undo of {wrong[0]} gives {found.get(wrong[0])}, not {expected.get(wrong[0])}")
    world.count("undone logs")
