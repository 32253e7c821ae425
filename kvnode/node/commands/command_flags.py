"""A command's flags and key positions, as COMMAND reports them. Clients and proxies route and cache by these."""

from __future__ import annotations

from typing import Final

from kvnode.access.categories import categories_of
from kvnode.store.execution.spec import CommandSpec
from kvnode.store.running import SIMPLE

_SHARD_CHANNELS: Final = {"SPUBLISH": (1, 1, 1), "SSUBSCRIBE": (1, -1, 1), "SUNSUBSCRIBE": (1, -1, 1)}
"""Redis reports shard channels in place of keys, because they are routed alike."""


def key_positions_of(spec: CommandSpec) -> tuple[int, int, int]:
    """Return the first key, the last key and the step."""
    return _SHARD_CHANNELS.get(spec.name, spec.keys)


def flags_of(spec: CommandSpec) -> list[str]:
    """Return the flags in Redis's order. `write` and `readonly` refer to the data, not to the path through the log."""
    name, categories = spec.name, categories_of(spec)
    if spec.subcommands and spec.answer is None:
        return ["admin"] if "admin" in categories else []
    flags = {
        "write": "write" in categories,
        "readonly": "read" in categories or (spec.runs_script and name.endswith("_RO")),
        "denyoom": spec.grows,
        "admin": "admin" in categories and name not in ("LASTSAVE", "ROLE"),  # These have only the category.
        "pubsub": "pubsub" in categories,
        "noscript": name not in SIMPLE and (spec.evaluate is None or spec.group == "scripting"),
        "blocking": "blocking" in categories or name == "CHANGES",
        "loading": spec.loading,
        "stale": spec.loading,
        "fast": "fast" in categories,
        "no_auth": spec.no_auth,
        "no_mandatory_keys": spec.runs_script,
        "no_multi": (spec.no_multi or spec.sets_mode) and not spec.not_queued and name != "SELECT",
        "movablekeys": spec.more_keys is not None or spec.runs_script or name == "SORT_RO",  # Its patterns name keys.
    }
    return [flag for flag, is_set in flags.items() if is_set]
