"""What clients ask about how a key is kept: OBJECT, MEMORY USAGE."""

from __future__ import annotations

from itertools import islice
from sys import getsizeof
from typing import Any, Final

from kvnode.reply import CommandError, Reply
from kvnode.store.commands.arguments import parse_int64, syntax_error
from kvnode.store.commands.spec import READ, View, command
from kvnode.store.types.hashes import Hash
from kvnode.store.values import Elements

# By Redis's rules, as it is configured unless told otherwise. Some clients and tools go by its answers.
EMBSTR_BYTES_MAX: Final = 44
LISTPACK_FIELDS_MAX: Final = 512
LISTPACK_BYTES_MAX: Final = 64

TABLES_BYTES: Final = 50
"""What a key takes in the dict and in the index, about."""
MEASURED: Final = 8
"""Elements of each dict that are measured, where there are many dicts; the others count as much."""


@command(
    "OBJECT|ENCODING key",
    READ,
    "Return the encoding that Redis would use: int, embstr, raw, listpack or hashtable",
    whole=True,
)
def encoding(view: View, args: list[bytes]) -> Reply:
    value = view.lookup(args[2])
    if value is None:
        return None
    if isinstance(value, Hash):
        return "listpack" if _fits_listpack(value) else "hashtable"
    if type(value) is not bytes or len(value) > EMBSTR_BYTES_MAX:
        return "raw"
    try:
        parse_int64(value)
    except CommandError:
        return "embstr"
    return "int"


def _fits_listpack(value: Hash) -> bool:
    if len(value) > LISTPACK_FIELDS_MAX:
        return False
    sizes = [max(len(field), len(each)) for dict_ in value.dicts() for field, each in dict_.items()]
    return max(sizes) <= LISTPACK_BYTES_MAX


@command("OBJECT|REFCOUNT key", READ, "Return 1 for an existing key", whole=True)
def references(view: View, args: list[bytes]) -> Reply:
    return None if view.lookup(args[2]) is None else 1


@command("OBJECT|IDLETIME key", READ, "Return 0 for an existing key, because access times are not tracked", whole=True)
def idle_time(view: View, args: list[bytes]) -> Reply:
    return None if view.lookup(args[2]) is None else 0


@command("OBJECT|FREQ key", READ, "Fails for an existing key, because access frequency is not tracked", whole=True)
def frequency(view: View, args: list[bytes]) -> Reply:
    if view.lookup(args[2]) is None:
        return None
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
        "between policies at runtime LRU and LFU data will take some time to adjust."
    )


@command(
    "MEMORY|USAGE key [SAMPLES count:int]",
    READ,
    "Estimate the bytes used by a key and its value",
    whole=True,
    group="server",
)
def memory_usage(view: View, args: list[bytes]) -> Reply:
    """MEMORY USAGE key [SAMPLES count]. How much is measured is not for the client to say."""
    if len(args) > 3 and (len(args) != 5 or args[3].upper() != b"SAMPLES" or parse_int64(args[4]) < 0):
        raise syntax_error()
    value = view.lookup(args[2])
    if value is None:
        return None
    size = _elements_bytes(value) if isinstance(value, Elements) else getsizeof(value)
    return getsizeof(args[2]) + size + TABLES_BYTES


def _elements_bytes(value: Elements) -> int:
    size = getsizeof(value)
    for dict_ in value.dicts():
        size += getsizeof(dict_)
        measured: list[tuple[Any, Any]] = list(islice(dict_.items(), MEASURED if len(value.dicts()) > 1 else None))
        if measured:
            size += sum([getsizeof(name) + getsizeof(each) for name, each in measured]) * len(dict_) // len(measured)
    return size
