"""`kvnode config`: show and change the settings of a running cluster."""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from math import inf
from typing import TYPE_CHECKING, Any

import click

from kvclient.cli.terminal import aligned, echo
from kvnode.admin.errors import Failure, Refusal
from kvnode.cli.common import interruptible, warn
from kvnode.cli.finding import cluster_options, find_cluster
from kvnode.config.layers import NOTIFICATIONS
from kvnode.config.parsing import GIB, KIB, MIB, SIZES, clean, units_of
from kvnode.config.settings import SETTINGS
from kvnode.diagnosis.jobs import DRAINING

if TYPE_CHECKING:
    from kvnode.admin.cluster_config import Listing, Setting

yes_option = click.option(
    "--yes",
    is_flag=True,
    help="Change the cache without asking, even if it covers queues or locks, or drops an exemption.",
)


@click.group(short_help="Show and change the settings of the whole cluster.")
def config() -> None:
    """Change limits, timeouts and client-facing switches for all members, without a restart.

    The cluster stores them in its log, so they survive restarts, failovers and restores. They override each node's
    flags, variables and file. A change needs a user with all rights, and can be interrupted and repeated.

    \b
    Exit codes:
      0    success
      1    the cluster is not available, or the change is not confirmed; repeat it later
      2    invalid usage, name or value, or access was denied
      130  interrupted by Ctrl-C (143: by SIGTERM)
    """


@config.command(short_help="Print the value of a setting.")
@click.argument("name")
@cluster_options
def get(name: str, **options: Any) -> None:
    """Print the value in effect, as in `kvnode config get maxmemory`. The setting may also be a node's own.

    If the members differ, this prints the leader's value, and warns of the others."""
    name = _name(name)
    with interruptible("nothing was changed"):
        from kvnode.admin.cluster_config import values_of

        values, leader = values_of(find_cluster(timeout=0, **options), name)
    if not values:
        near = difflib.get_close_matches(name, [*SETTINGS, NOTIFICATIONS], n=1)
        hint = f"did you mean {near[0]}?" if near and near != [name] else "see `kvnode config list`"
        raise Refusal(f"no member reports a setting {name!r}; {hint}")
    texts = {id: _text(name, value) for id, value in values.items()}
    if len(set(texts.values())) > 1:
        difference = "the members differ: " + ", ".join(f"{id} has {text}" for id, text in sorted(texts.items()))
        if leader not in values:
            raise Failure(f"there is no leader, and {difference}")
        warn(difference)
    elif leader not in values:
        warn("there is no leader, so this value may be out of date")
    value = values.get(leader, next(iter(values.values())))
    echo("" if value == "" else _text(name, value))


@config.command("set", short_help="Change settings for good.")
@click.argument("words", metavar="NAME VALUE [NAME VALUE]...", nargs=-1, required=True)
@yes_option
@cluster_options
def set_settings(words: Sequence[str], yes: bool, **options: Any) -> None:
    """Change all the given settings or none, as in `kvnode config set maxmemory 4GiB`.

    This also ends what CONFIG SET has done to them on single nodes.

    To let the leader evict keys at maxmemory, declare them as cache, as in `kvnode config set cache_databases 15` or
    `kvnode config set cache_keys 'cache:* views/*'`. The command first shows what that covers."""
    if len(words) % 2 or any("=" in name for name in words[::2]):
        example = "cache_keys 'cache:* views/*'" if _name(words[0]).startswith("cache_") else "maxmemory 4GiB"
        raise Refusal(f"give each name and its value as two words, as in `kvnode config set {example}`")
    names = list(map(_name, words[::2]))
    values = dict(zip(names, words[1::2], strict=True))
    if re.fullmatch(r"[1-9][0-9]{0,5}", size := values.get("maxmemory", "")):
        raise Refusal(
            f"maxmemory {size} would mean bytes and stop the writes; add a unit: {size}GiB, {size}MiB or {size}B"
        )
    _change(
        "CLUSTERSET", [word for pair in zip(names, words[1::2], strict=True) for word in pair], values, yes, options
    )


@config.command(short_help="Return settings to each node's own value.")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@yes_option
@cluster_options
def unset(names: Sequence[str], yes: bool, **options: Any) -> None:
    """Delete the cluster's values and those of CONFIG SET. Each node then uses its flag, variable, file or default."""
    names = list(map(_name, names))
    _change("CLUSTERUNSET", names, dict.fromkeys(names), yes, options)


@config.command("list", short_help="Show each value, its source, and members that differ.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@cluster_options
def list_settings(as_json: bool, **options: Any) -> None:
    """Show the values in effect. A setting has several rows if the members differ. This needs no leader.

    \b
    The sources, in order of precedence:
      override  CONFIG SET on that node, until it restarts
      cluster   kvnode config set
      local     the node's flag, variable or file
      default
    """
    with interruptible("nothing was changed"):
        from kvnode.admin.cluster_config import read

        listing = read(find_cluster(timeout=0, **options))
    if not listing.has_leader:
        warn("there is no leader, so this list may be out of date")
    if as_json:
        echo(json.dumps(asdict(listing), indent=2))
    else:
        _show(listing, sorted(listing.settings))
    if not listing.settings:
        raise Failure("no member has listed its settings")


def _name(text: str) -> str:
    """The leader checks the name, because its release may know other settings than this one."""
    return clean(text).lower().replace("-", "_")


def _change(
    action: str, words: Sequence[str], values: Mapping[str, str | None], yes: bool, options: Mapping[str, Any]
) -> None:
    """`values` has None for a setting that is unset."""
    names = list(values)
    with interruptible("nothing was changed"):
        from kvnode.admin.cluster_config import change, maxmemory_warnings, read
        from kvnode.cli.cluster.config_cache import confirm_cache

        cluster = find_cluster(timeout=inf, **options)
        confirm_cache(cluster, values, yes=yes)
    with interruptible("the change may have been made; run the command again, or see `kvnode config list`"):
        change(cluster, action, words)
        echo("The change is committed. Members that are down or behind get it when they catch up.")
        try:
            _show(read(cluster), names)
            for text in maxmemory_warnings(cluster) if "maxmemory" in names else ():
                warn(text)
        except Failure as error:
            warn(f"cannot list the new values: {error}")


def _show(listing: Listing, names: Sequence[str]) -> None:
    table = [["name", "source", "members", "value"]]
    warnings = [f"{id} is not listed: {reason}" for id, reason in listing.missing.items()]
    for name in names:
        groups: dict[Setting, list[str]] = {}
        for id, setting in listing.settings.get(name, {}).items():
            groups.setdefault(setting, []).append(id)
        for setting, ids in groups.items():
            members = ",".join(ids) if len(groups) > 1 or listing.missing else "all"
            table.append([name, setting.source, members, _text(name, setting.value)])
            if setting.conflict:
                warnings.append(f"the changed {name} is ignored on {', '.join(ids)}: {setting.conflict}")
        if name == "drain_when_full" and any(setting.value for setting in groups):
            warnings.append(DRAINING)
    for line in aligned(table) if len(table) > 1 else ():
        echo(line)
    for text in warnings:
        warn(text)


def _text(name: str, value: int | str) -> str:
    """Return the exact value, in a form that `set` accepts."""
    if value and isinstance(value, int) and units_of(name) is SIZES:
        for unit, size in ("GiB", GIB), ("MiB", MIB), ("KiB", KIB):
            if value % size == 0:
                return f"{value // size}{unit}"
    return str(value) or '""'
