"""The commands behind `kvnode config` and `kvnode upgrade`.

As with users (user_changes.py), the client's node replaces a change with an internal command for the leader. Each node
puts it into effect when it has committed (`NodeHost.use_cluster_settings`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvnode import versions
from kvnode.config import layers
from kvnode.config.cache_settings import CACHE_SETTINGS, NO_EVICTION_YET
from kvnode.config.members import ConfigError
from kvnode.config.settings import SETTINGS
from kvnode.node.commands.host import WORDS_MAX, Host, NodeHost
from kvnode.node.monitoring import info
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Reply
from kvnode.store import events
from kvnode.store.commands.settings import CLUSTER_SET, checked_classes
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import printable
from kvnode.store.execution.spec import Command, command
from kvnode.store.setting_names import config_entry, config_in

SET: Final = CLUSTER_SET
UNSET: Final = b"\0CLUSTERUNSET"
EXPECT_ARCHIVE: Final = b"\0EXPECTARCHIVE"
CHANGE_BYTES_MAX: Final = 16 * 1024
ARCHIVE_SETTING: Final = "archive_lag_warn_ms"
ARCHIVE_LAG_WARN_MS: Final = 60_000
NEEDED_VERSIONS: Final = {
    "cache_policy": versions.CACHE_POLICIES,
    "lease_reads": versions.LEASES,
    "worker_user": versions.WORKER_USER,
}


# At the client's node


@command("CONFIG|ORIGINS", "session", "List this node's cluster settings, each with its value, source and conflict")
def config_origins(host: NodeHost, session: Session, args: Command) -> Reply:
    config = host.node.config
    values, ignored = info.settings(config), config.layers.ignored
    rows: dict[str, list[Reply]] = {
        name: [values[name.encode()], layers.source_of(config, name), ignored.get(name, "")]
        for name in layers.CLUSTER_SETTINGS
    }
    classes = host.node.settings.values.get(events.SETTING, b"")
    rows[layers.NOTIFICATIONS] = [classes, "cluster" if classes else "default", ""]
    return [[name, *rows[name]] for name in sorted(rows)]


@command("UPGRADE", "session no_multi", "Make this leader raise the cluster version now, despite cluster_version_max")
def upgrade(host: NodeHost, session: Session, args: Command) -> Reply:
    if reason := host.version.raise_soon():
        raise CommandError(f"TRYAGAIN {reason}")
    return OK


def check_size(args: Command) -> None:
    if len(args) > WORDS_MAX or sum(map(len, args)) > CHANGE_BYTES_MAX:
        raise CommandError(f"ERR the change is too long (the limit is {WORDS_MAX} words and {CHANGE_BYTES_MAX} bytes)")


def _internal(name: bytes, args: Command) -> Command:
    check_size(args)
    return [name, *args[2:]]


@command(
    "CONFIG|CLUSTERSET parameter value [parameter value ...]",
    "session sets_mode replaced",
    "Change settings of the whole cluster for good",
)
def config_clusterset(host: Host, args: Command) -> Command:
    return _internal(SET, args)


@command(
    "CONFIG|CLUSTERUNSET parameter [parameter ...]",
    "session sets_mode replaced",
    "Return settings to each node's own value",
)
def config_clusterunset(host: Host, args: Command) -> Command:
    return _internal(UNSET, args)


def expect_archive(host: NodeHost) -> None:
    """Turn the warning about the archive's lag on, unless it is configured. One attempt runs at a time."""
    config, now_ms = host.node.config, host.node.turn.now_ms
    is_unset = layers.source_of(config, ARCHIVE_SETTING) == "default"
    if is_unset and host.node.keyspace.version >= versions.CLUSTER_CONFIG and now_ms >= host.expect_archive_due_ms:
        host.expect_archive_due_ms = deadline_ms = now_ms + config.request_timeout_ms
        host.sessions.run_own("archive", 0, [[EXPECT_ARCHIVE]], deadline_ms, lambda attempt: None)


# At the leader. Safety: A value can be undone on a full disk (`frees`), and during CLIENT PAUSE (`@admin`).


@command(
    "CONFIG|CLUSTERSET parameter value [parameter value ...]",
    "write frees @admin @dangerous",
    "Log cluster settings",
    internal_name=SET,
    version=versions.CLUSTER_CONFIG,
)
def _set(store: Evaluation, args: Command) -> Reply:
    values = parse_pairs(args[1:], "clusterset")
    for name in [name for name in CACHE_SETTINGS if name in values]:
        # Safety: A declaration leads to EVICT entries, which release 0.5.0 cannot apply.
        if store.keyspace.version < versions.EVICTION and values[name] != SETTINGS[name].default:
            raise CommandError(f"ERR {name}: {NO_EVICTION_YET}")
    # Safety: A leader of release 0.6.0 would ignore these, and for example evict the keys that `cache_policy` keeps.
    for name, version in NEEDED_VERSIONS.items():
        if name in values and store.keyspace.version < version:
            remedy = "upgrade all members and run `kvnode upgrade finish`"
            raise CommandError(f"ERR {name}: it needs cluster version {version}; {remedy}")
    return _log(store, values)


def parse_pairs(words: Command, subcommand: str) -> dict[str, str]:
    """Return cluster settings in the form in which they are logged. Raises CommandError."""
    if len(words) % 2:
        raise CommandError(f"ERR wrong number of arguments for 'config|{subcommand}' command")
    texts: dict[str, str] = {}
    for name, value in zip(map(_name, words[::2]), words[1::2], strict=True):
        if name in texts:
            raise CommandError(f"ERR {name} is given twice")
        try:
            texts[name] = value.decode()
        except UnicodeDecodeError:
            raise CommandError(f"ERR {name}: the value is not UTF-8") from None
    classes = texts.pop(layers.NOTIFICATIONS, None)
    try:
        values = layers.parse_values(texts)
    except ConfigError as error:
        raise CommandError(f"ERR {'; '.join(error.faults)}") from None
    if classes is not None:
        values[layers.NOTIFICATIONS] = checked_classes(classes.encode()).decode()
    return {name: str(value) for name, value in values.items()}


@command(
    "CONFIG|CLUSTERUNSET parameter [parameter ...]",
    "write frees @admin @dangerous",
    "Delete cluster settings",
    internal_name=UNSET,
    version=versions.CLUSTER_CONFIG,
)
def _unset(store: Evaluation, args: Command) -> Reply:
    """After a rollback, the log may have a setting that only the later release knows."""
    logged = {name.encode(): name for name in config_in(store.keyspace.settings)}
    names = [logged.get(word) or _name(word) for word in args[1:]]
    may_be_set = [name for name in names if store.keyspace.version >= NEEDED_VERSIONS.get(name, 0)]
    return _log(store, dict.fromkeys(may_be_set))


@command(
    "CONFIG|CLUSTERSET",
    "write frees @admin @dangerous",
    "Log the default limit of the archive's lag",
    internal_name=EXPECT_ARCHIVE,
    version=versions.CLUSTER_CONFIG,
)
def _expect_archive(store: Evaluation, args: Command) -> Reply:
    """The archiver's node may not have seen the operator's own value yet."""
    is_set = ARCHIVE_SETTING in config_in(store.keyspace.settings)
    return OK if is_set else _log(store, {ARCHIVE_SETTING: str(ARCHIVE_LAG_WARN_MS)})


def _name(word: bytes) -> str:
    try:
        return layers.parse_name(printable(word))
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None


def _log(store: Evaluation, changes: Mapping[str, str | None]) -> Reply:
    """An unchanged value is logged too, because its entry ends the overrides of CONFIG SET."""
    store.require_version(versions.CLUSTER_CONFIG)
    store.setting(b"")  # A refusal that depends on uncommitted settings must wait for their commit.
    before = config_in(store.keyspace.settings)
    after = {name: value for name, value in {**before, **changes}.items() if value is not None}
    after.pop(layers.NOTIFICATIONS, None)
    if reason := store.host.why_not_settings(before, after):
        raise CommandError(f"ERR {reason}")
    for name, value in changes.items():
        is_classes = name == layers.NOTIFICATIONS
        store.apply(("SETTING", events.SETTING, (value or "").encode()) if is_classes else config_entry(name, value))
    return OK
