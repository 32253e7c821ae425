"""The HyperLogLog commands. A write changes a copy of the counter, and then logs the bytes that differ.

Unlike in Redis, PFCOUNT does not store its estimate in the counter, so it is a read that any node can serve. It uses an
estimate that Redis has stored, and every write marks that as stale.

Safety: Each process remembers its estimates by a *fingerprint* of the counters' bytes, so no write, rollback or restore
has to invalidate them. The fingerprint is Python's hash, a 64-bit SipHash with a random key.
"""

from __future__ import annotations

import sys
from array import array
from typing import Any, Final

from kvnode import versions
from kvnode.reply import OK, Reply
from kvnode.store import events
from kvnode.store.commands.strings.ranges import string_at, write_differences
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import check_key_count
from kvnode.store.execution.slicing import SNAPSHOT, LongCommand, Work, paced, run_read, run_write
from kvnode.store.execution.spec import command
from kvnode.store.types.hyperloglog import (
    BYTES_MAX,
    EMPTY,
    HASH_STEP_BYTES,
    Counter,
    estimate,
    hash_in_steps,
    hash_of,
    raised_registers,
    union,
)
from kvnode.store.view import View

REGISTER_WORK: Final = 4
UNION_WORK: Final = 80
SEEK_BYTES_SHIFT: Final = 6
DECODE_BYTES_SHIFT: Final = 4
"""Searching 64 bytes of a sparse counter, or decoding 16, is one unit of work."""
FINGERPRINT_WORK: Final = 12
ESTIMATES_MAX: Final = 100_000 if sys.hash_info.width >= 64 else 0  # Shorter fingerprints would collide.

_estimates: Final[dict[int, int]] = {}


def _fingerprint(value: Any) -> int:
    """All values that are too long or of another type share one fingerprint. Counting them always fails."""
    if value is None:
        return 1
    return hash(bytes(value)) if isinstance(value, (bytes, bytearray)) and len(value) <= BYTES_MAX else 0


def _remember(fingerprint: int, count: int) -> int:
    _estimates[fingerprint] = count
    if len(_estimates) > ESTIMATES_MAX:
        for each in list(_estimates)[::8]:  # Dropping the oldest would miss every time if counters are read in turn.
            del _estimates[each]
    return count


def _register_work(counter: Counter) -> int:
    return REGISTER_WORK + (0 if counter.is_dense else len(counter.data) >> SEEK_BYTES_SHIFT)


def _save(store: Evaluation, key: bytes, counter: Counter) -> None:
    counter.mark_stale()  # Safety: Otherwise PFCOUNT would keep returning the estimate of an imported counter.
    write_differences(store, key, bytes(counter.data))
    store.notify(events.STRING, b"pfadd", key)


@command(
    "PFADD key [element [element ...]]",
    "write grows fast (RW insert)",
    "Add elements to a HyperLogLog counter, and return 1 if it has changed",
    complexity="O(N) for N elements",
)
def pfadd(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    store.require_version(versions.GEO_AND_HYPERLOGLOG)
    return run_write(store, args, _add)


def _add(store: Evaluation, args: list[bytes]) -> LongCommand:
    value = string_at(store, args[1])
    counter = Counter(EMPTY if value is None else value)
    has_changed = yield from paced(_add_elements(counter, args))
    if value is not None and not has_changed:
        return 0
    _save(store, args[1], counter)
    return 1


def _add_elements(counter: Counter, args: list[bytes]) -> Work:
    has_changed = False
    for at in range(2, len(args)):
        element = args[at]
        hash_ = hash_of(element) if len(element) <= HASH_STEP_BYTES else (yield from hash_in_steps(element))
        has_changed |= counter.add(hash_)
        yield _register_work(counter) + len(element) // 8
    return has_changed


def _union_of(view: View, keys: list[bytes]) -> Work:
    """Return the union's registers, and whether any of the counters is dense."""
    check_key_count(len(keys))
    registers, has_dense = 0, False
    for key in keys:
        value = string_at(view, key)
        if value is None:
            yield 1
            continue
        counter = Counter(value)
        registers = union(registers, counter.registers()) if registers else counter.registers()
        has_dense |= counter.is_dense
        yield UNION_WORK + (0 if counter.is_dense else len(value) >> DECODE_BYTES_SHIFT)
    return registers, has_dense


@command(
    "PFCOUNT key [key ...]",
    "read",
    "Estimate the number of distinct elements in the union of HyperLogLog counters",
    complexity="O(N) for N keys",
)
def pfcount(view: View, args: list[bytes]) -> Reply | LongCommand:
    if len(args) > 2:
        keys = args[1:]
        return run_read(view, keys, _count_union, SNAPSHOT, keys)
    value = string_at(view, args[1])
    if value is None:
        return 0
    fingerprint = _fingerprint(value)
    count = _estimates.get(fingerprint)
    return _remember(fingerprint, Counter(value).count()) if count is None else count


def _count_union(view: View, keys: list[bytes]) -> LongCommand:
    return paced(_estimate_union(view, keys))


def _estimate_union(view: View, keys: list[bytes]) -> Work:
    check_key_count(len(keys))
    parts = array("q")
    for key in keys:
        parts.append(_fingerprint(view.lookup(key)))
        yield FINGERPRINT_WORK
    fingerprint = hash(parts.tobytes()) ^ 1  # A string with these very bytes has another fingerprint.
    if fingerprint in _estimates:
        return _estimates[fingerprint]
    registers, _ = yield from _union_of(view, keys)
    return _remember(fingerprint, estimate(registers))


@command(
    "PFMERGE destkey:key sourcekey:key [sourcekey:key ...]",
    "write grows (RW access insert, RO access)",
    "Add the elements of HyperLogLog counters to another counter",
    arity=-2,  # Redis documents a source as required, but accepts a request without one.
    complexity="O(N) for N keys",
)
def pfmerge(store: Evaluation, args: list[bytes]) -> Reply | LongCommand:
    store.require_version(versions.GEO_AND_HYPERLOGLOG)
    return run_write(store, args[1:], _merge)


def _merge(store: Evaluation, keys: list[bytes]) -> LongCommand:
    _save(store, keys[0], (yield from paced(_merged(store, keys))))
    store.touch(keys[0])  # As in Redis, a merge that adds nothing aborts watchers too.
    return OK


def _merged(view: View, keys: list[bytes]) -> Work:
    """Return the first counter with the elements of all. It stays sparse while it fits, unless another is dense."""
    registers, has_dense = yield from _union_of(view, keys)
    counter = Counter(string_at(view, keys[0]) or EMPTY)
    if not has_dense and len(keys) > 1:
        for index, rank in raised_registers(counter.registers(), registers):
            counter.raise_register(index, rank)
            if counter.is_dense:
                break
            yield _register_work(counter)
    if has_dense or counter.is_dense:
        counter.set_dense(registers)
    return counter
