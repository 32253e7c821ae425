"""Checks the invariants that must hold after all faults are cleared. Each check raises Violation on failure.

converge(cluster)                 all nodes vote, have a leader and have applied the same log; returns its last seq
read_logs(cluster)                all logs are intact and have the same records; returns the entries
check_history(...)                C1 on the whole history, C2 per key, and the workloads' own checks
check_values(cluster, entries)    every node's values match the log
check_nulls(...)                  every EXEC that returned null had a reason to abort
check_processes(cluster)          no tracebacks, and memory and descriptor use are bounded
check_replies(...)                every reply was valid, and on time unless a fault explains the delay
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

from kvnode.log.checkpoint import checkpoint_seqs
from kvnode.log.discard import DISCARDED
from kvnode.log.files import REAL
from kvnode.log.record import Record
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Found, Item, Reader
from tests.checker import linearizable, witness
from tests.checker.deadlines import with_deletions
from tests.checker.history import FAIL, OK, UNKNOWN, History, Operation
from tests.checker.models import KINDS, may_write, value_of
from tests.checker.workloads import Workload
from tests.support.cluster.harness import Cluster, Info, eventually
from tests.torture.clients import Null, Overdue, Shared

ASKED = re.compile(rb".+\.[a-z]+\.\d+(\.\d+)?")
"""A key of a string workload. The checks here ignore all others. They belong to the collection workloads (see
collection_judge.py) or to the fuzzers, whose broken framing can make a key of any word."""
CONVERGE_S = 60.0
"""Twenty times what it takes on an idle machine; I7 of the fault matrix (10 s) is measured, and reported."""
SECONDS_PER_KEY_MAX = 60.0
RESIDENT_BYTES_MAX = 512 * 1024 * 1024
FILES_MAX = 200
"""Of a node with a dozen clients and four other members: some 60 are open."""
KEYS_PER_QUESTION = 500
READINGS_MAX = 20
"""Of all logs, until none has grown between the first and the last: a key may go at any time."""
FAULTS_SHOWN = 5

Entries = list[tuple[int, Sequence[Any]]]


class Violation(AssertionError):
    """Something happened that never may."""


def require(condition: object, text: str) -> None:
    if not condition:
        raise Violation(text)


# Convergence


def converge(cluster: Cluster, timeout_s: float = CONVERGE_S) -> int:
    """Wait until all is well again, and durable everywhere; the last seq."""
    try:
        cluster.wait_until_all_vote(timeout_s)
        leader = cluster.wait_for_leader(timeout_s)
        cluster.wait_until_equal(timeout_s=timeout_s)
        eventually(lambda: all(map(_is_durable, map(cluster.info, cluster.ids))), "all is durable", timeout_s)
        return int(cluster.info(leader)["last_seq"])
    except AssertionError as error:
        states = {id: cluster.maybe_info(id) for id in cluster.running}
        raise Violation(f"no convergence: {error}; running {cluster.running}; {states}") from error


def _is_durable(info: Info) -> bool:
    return bool(info["durable_seq"] == info["last_seq"])


# Logs


def items_of(directory: Path) -> list[Item]:
    """What the files hold now."""
    return list(Reader(list_log(directory)))


def whole_log(directory: Path) -> list[Record] | None:
    """The records, None where there is still something else in the files: a scrub may be about to mend it. Before the
    newest checkpoint damage may stay, where a start has met it: the log then begins after it."""
    items = items_of(directory)
    begin = max((place for place, item in enumerate(items, 1) if not _is_found(item)), default=0)
    records = [item.record for item in items[begin:] if isinstance(item, Found)]
    covered = max(checkpoint_seqs(REAL, directory), default=0)
    return records if not begin or (records and records[0].first_seq <= covered + 1) else None


def _is_found(item: Item) -> bool:
    return isinstance(item, Found)


def read_logs(cluster: Cluster, known: Entries = (), timeout_s: float = CONVERGE_S) -> Entries:
    """Every entry, from the files of all nodes, which agree byte for byte where they have them; nobody writes.
    `known`: what was read before. Where a disk was full the front of a log may be gone."""
    logs = _logs(cluster, timeout_s)
    for _ in range(READINGS_MAX):
        if len({records[-1].last_seq if records else 0 for records in logs.values()}) == 1:
            break
        logs = _logs(cluster, timeout_s)  # a key has reached its deadline meanwhile
    longest = min(logs, key=lambda id: (logs[id][0].first_seq if logs[id] else inf, id))
    first = logs[longest]
    for id, records in logs.items():
        same = first[len(first) - len(records) :]
        if [record.raw for record in records] != [record.raw for record in same]:
            pairs = zip(records, same, strict=False)
            parts = next((f"{one} and {other}" for one, other in pairs if one.raw != other.raw), "one is longer")
            raise Violation(f"the files of {id} and {longest} differ: {parts}")
    begin = first[0].first_seq if first else 1
    before = [(seq, entry) for seq, entry in known if seq < begin]
    require(len(before) == begin - 1, f"no log has the entries from {len(before) + 1} to {begin - 1}")
    return before + [
        (record.first_seq + place, entry) for record in first for place, entry in enumerate(record.entries)
    ]


def _logs(cluster: Cluster, timeout_s: float) -> dict[str, list[Record]]:
    logs: dict[str, list[Record]] = {}
    for id in cluster.ids:
        try:
            found = eventually(lambda id=id: whole_log(cluster.data(id)), "", timeout_s, 0.2)  # type: ignore[misc]
        except AssertionError:
            faults = [str(item) for item in items_of(cluster.data(id)) if not _is_found(item)]
            raise Violation(f"{id} still has a corrupt log: {faults}") from None
        logs[id] = found
    return logs


def check_terms(cluster: Cluster) -> None:
    """A record is known by its place and term. What lost an election is kept in discarded/: it is another record, of
    another term, or the very one that is in the log."""
    seen: dict[tuple[int, int], tuple[bytes, Path]] = {}
    for id in cluster.ids:
        directory = cluster.data(id)
        for path in (directory, *sorted((directory / DISCARDED).glob("*.log"))):
            for record in (item.record for item in items_of(path) if isinstance(item, Found)):
                raw, where = seen.setdefault((record.first_seq, record.term), (record.raw, path))
                require(raw == record.raw, f"{where} and {path} have different records of one term: {record}")


# Histories


def check_history(
    history: History, new_from: int, entries: Entries, workloads: Iterable[Workload], *, has_fuzzers: bool = True
) -> None:
    """`history`: everything that clients ever did to this cluster, for C1. From `new_from` on its operations have keys
    of their own: those are for C2, and for the workloads that made them."""
    check_against_log(history, entries, has_fuzzers=has_fuzzers)
    recent = with_deletions(history[new_from:])
    for keys, operations in linearizable.parts(recent):
        verdict = linearizable.check(operations, seconds_max=SECONDS_PER_KEY_MAX)
        require(verdict.is_linearizable, f"C2 {keys}: {verdict}")
    for workload in workloads:
        name = workload.keys.name.encode()
        faults = workload.faults(operation for operation in recent if operation.keys[0].startswith(name))
        require(not faults, f"{type(workload).__name__}: {faults[:FAULTS_SHOWN]}")


def check_against_log(history: History, entries: Entries, *, has_fuzzers: bool = True) -> None:
    """C1. What fuzzers have written has been checked when they heard of it, and is nobody's here."""
    others = [(seq, ("NOOP",) if has_fuzzers and _is_said(entry) else entry) for seq, entry in entries]
    verdict = witness.check(with_deletions(told(history)), others)
    require(verdict.is_linearizable, f"C1 {verdict}")
    check_written(history, entries)


def _is_said(entry: Sequence[Any]) -> bool:
    """An entry is one command's, or one transaction's."""
    if entry[0] == "TX":
        return all(map(_is_said, entry[1]))
    if entry[0].startswith("SCRIPT") or entry[0] == "IN":
        return True
    return len(entry) > 1 and isinstance(entry[1], bytes) and not ASKED.fullmatch(entry[1])


def _keys_of(entry: Sequence[Any]) -> set[bytes]:
    if entry[0].startswith("SCRIPT") or entry[0] in ("IN", "PUBLISH", "SPUBLISH"):
        return set()
    return set().union(*map(_keys_of, entry[1])) if entry[0] == "TX" else {entry[1]}


def after_a_loss(history: History, lost_s: float, writes: Callable[[Operation], bool] = may_write) -> History:
    """Members were set back to older disks then: whatever was asked before may be lost, or not."""
    later = [operation for operation in history if operation.invoked > lost_s]
    before = (operation for operation in history if operation.invoked <= lost_s and operation.status is not FAIL)
    return [*map(_in_doubt, filter(writes, before)), *later]


def _in_doubt(operation: Operation) -> Operation:
    return operation._replace(status=UNKNOWN, returned=inf, result=None, seq=None)


def told(history: History) -> History:
    """For C1, which goes by the seqs that replies tell: a library that asks for none leaves open what it has done."""
    return [operation for each in history for operation in _told(each)]


def _told(operation: Operation) -> Iterator[Operation]:
    if operation.status is not OK or operation.seq is not None:
        yield operation
    elif may_write(operation):
        yield _in_doubt(operation)


def check_written(history: History, entries: Entries) -> None:
    """Every acknowledged write whose value is its own is in the log: that needs no seq to look for."""
    written = {pair for _, entry in entries for pair in _pairs(entry)}
    lost = [operation for operation in history if operation.status is OK and not set(_left(operation)) <= written]
    require(not lost, f"{len(lost)} acknowledged writes are lost: {[*map(str, lost[:FAULTS_SHOWN])]}")


def _pairs(entry: Sequence[Any]) -> Iterator[tuple[bytes, bytes]]:
    """(key, value) or (key, what was appended)."""
    match entry:
        case ["SET" | "UPD" | "APPEND", key, value]:
            yield key, value
        case ["TX", effects]:
            for effect in effects:
                yield from _pairs(effect)


def _left(operation: Operation) -> Iterator[tuple[bytes, bytes]]:
    """What an acknowledged write must have left in the log."""
    if not may_write(operation):
        return
    if operation.kind == "INCR":
        yield operation.key, b"%d" % operation.result
    elif operation.kind == "EXEC":
        for (kind, key, argument), result in zip(operation.argument[1], operation.result, strict=True):
            yield from _left(operation._replace(kind=kind, key=key, argument=argument, result=result))
    elif operation.kind == "MSET":
        yield from zip(operation.key, operation.argument, strict=True)
    elif isinstance(value_of(operation), bytes):
        yield operation.key, value_of(operation)


def check_nulls(nulls: Iterable[Null], history: History, entries: Entries) -> None:
    """EXEC did nothing since somebody else may have changed a watched key, or since another leader has come."""
    terms = [seq for seq, entry in entries if entry[0] == "NOOP"]
    writes: dict[bytes, History] = defaultdict(list)
    for operation in history:
        if KINDS[operation.kind].wrote is not None:
            for key in operation.keys:
                writes[key].append(operation)
    for null in nulls:
        has_reason = any(null.first_seq < seq <= null.last_seq for seq in terms) or any(
            other.process != null.process and other.invoked < null.ended_s and other.returned > null.began_s
            for key in null.watched
            for other in writes[key]
        )
        require(has_reason, f"EXEC returned null although nothing has changed: {null}")


# Nodes


def state_after(entries: Entries, *, has_fuzzers: bool = True) -> dict[bytes, bytes]:
    """The key space that a log comes to, without what fuzzers have written: that may be of any type, or
    go by itself."""
    state: dict[bytes, bytes] = {}
    for entry in [entry for _, entry in entries if not (has_fuzzers and _is_said(entry))]:
        for key, value in witness.STRINGS.changes_of(entry, state).items():
            if value is None:
                state.pop(key, None)
            else:
                state[key] = value
    return state


def _mortal(entries: Entries) -> set[bytes]:
    """Keys that have a deadline: they may have gone since."""
    found: set[bytes] = set()
    for effect in (effect for _, entry in entries for effect in (entry[1] if entry[0] == "TX" else (entry,))):
        if effect[0] == "EXPIREAT":
            found.add(effect[1])
        elif effect[0] in ("SET", "DEL", "PERSIST"):
            found.discard(effect[1])
    return found


def check_values(cluster: Cluster, entries: Entries, *, has_fuzzers: bool = True) -> None:
    """Each node, asked for what it has itself, answers what the log says."""
    state = state_after(entries, has_fuzzers=has_fuzzers)
    others: set[bytes] = set().union(*[_keys_of(entry) for _, entry in entries if has_fuzzers and _is_said(entry)])
    others |= _mortal(entries)
    keys = sorted(state.keys() - others)
    for id in cluster.ids:
        client: Any = cluster.client(id)
        client.readonly()
        count = len(set(client.keys("*")) - others)
        require(count == len(keys), f"{id} has {count} keys, {len(keys)} are in the log")
        for start in range(0, len(keys), KEYS_PER_QUESTION):
            part = keys[start : start + KEYS_PER_QUESTION]
            found = client.mget(part)
            wrong = [key for key, value in zip(part, found, strict=True) if value != state[key]]
            require(not wrong, f"{id} returned values that differ from the log for {wrong[:FAULTS_SHOWN]}")
        client.close()


def check_processes(cluster: Cluster) -> None:
    for id in cluster.ids:
        require("Traceback" not in cluster.log_text(id), f"a traceback in what {id} printed")
    for id in cluster.running:
        resident_bytes = cluster.resident_bytes(id)
        require(resident_bytes < RESIDENT_BYTES_MAX, f"{id} holds {resident_bytes:,} bytes of memory")
        files = len(list(Path(f"/proc/{cluster.pid(id)}/fd").iterdir()))
        require(files < FILES_MAX, f"{id} has {files} open files")


class Spell(NamedTuple):
    """When a node could not answer: it was stopped, killed, or its disk made it wait."""

    node: str
    began_s: float
    ended_s: float


def check_replies(shared: Shared, spells: Iterable[Spell]) -> None:
    """No reply that no protocol allows, or that a fuzzer knows to be wrong; and none is missing."""
    require(not shared.faults, f"{shared.faults}")
    check_overdue(shared.overdue, spells)


def check_overdue(overdue: Iterable[Overdue], spells: Iterable[Spell]) -> None:
    """What was not answered in time, or ended too early, was at a node that could do nothing for some of that time."""
    spells = list(spells)
    hung = [
        call
        for call in overdue
        if not any(
            spell.node == call.node and spell.began_s < call.given_up_s and spell.ended_s > call.asked_s
            for spell in spells
        )
    ]
    require(not hung, f"{len(hung)} calls hung: {hung[:FAULTS_SHOWN]}")
