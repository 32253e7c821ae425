"""What `kvnode config` shows and asks before it declares a cache."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from math import ceil

from kvclient.cli.render import quoted
from kvclient.cli.terminal import aligned, echo
from kvclient.diagnosis import size
from kvclient.job_libraries import library_of
from kvnode.admin.cache_groups import Group
from kvnode.admin.cache_preview import Coverage, coverage_of, may_widen
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.errors import Refusal
from kvnode.cli.command_line import shell_word
from kvnode.cli.common import ask_on_terminal, warn
from kvnode.cli.progress import StatusLine
from kvnode.config.cache_settings import CACHE_SETTINGS
from kvnode.config.settings import SETTINGS
from kvnode.diagnosis.memory import NO_LIMIT
from kvnode.store.database import DATABASES

EXAMPLES_MAX = 5
ROWS_MAX = 30


def confirm_cache(cluster: LiveCluster, values: Mapping[str, str | None], *, yes: bool) -> None:
    """`values` has None for a setting that is unset. Raises Failure or Refusal if the change must not be made."""
    changes = {name: values[name] or str(SETTINGS[name].default) for name in CACHE_SETTINGS if name in values}
    if not may_widen(changes):
        return
    with StatusLine() as line:
        found = coverage_of(cluster, changes, line.show)
    echo(f"The cache would cover {found.keys:,} of {found.total:,} keys ({size(found.memory)}).")
    for row in _table(found.groups):
        echo(row)
    for text in _warnings(found):
        warn(text)
    if not found.has_limit and "maxmemory" not in values:
        warn(NO_LIMIT)
    # Safety: A full cluster evicts within seconds, long before anybody reads a script's warning.
    if found.is_risky and not yes and not (sys.stdin is not None and sys.stdin.isatty()):
        raise Refusal("nothing was changed, because there is no terminal to ask. If those keys may be lost, pass --yes")
    ask_on_terminal("Allow the cluster to evict such keys?", yes=yes)


def _warnings(found: Coverage) -> Iterator[str]:
    for name, words in found.dropped.items():
        yield f"the new {name} replaces the old one, and so drops {shell_word(' '.join(words))}"
    if found.total and not found.keys:
        yield "it covers no existing key, so it frees no memory now. `kvnode usage` shows the databases and prefixes"
    if found.keys and not found.groups:
        yield "the node's release cannot list the covered keys by prefix and type. `kvnode usage` shows the prefixes"
    if unusual := sum(group.without_ttl if group.type == "string" else group.keys for group in found.groups):
        yield (
            f"{unusual:,} of the covered keys {'is' if unusual == 1 else 'are'} not a string with a TTL (marked with "
            "!). Such keys are often tags, indexes or other data that the application expects to stay"
        )
    if found.queues:
        yield (
            f"it covers keys that look like queues, whose jobs can be lost: {_examples(found.queues)}. Declare only "
            "the cache's own database or prefixes"
        )
    if found.kept_queues:
        yield (
            f"it keeps keys that look like queues, because they have no TTL: {_examples(found.kept_queues)}. Their "
            "jobs can still be lost, if the covered keys hold the jobs' data"
        )
    rules = found.rules
    if found.locks:
        patterns = shell_word(" ".join([*rules.values.get("cache_exempt_keys", "").split(), *sorted(found.locks)]))
        yield f"it covers keys that look like locks or logins. To keep them, set cache_exempt_keys {patterns}"
    if rules.prefixes and not rules.patterns_need_ttl and len(rules.databases) < DATABASES:
        yield (
            "clients are not told about cache_keys: INFO gives them the policy of their whole database. A library that "
            "trusts it, such as Symfony's RedisTagAwareAdapter, can lose its tags and serve invalidated values. To "
            "keep the keys without a TTL, set cache_policy volatile-lru"
        )
    elif rules.prefixes and len(rules.databases | rules.volatile_databases) < DATABASES:
        yield "clients are not told about cache_keys: INFO says noeviction, although their keys with a TTL may match"
    if "random" in rules.orders:
        yield "eviction is not random: the least used keys are evicted first, as with the ending -lru"
    if len(orders := sorted(rules.orders - {"", "random"})) > 1:
        yield f"all cache keys are evicted in one order, so the ending -{'ttl' if 'ttl' in orders else 'lfu'} applies"


def _examples(queues: set[tuple[int, bytes]]) -> str:
    names = [quoted(key) + (f" (database {db})" if db else "") for db, key in sorted(queues)[:EXAMPLES_MAX]]
    return ", ".join(names) + " and others" * (len(queues) > EXAMPLES_MAX)


def _table(groups: Sequence[Group]) -> Iterator[str]:
    """Many unusual groups do not crowd out the others."""
    shown = [*islice((each for each in groups if not each.is_usual), ROWS_MAX)]
    shown += islice((each for each in groups if each.is_usual), ROWS_MAX)
    rows = [["", "db", "prefix", "type", "keys", "no TTL", "memory", "example", ""]]
    for group in shown:
        figures = f"{group.keys:,}", f"{ceil(100 * group.without_ttl / group.keys)}%", size(group.memory)
        names = quoted(group.sample), library_of(group.example)
        rows.append(
            ["" if group.is_usual else "!", str(group.database), quoted(group.pattern), group.type, *figures, *names]
        )
    yield from aligned(rows) if shown else ()
    if left := sum(group.keys for group in groups) - sum(group.keys for group in shown):
        yield f"{left:,} more keys are in {len(groups) - len(shown):,} smaller groups."
