"""LCS, the longest common subsequence of two strings.

Cell (i, j) of the usual table holds the LCS length of the prefixes of i and j bytes. Along a row it grows by 0 or 1, so
a row is stored as one integer with a bit for each j, and a few integer operations compute the next row (the
bit-parallel algorithm of Hyyrö 2004, after Crochemore et al.).
"""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply
from kvnode.store.execution.arguments import each_option, parse_int64
from kvnode.store.execution.spec import command
from kvnode.store.limits import KIB, MIB
from kvnode.store.types.interface import WRONG_TYPE
from kvnode.store.view import View

BYTES_MAX: Final = 64 * KIB
PAIRS_MAX: Final = 16 * MIB
"""Limits on each length and on their product. At these limits, LCS takes about 20 ms, and rarely 50 ms."""


@command(
    "LCS key1:key key2:key [LEN] [IDX] [MINMATCHLEN min-match-len:int] [WITHMATCHLEN]",
    "read",
    "Return the longest common subsequence of two strings, its length (LEN) or its ranges (IDX)",
    complexity="O(N*M) for strings of N and M bytes",
)
def lcs(view: View, args: list[bytes]) -> Reply:
    try:
        one, other = view.get(args[1]) or b"", view.get(args[2]) or b""
    except CommandError as error:
        if error.text != WRONG_TYPE:
            raise
        raise CommandError("ERR The specified keys must contain string values") from error
    options: set[bytes] = set()
    length_min = 0
    for option, number in each_option(args[3:], [b"LEN", b"IDX", b"WITHMATCHLEN"], [b"MINMATCHLEN"], len(args)):
        options.add(option)
        if option == b"MINMATCHLEN":
            length_min = parse_int64(number)
    if options >= {b"LEN", b"IDX"}:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    if max(len(one), len(other)) > BYTES_MAX or len(one) * len(other) > PAIRS_MAX:
        limit = f"the limit is {BYTES_MAX} for each length and {PAIRS_MAX} for their product"
        raise CommandError(f"ERR values are too long for LCS ({len(one)} and {len(other)} bytes, {limit})")
    ranges = common(one, other)
    length = sum(size for _, _, size in ranges)
    if b"LEN" in options:
        return length
    if b"IDX" not in options:
        return b"".join([one[start : start + size] for start, _, size in reversed(ranges)])
    matches: list[Reply] = []
    for start, other_start, size in ranges:
        if size >= length_min:
            match: list[Reply] = [[start, start + size - 1], [other_start, other_start + size - 1]]
            matches.append([*match, size] if b"WITHMATCHLEN" in options else match)
    return {"matches": matches, "len": length}


def common(one: bytes, other: bytes) -> list[tuple[int, int, int]]:
    """Return the runs of the LCS as (start in `one`, start in `other`, length), last run first.

    Ties are broken as in Redis."""
    masks = _positions(one, other)
    rows = _rows(one, masks, len(other))
    found: list[tuple[int, int, int]] = []
    end = len(other)
    for i in range(len(one) - 1, -1, -1):
        # Backtrack: move left in this row until the bytes match or the LCS would become shorter.
        stops = (masks[one[i]] | rows[i]) & ((1 << end) - 1)
        if not stops:
            break
        end = stops.bit_length()
        if one[i] == other[end - 1]:
            end -= 1
            if found and found[-1][:2] == (i + 1, end + 1):
                found[-1] = i, end, found[-1][2] + 1
            else:
                found.append((i, end, 1))
    return found


def _positions(one: bytes, other: bytes) -> dict[int, int]:
    """Map each byte of `one` to a mask in which bit j is set if `other[j]` is that byte."""
    backwards = b"0" + other[::-1]
    found = {}
    for byte in set(one):
        digits = bytearray(b"0" * 256)
        digits[byte] = ord("1")
        found[byte] = int(backwards.translate(digits), 2)
    return found


def _rows(one: bytes, masks: dict[int, int], width: int) -> list[int]:
    """Return a row for each non-empty prefix of `one`, with a bit set wherever the LCS length grows."""
    all_bits = (1 << width) - 1
    complement = all_bits
    rows = []
    for byte in one:
        matches = complement & masks[byte]
        complement = ((complement + matches) | (complement - matches)) & all_bits
        rows.append(all_bits ^ complement)
    return rows
