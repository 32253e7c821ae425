"""HyperLogLog counters. They are strings in Redis's format, so either server can continue the other's counter.

A counter has 16,384 registers. Its header is "HYLL", an encoding byte, three unused bytes and a cached estimate, which
has 64 little-endian bits and is stale if the highest is set. The dense encoding packs six bits for each register, from
the lowest bit on. The sparse encoding lists runs of equal registers:

    00nnnnnn             n + 1 zeros
    01nnnnnn nnnnnnnn    n + 1 zeros (a long run)
    1vvvvvnn             n + 1 registers with the value v + 1

A Python loop over all registers would take milliseconds. Unions therefore work on `Registers`, and base64 converts
between six bits and one byte for each register.
"""

from __future__ import annotations

import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Generator, Iterator
from math import inf, sqrt
from struct import iter_unpack
from typing import Final

from kvnode.reply import CommandError

NOT_A_COUNTER: Final = "WRONGTYPE Key is not a valid HyperLogLog string value."
CORRUPT: Final = "INVALIDOBJ Corrupted HLL object detected"

INDEX_BITS: Final = 14
REGISTERS: Final = 1 << INDEX_BITS
RANK_MAX: Final = 64 - INDEX_BITS + 1
HEADER_BYTES: Final = 16
PACKED_BYTES: Final = REGISTERS * 6 // 8
BYTES_MAX: Final = HEADER_BYTES + 2 * REGISTERS
ENCODING_AT: Final = 4
STALE_AT: Final = 15
STALE: Final = 0x80
EMPTY: Final = b"HYLL\1" + bytes(11) + b"\x7f\xff"

SPARSE_BYTES_MAX: Final = 3_000  # the default of Redis's hll-sparse-max-bytes
SPARSE_RANK_MAX: Final = 32
VALUE_RUN_MAX: Final = 4
SHORT_RUN_MAX: Final = 64
JOIN_STEPS: Final = 5
SEEK_STRIDE: Final = 48  # bytes
HASH_STEP_BYTES: Final = 8 * 1024

Registers = int
"""All registers in one integer, laid out as in the dense encoding."""

_MASK_64: Final = 2**64 - 1
_MULTIPLIER: Final = 0xC6A4A7935BD1E995
_SEED: Final = 0xADC83B19
_ALPHA: Final = 0.721347520444481703680  # 1 / (2 ln 2)

_DIGITS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_HIGH_BITS: Final = int.from_bytes(b"\x82\x08\x20" * (REGISTERS // 4))
_LOW_BITS: Final = _HIGH_BITS - (_HIGH_BITS >> 5)
_LONG_RUN: Final = re.compile(rb"[\x40-\x7f].?", re.DOTALL)
_NONZERO_DIGIT: Final = re.compile(rb"[^A]")
# These describe a run by its first byte. The length of a long run needs its second byte too.
_RUN_RANKS: Final = bytes((code >> 2) - 31 if code & 0x80 else 0 for code in range(256))
_RUN_LENGTHS: Final = bytes((code & 3 if code & 0x80 else code) + 1 for code in range(256))
_RUN_DIGITS: Final = [bytes([_DIGITS[_RUN_RANKS[code]]]) * _RUN_LENGTHS[code] for code in range(256)]


# The hash function, MurmurHash64A


def hash_of(element: bytes) -> int:
    return _finish_hash(_mix(_SEED ^ (len(element) * _MULTIPLIER & _MASK_64), element))


def hash_in_steps(element: bytes) -> Generator[int, None, int]:
    """Like `hash_of`, for a long element. Yield the number of words in each step."""
    state = _SEED ^ (len(element) * _MULTIPLIER & _MASK_64)
    for start in range(0, len(element), HASH_STEP_BYTES):
        state = _mix(state, element[start : start + HASH_STEP_BYTES])
        yield HASH_STEP_BYTES // 8
    return _finish_hash(state)


def _mix(state: int, data: bytes) -> int:
    whole = len(data) & ~7
    for (word,) in iter_unpack("<Q", data[:whole]):
        product = word * _MULTIPLIER & _MASK_64
        state = (state ^ (product ^ product >> 47) * _MULTIPLIER) * _MULTIPLIER & _MASK_64
    if whole < len(data):
        state = (state ^ int.from_bytes(data[whole:], "little")) * _MULTIPLIER & _MASK_64
    return state


def _finish_hash(state: int) -> int:
    state = (state ^ state >> 47) * _MULTIPLIER & _MASK_64
    return state ^ state >> 47


# All registers at once


def union(first: Registers, second: Registers) -> Registers:
    """Return the maximum of each pair of registers."""
    differing = first ^ second
    # A register's high bit survives this subtraction if the five low bits of `first` are at least those of `second`.
    by_low_bits = (first | _HIGH_BITS) - (second & _LOW_BITS)
    first_wins = (by_low_bits ^ ((by_low_bits ^ first) & differing)) & _HIGH_BITS
    return second ^ (differing & ((first_wins << 1) - (first_wins >> 5)))


def _digits_of(registers: Registers) -> bytes:
    """Return one base64 digit for each register, starting with the last."""
    return b2a_base64(registers.to_bytes(PACKED_BYTES), newline=False)


def raised_registers(old: Registers, new: Registers) -> Iterator[tuple[int, int]]:
    """Yield the index and the new value of each register that differs, in order."""
    digits = _digits_of(new)[::-1]
    for match in _NONZERO_DIGIT.finditer(_digits_of(old ^ new)[::-1]):
        yield match.start(), _DIGITS.index(digits[match.start()])


def estimate(registers: Registers) -> int:
    """Return the number of distinct elements by Otmar Ertl's estimator, with the same rounding as Redis."""
    digits, left = _digits_of(registers), REGISTERS
    counts = []
    for digit in _DIGITS[: RANK_MAX + 1]:
        counts.append(digits.count(digit) if left else 0)
        left -= counts[-1]
    total = REGISTERS * _tau(1 - counts[RANK_MAX] / REGISTERS)
    for count in reversed(counts[1:RANK_MAX]):
        total = (total + count) / 2
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    result = _ALPHA * REGISTERS * REGISTERS / total if total else inf
    # Only forged registers overflow. Redis then returns the lowest integer on x86.
    return int(result) + (result % 1 >= 0.5) if result < 2**63 else -(2**63)


def _sigma(share: float) -> float:
    """The correction for the share of registers that are zero."""
    if share == 1:
        return inf
    total, previous, weight = share, inf, 1.0
    while total != previous:
        share *= share
        total, previous, weight = total + share * weight, total, weight * 2
    return total


def _tau(share: float) -> float:
    """The correction for saturated registers, given the share of the others."""
    if share in (0, 1):
        return 0.0
    total, previous, weight = 1 - share, inf, 0.5
    while total != previous:
        share = sqrt(share)
        total, previous, weight = total - (1 - share) * (1 - share) * weight, total, weight / 2
    return total / 3


# Counters


class Counter:
    """A working copy of a counter, whose string is `data`.

    Any client can forge that string, so every method may raise CommandError. Like Redis, a method detects only the
    corruption that it meets."""

    def __init__(self, value: bytes | bytearray) -> None:
        self.is_dense = value.startswith(b"HYLL\0") and len(value) == HEADER_BYTES + PACKED_BYTES
        if not self.is_dense and (len(value) < HEADER_BYTES or not value.startswith(b"HYLL\1")):
            raise CommandError(NOT_A_COUNTER)
        if len(value) > BYTES_MAX:  # No valid value is this long, and parsing it could stall.
            raise CommandError(CORRUPT)
        self.data = bytearray(value)
        self._lengths: list[int] = []
        self._resume = HEADER_BYTES, 0  # the position and first register of a run that the last change did not move

    def count(self) -> int:
        if self.data[STALE_AT] & STALE:
            return estimate(self.registers())
        return int.from_bytes(self.data[8:HEADER_BYTES], "little")

    def mark_stale(self) -> None:
        self.data[STALE_AT] |= STALE

    def registers(self) -> Registers:
        data = self.data
        if self.is_dense:
            return int.from_bytes(data[HEADER_BYTES:], "little")
        lengths = self._run_lengths()
        if sum(lengths) != REGISTERS:
            raise CommandError(CORRUPT)
        digits = [_RUN_DIGITS[code] for code in data]
        for run in _LONG_RUN.finditer(data, HEADER_BYTES):
            at = run.start()
            digits[at], digits[at + 1] = b"A" * lengths[at], b""
        return int.from_bytes(a2b_base64(b"".join(reversed(digits[HEADER_BYTES:]))))

    def set_dense(self, registers: Registers) -> None:
        self.data[ENCODING_AT] = 0
        self.data[HEADER_BYTES:] = registers.to_bytes(PACKED_BYTES, "little")
        self.is_dense = True

    def add(self, hash_: int) -> bool:
        """Count an element by its hash, and return whether a register has changed."""
        rest = hash_ >> INDEX_BITS
        return self.raise_register(hash_ & (REGISTERS - 1), (rest & -rest).bit_length() or RANK_MAX)

    def raise_register(self, index: int, rank: int) -> bool:
        """Raise a register to at least `rank`, and return whether it was lower."""
        if not self.is_dense:
            at, before = self._find_run(index)
            if _RUN_RANKS[self.data[at]] >= rank:
                return False
            if rank <= SPARSE_RANK_MAX and self._split_run(at, before, rank):
                return True
            self.set_dense(self.registers())
        at, shift = HEADER_BYTES + 3 * (index >> 2), 6 * (index & 3)
        group = int.from_bytes(self.data[at : at + 3], "little")  # four registers
        increase = rank - (group >> shift & 63)
        if increase > 0:
            self.data[at : at + 3] = (group + (increase << shift)).to_bytes(3, "little")
        return increase > 0

    # The sparse encoding

    def _run_lengths(self) -> list[int]:
        """Return, for each byte of `data`, the length of the run that starts there, or 0."""
        if not self._lengths:
            self._lengths = [0] * HEADER_BYTES + _lengths_of(bytes(self.data[HEADER_BYTES:]))
        return self._lengths

    def _find_run(self, index: int) -> tuple[int, int]:
        """Return the position of a register's run, and the number of registers before it in that run."""
        lengths = self._run_lengths()
        begin, first = self._resume if index >= self._resume[1] else (HEADER_BYTES, 0)  # A merge goes in order.
        left = index - first
        for start in range(begin, len(lengths), SEEK_STRIDE):
            covered = sum(lengths[start : start + SEEK_STRIDE])
            if left < covered:
                at = start
                while left >= lengths[at]:
                    left -= lengths[at]
                    at += 1
                previous = at - 1 if lengths[at - 1] else at - 2
                self._resume = previous, index - left - lengths[previous]
                return at, left
            left -= covered
        raise CommandError(CORRUPT)

    def _split_run(self, at: int, before: int, rank: int) -> bool:
        """Give a register its own run. Return False instead if the string would become too long."""
        data, lengths = self.data, self._lengths
        old, size = _RUN_RANKS[data[at]], _size_of_run(data[at])
        runs = _run(old, before) + _run(rank, 1) + _run(old, lengths[at] - before - 1)
        if len(runs) > size and len(data) + len(runs) - size > SPARSE_BYTES_MAX:
            return False
        data[at : at + size], lengths[at : at + size] = runs, _lengths_of(runs)
        self._join_runs(max(HEADER_BYTES, at - 1 if lengths[at - 1] else at - 2))
        return True

    def _join_runs(self, at: int) -> None:
        """Join neighboring runs of one value. This looks exactly as far as Redis does, so that the bytes are equal."""
        data, lengths = self.data, self._lengths
        for _ in range(JOIN_STEPS):
            if at + 1 >= len(data):
                return
            rank, length = _RUN_RANKS[data[at]], lengths[at] + lengths[at + 1]
            if rank and rank == _RUN_RANKS[data[at + 1]] and length <= VALUE_RUN_MAX:
                data[at : at + 2], lengths[at : at + 2] = _run(rank, length), [length]
            else:
                at += _size_of_run(data[at])


def _lengths_of(runs: bytes) -> list[int]:
    lengths = list(runs.translate(_RUN_LENGTHS))
    for run in _LONG_RUN.finditer(runs):
        at = run.start()
        if at + 1 == len(runs):
            raise CommandError(CORRUPT)
        lengths[at], lengths[at + 1] = ((runs[at] & 0x3F) << 8 | runs[at + 1]) + 1, 0
    return lengths


def _size_of_run(code: int) -> int:
    return 2 if code >> 6 == 1 else 1


def _run(rank: int, length: int) -> bytes:
    if not length:
        return b""
    if rank:
        return bytes([0x80 | (rank - 1) << 2 | (length - 1)])
    return bytes([length - 1]) if length <= SHORT_RUN_MAX else (0x4000 | (length - 1)).to_bytes(2)
