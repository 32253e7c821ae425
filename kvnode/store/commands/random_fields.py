"""HRANDFIELD: fields by chance, each as likely as any other."""

from __future__ import annotations

from itertools import chain
from typing import Any, Final

from kvnode.reply import CommandError, Pairs, Reply
from kvnode.store.commands.arguments import INT64_MAX, INT64_MIN, parse_int64, syntax_error
from kvnode.store.commands.large_hashes import Pair, visit
from kvnode.store.commands.spec import READ, Reading, command
from kvnode.store.types.hashes import Hash, hash_of

PICKS_MAX: Final = 20
"""So many fields of a large hash are picked one by one, which takes one or two tenths of a millisecond each where there
are a million. For more of them all fields are looked at."""
REPEATED_MAX: Final = 1_000_000
"""How many fields may be asked for that need not differ: the size of the hash does not bound these."""
CHOICES_SLICE: Final = 2_000  # a microsecond each


@command(
    "HRANDFIELD key [count:int [WITHVALUES]]",
    READ,
    "Return random fields of a hash; a negative count allows repeats",
    complexity="O(N) for N fields in the hash; O(1) for a small count",
)
def hrandfield(view: Any, args: list[bytes]) -> Reply | Reading:
    """HRANDFIELD key [count [WITHVALUES]]. Below 0 the fields need not differ.
    https://redis.io/docs/latest/commands/hrandfield/"""
    is_one = len(args) == 2
    count = 1 if is_one else _parse_count(args)
    with_values = len(args) > 3
    fields = hash_of(view.lookup(args[1]))
    if fields is None:
        return None if is_one else []
    random = view.keyspace.random
    if abs(count) <= PICKS_MAX and fields.is_large and type(fields) is Hash:
        pairs = [fields.pick(random) for _ in range(abs(count))]
        while count > 0 and len(different := dict(pairs)) < count:
            pairs = [*different.items(), fields.pick(random)]
    elif fields.is_large or count < -CHOICES_SLICE:
        return _choose(view, args[1], count, is_one=is_one, with_values=with_values)
    else:
        every = list(fields.all().items())
        pairs = random.choices(every, k=-count) if count < 0 else random.sample(every, min(count, len(every)))
    if is_one:
        return pairs[0][0]
    found = _wanted(pairs, with_values)
    view.limits.check_reply_bytes(sum(map(len, found)))
    return Pairs(list[Reply](found)) if with_values else list[Reply](found)


def _parse_count(args: list[bytes]) -> int:
    count = parse_int64(args[2])
    if count == INT64_MIN:
        raise CommandError(f"ERR value is out of range, value must between -{INT64_MAX} and {INT64_MAX}")
    if len(args) > 4 or (len(args) == 4 and args[3][:11].upper() != b"WITHVALUES"):
        raise syntax_error()
    if len(args) == 4 and abs(count) > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    if count < -REPEATED_MAX:
        raise CommandError(f"ERR value is out of range, must be at least -{REPEATED_MAX}")
    return count


def _wanted(pairs: list[Pair], with_values: bool) -> list[bytes]:
    return list(chain.from_iterable(pairs)) if with_values else [field for field, _ in pairs]


def _choose(view: Any, key: bytes, count: int, *, is_one: bool, with_values: bool) -> Reading:
    fields: list[bytes] = []
    values: list[bytes] = []  # no list of pairs: Python's garbage collector would go through them again and again

    def take(pairs: list[Pair]) -> None:
        fields.extend([field for field, _ in pairs])
        values.extend([value for _, value in pairs])

    yield from visit(view, key, take)
    randrange = view.keyspace.random.randrange
    found: list[Reply] = []
    size = 0
    last = min(count, len(fields)) if count > 0 else -count if fields else 0
    for begin in range(0, last, CHOICES_SLICE):
        end = min(begin + CHOICES_SLICE, last)
        if count < 0:
            numbers = [randrange(len(fields)) for _ in range(begin, end)]
        else:
            numbers = list(range(begin, end))
            for number in numbers:
                other = randrange(number, len(fields))
                fields[number], fields[other] = fields[other], fields[number]
                values[number], values[other] = values[other], values[number]
        part = _wanted([(fields[number], values[number]) for number in numbers], with_values)
        size += sum(map(len, part))
        view.limits.check_reply_bytes(size)
        found += part
        yield
    if is_one:
        return found[0] if found else None
    return Pairs(found) if with_values else found
