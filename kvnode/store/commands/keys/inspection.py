"""OBJECT and MEMORY USAGE, which tools use to inspect keys."""

from __future__ import annotations

from kvnode.reply import CommandError, Reply
from kvnode.store.database import key_overhead
from kvnode.store.execution.arguments import parse_int64, syntax_error
from kvnode.store.execution.spec import command
from kvnode.store.setting_names import CONFIG
from kvnode.store.table import memory_of
from kvnode.store.types.registry import type_of
from kvnode.store.view import View


@command(
    "OBJECT|ENCODING key",
    "read whole (RO)",
    "Return the encoding that Redis would use for the value, such as int, listpack or skiplist",
)
def encoding(view: View, args: list[bytes]) -> Reply:
    value = view.lookup(args[2])
    return None if value is None else type_of(value).encoding(value)


@command("OBJECT|REFCOUNT key", "read whole (RO)", "Return 1 for an existing key")
def references(view: View, args: list[bytes]) -> Reply:
    return None if view.lookup(args[2]) is None else 1


@command("OBJECT|IDLETIME key", "read whole (RO)", "Return 0 for an existing key, because access times are not tracked")
def idle_time(view: View, args: list[bytes]) -> Reply:
    return None if view.lookup(args[2]) is None else 0


@command("OBJECT|FREQ key", "read whole (RO)", "Fails for an existing key, because access frequency is not tracked")
def frequency(view: View, args: list[bytes]) -> Reply:
    if view.lookup(args[2]) is None:
        return None
    if any(view.setting(CONFIG + name).endswith(b"-lfu") for name in (b"maxmemory_policy", b"cache_policy")):
        raise CommandError("ERR kvnode does not track the access frequency of single keys, even under an LFU policy")
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
        "between policies at runtime LRU and LFU data will take some time to adjust."
    )


@command(
    "MEMORY|USAGE key [SAMPLES count:int]",
    "read whole @none (RO)",
    "Estimate the bytes used by a key and its value",
    group="server",
)
def memory_usage(view: View, args: list[bytes]) -> Reply:
    """Return what the key counts toward maxmemory. SAMPLES is ignored, because the count needs no sampling."""
    if len(args) > 3 and (len(args) != 5 or args[3].upper() != b"SAMPLES" or parse_int64(args[4]) < 0):
        raise syntax_error()
    value = view.lookup(args[2])
    if value is None:
        return None
    return memory_of(value) + key_overhead(args[2], view.expires_ms(args[2]) > 0)
