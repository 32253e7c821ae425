"""Changes the settings of a running node.

CONFIG SET overrides the cluster's value, which overrides the node's own from a flag, a variable, its file or the
default. `Config.layers` keeps all three, and the other fields of Config hold the values in effect.
"""

from __future__ import annotations

import difflib
import zlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from kvnode.config.config import CHANGEABLE, conflicts, fallbacks, parse_value
from kvnode.config.members import ConfigError
from kvnode.config.parsing import REDIS_SETTING_HINTS
from kvnode.config.settings import SETTINGS, WITHOUT_EFFECT, Config

CLUSTER_SETTINGS: Final = (
    *[name for name in CHANGEABLE if SETTINGS[name].metadata["summary"] != WITHOUT_EFFECT],
    "archive_lag_warn_ms",
    "cache_databases",
    "cache_exempt_keys",
    "cache_keys",
    "cache_policy",
    "clients_max",
    "close_when_unavailable",
    "cluster_protocol",
    "cluster_version_max",
    "http_key_names",
    "key_bytes_max",
    "lease_reads",
    "pattern_bytes_max",
    "report_as_master",
    "sentinel_service_name",
    "value_bytes_max",
    "worker_user",
)
"""The settings that the log can hold. Code reads them on each use, or `apply_settings` passes them on.

Safety: Elections, replication and replay read none of these limits, so no value makes a node refuse a record."""
_MAY_DIFFER: Final = ("clients_max", "cluster_version_max", "log_level", "maxmemory")
"""These depend on the machine or are set on one member on purpose, so the digest omits them."""
NOTIFICATIONS: Final = "notify_keyspace_events"
"""`kvnode config` changes this like a cluster setting. The store reads it, so it is no field of Config."""


def parse_name(text: str) -> str:
    """Return the name of a cluster setting. Raises ValueError."""
    name = text.lower().replace("-", "_")
    if name in (*CLUSTER_SETTINGS, NOTIFICATIONS):
        return name
    if name in SETTINGS and SETTINGS[name].metadata["summary"] == WITHOUT_EFFECT:
        raise ValueError(f"{name} is obsolete and has no effect")
    if name in (*SETTINGS, "id", "data", "cluster"):
        raise ValueError(f"{name} is local to each node; change it in the node's config file")
    near = difflib.get_close_matches(name, (*CLUSTER_SETTINGS, NOTIFICATIONS), n=1)
    hint = REDIS_SETTING_HINTS.get(name) or (f"did you mean {near[0]}?" if near else "see `kvnode config list`")
    raise ValueError(f"{text!r} is not a cluster setting; {hint}")


def parse_values(texts: Mapping[str, str]) -> dict[str, Any]:
    """Raises ConfigError."""
    values, faults = {}, []
    for name, text in texts.items():
        try:
            values[name] = parse_value(name, text)
        except ValueError as error:
            faults.append(f"{name}: {error}")
    if faults:
        raise ConfigError(faults)
    return values


def override(config: Config, texts: Mapping[str, str]) -> None:
    """Change settings in CHANGEABLE atomically, for CONFIG SET. Raises ConfigError."""
    values = parse_values(texts)
    lowered = fallbacks(replace(config, **values), [*values, *config.layers.overrides, *config.layers.cluster])
    if faults := [text for _, text in conflicts(replace(config, **values, **lowered))]:
        raise ConfigError(faults)
    _use(config, overrides={**config.layers.overrides, **values})


def follow_cluster(config: Config, cluster: Mapping[str, str], logged: Collection[str] = ()) -> None:
    """Take over the cluster's values. Those that have changed or were just `logged` end their overrides."""
    before = config.layers.cluster if config.layers.has_read_log else cluster
    overrides = config.layers.overrides
    kept = [name for name in overrides if name not in logged and cluster.get(name) == before.get(name)]
    _use(config, cluster=cluster, overrides={name: overrides[name] for name in kept}, has_read_log=True)


def why_not_logged(config: Config, before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Return why the leader refuses a change of the cluster's values, or "".

    Safety: A conflict that exists already is no reason, because it would block the changes that undo other values."""
    known = _resolve(config, before, {})[1]
    ignored = _resolve(config, after, {})[1]
    return "; ".join({text: None for name, text in ignored.items() if name not in known or after[name] != before[name]})


def own_value(config: Config, name: str) -> Any:
    return config.layers.own.get(name, getattr(config, name))


def _use(config: Config, **changed: Any) -> None:
    layers = replace(config.layers, **changed)
    values, ignored = _resolve(config, layers.cluster, layers.overrides)
    layers = replace(layers, own={name: own_value(config, name) for name in values}, ignored=ignored)
    config.update(**{**config.layers.own, **values}, layers=layers)


def _resolve(
    config: Config, cluster: Mapping[str, str], overrides: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the values that replace the node's own, and why each of the others is ignored.

    Safety: No logged value stops a node or breaks a constraint. It may come from a later release, or from a leader
    whose own settings differ."""
    values, ignored = dict(overrides), {}
    for name in sorted(cluster.keys() - overrides.keys()):
        try:
            values[name] = _usable_value(config, name, cluster[name])
        except ValueError as error:
            ignored[name] = str(error)
    while True:
        wanted = replace(config, **{**config.layers.own, **values})
        lowered = fallbacks(wanted, values)
        found = conflicts(replace(wanted, **lowered))
        names, text = next(((values.keys() & pair, text) for pair, text in found if values.keys() & pair), (set(), ""))
        if not names:
            return values | lowered, ignored
        for name in sorted(names - overrides.keys() or names):
            del values[name]
            ignored[name] = text


def _usable_value(config: Config, name: str, text: str) -> Any:
    """Raises ValueError."""
    if name not in CLUSTER_SETTINGS:
        raise ValueError("this release has no such cluster setting")
    value = parse_value(name, text)
    if name == "clients_max":
        # Safety: Applications would take all connections, also after a restart, and nobody could undo the change.
        if value < (own := own_value(config, name)):
            raise ValueError(f"{name} ({value}) must be at least the node's own ({own}), or it could lock admins out")
        if value > (most := max(own, config.client_files_max)):
            raise ValueError(f"{name} ({value}) must be at most {most}, because of the open file limit (ulimit -Hn)")
    return value


def source_of(config: Config, name: str) -> str:
    """Return where the value in effect comes from."""
    layers = config.layers
    if name in (*layers.overrides, *layers.cluster) and name not in layers.ignored:
        return "override" if name in layers.overrides else "cluster"
    return "default" if own_value(config, name) == SETTINGS[name].default else "local"


def info_fields(config: Config) -> Iterator[tuple[str, object]]:
    """The digest omits defaults, so that a release with more settings has the same one."""
    layers = config.layers
    values = {name: getattr(config, name) for name in CLUSTER_SETTINGS if name not in _MAY_DIFFER}
    if source_of(config, "http_key_names") == "local":  # It concerns only this node's port, as in a practice cluster.
        del values["http_key_names"]
    changed = sorted(item for item in values.items() if item[1] != SETTINGS[item[0]].default)
    yield "cluster_settings", ",".join(sorted(layers.cluster))
    yield "settings_overridden", ",".join(sorted(name for name in layers.overrides if name in CLUSTER_SETTINGS))
    yield "settings_conflict", "; ".join(f"{name} is ignored: {text}" for name, text in layers.ignored.items())
    yield "settings_digest", f"{zlib.crc32(ascii(changed).encode()):#010x}"
