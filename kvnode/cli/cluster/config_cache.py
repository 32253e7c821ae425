"""What `kvnode config` shows and asks before it declares a cache."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping

from kvclient.cli.render import quoted
from kvclient.cli.terminal import echo
from kvclient.diagnosis import size
from kvnode.admin.cache_preview import Coverage, coverage_of, may_widen
from kvnode.admin.cluster.live_cluster import LiveCluster
from kvnode.admin.errors import Refusal
from kvnode.cli.command_line import shell_word
from kvnode.cli.common import ask_on_terminal, warn
from kvnode.cli.progress import StatusLine
from kvnode.config.cache_settings import CACHE_SETTINGS
from kvnode.config.settings import SETTINGS
from kvnode.diagnosis.memory import NO_LIMIT

EXAMPLES_MAX = 5


def confirm_cache(cluster: LiveCluster, values: Mapping[str, str | None], *, yes: bool) -> None:
    """`values` has None for a setting that is unset. Raises Failure or Refusal if the change must not be made."""
    changes = {name: values[name] or str(SETTINGS[name].default) for name in CACHE_SETTINGS if name in values}
    if not may_widen(changes):
        return
    with StatusLine() as line:
        found = coverage_of(cluster, changes, line.show)
    echo(f"The cache would cover {found.keys:,} of {found.total:,} keys ({size(found.memory)}).")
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
    if found.queues:
        names = [quoted(key) + (f" (database {db})" if db else "") for db, key in sorted(found.queues)[:EXAMPLES_MAX]]
        examples = ", ".join(names) + " and others" * (len(found.queues) > EXAMPLES_MAX)
        yield (
            f"it covers keys that look like queues, whose jobs can be lost: {examples}. Declare only the cache's own "
            "database or prefixes"
        )
    if found.locks:
        patterns = shell_word(" ".join([*found.exempt, *sorted(found.locks)]))
        yield f"it covers keys that look like locks or logins. To keep them, set cache_exempt_keys {patterns}"
