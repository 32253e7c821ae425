"""LCS: the longest text that two values have in common, not necessarily in one piece.

The usual table says for each pair of beginnings, of `i` bytes of the one and `j` of the other, how long that of these
two is. From one `j` to the next it grows by 0 or 1, so a row of the table is one large integer with a bit for each `j`,
and follows from the row before by some additions for all `j` together (Hyyrö 2004, after Crochemore and others).
"""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.arguments import parse_int64, syntax_error
from kvnode.store.commands.spec import READ, View, command
from kvnode.store.limits import KIB, MIB
from kvnode.store.values import WRONG_TYPE

BYTES_MAX: Final = 64 * KIB
PAIRS_MAX: Final = 16 * MIB
"""Of each value, and of one times the other: that takes some twenty milliseconds, rarely fifty."""


@command(
    "LCS key1:key key2:key [LEN] [IDX] [MINMATCHLEN min-match-len:int] [WITHMATCHLEN]",
    READ,
    "Return the longest common subsequence of two strings, its length (LEN) or its ranges (IDX)",
    complexity="O(N*M) for strings of N and M bytes",
)
def lcs(view: View, args: list[bytes]) -> Reply:
    """LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]"""
    try:
        one, other = view.get(args[1]) or b"", view.get(args[2]) or b""
    except CommandError as error:
        if error.text != WRONG_TYPE:
            raise
        raise CommandError("ERR The specified keys must contain string values") from error
    options: set[bytes] = set()
    shortest = 0
    left = iter(args[3:])
    for word in left:
        option = word.upper()
        if option == b"MINMATCHLEN" and (number := next(left, None)) is not None:
            shortest = parse_int64(number)
        elif option in (b"LEN", b"IDX", b"WITHMATCHLEN"):
            options.add(option)
        else:
            raise syntax_error()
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
        if size >= shortest:
            match: list[Reply] = [[start, start + size - 1], [other_start, other_start + size - 1]]
            matches.append([*match, size] if b"WITHMATCHLEN" in options else match)
    return {"matches": matches, "len": length}


def common(one: bytes, other: bytes) -> list[tuple[int, int, int]]:
    """The pieces that both have, the last one first: where each begins in the one and in the other, and its length.

    Where several texts are equally long it is the one that Redis finds."""
    where = _positions(one, other)
    rows = _rows(one, where, len(other))
    found: list[tuple[int, int, int]] = []
    end = len(other)
    for i in range(len(one) - 1, -1, -1):
        # Backwards through the table. In a row, one goes left up to a match, or to where the text would become shorter.
        stops = (where[one[i]] | rows[i]) & ((1 << end) - 1)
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
    """For each byte that `one` has, a bit for each place where `other` has it; the lowest is for the first."""
    backwards = b"0" + other[::-1]
    found = {}
    for byte in set(one):
        digits = bytearray(b"0" * 256)
        digits[byte] = ord("1")
        found[byte] = int(backwards.translate(digits), 2)
    return found


def _rows(one: bytes, where: dict[int, int], width: int) -> list[int]:
    """For each beginning of `one` but the empty one: a bit for each place in the other value where the text grows."""
    every = (1 << width) - 1
    stays = every  # the complement of the row
    rows = []
    for byte in one:
        matches = stays & where[byte]
        stays = ((stays + matches) | (stays - matches)) & every
        rows.append(every ^ stays)
    return rows
