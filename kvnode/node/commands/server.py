"""Commands that report or change the state of this node."""

from __future__ import annotations

from contextlib import suppress
from itertools import chain
from typing import Final

from kvnode import versions
from kvnode.config.cache_settings import NO_EVICTION_YET, POLICIES
from kvnode.config.config import CHANGEABLE, Config, ConfigError
from kvnode.config.layers import CLUSTER_SETTINGS, override, parse_values
from kvnode.config.members import parse_new_addresses
from kvnode.config.settings import ACCESS_SETTINGS
from kvnode.node.cache.rules import CacheRules
from kvnode.node.commands import log_settings, sentinel, thresholds
from kvnode.node.commands.connection import LATER
from kvnode.node.commands.host import WORDS_MAX, Host, NodeHost
from kvnode.node.monitoring import info
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, RAISE_IT, CommandError, Reply, Status, Verbatim
from kvnode.store import events
from kvnode.store.command_table import resolve
from kvnode.store.commands import pause
from kvnode.store.commands import settings as cluster_settings
from kvnode.store.execution.arguments import keyword, printable, syntax_error
from kvnode.store.execution.spec import Command, command
from kvnode.store.glob import Subject, matcher

_BACKUP: Final = [b"BACKUP", b"LOG", b"0", b"0"]
"""INFO says whether this is allowed, because a denied attempt before each backup would raise an alert."""
_PAUSE_COMMANDS: Final = {"CLIENT|PAUSE": pause.PAUSE, "CLIENT|UNPAUSE": pause.UNPAUSE}
_ALONE: Final = "it applies to the whole cluster, so set it with a CONFIG SET of its own"
_MEMORY_RULES: Final = (b"maxmemory", b"maxmemory-policy", b"maxmemory_policy")
"""Only the leader applies these, so CONFIG SET stores them for the whole cluster."""


def names_cluster_setting(name: str, args: Command) -> bool:
    """Whether a request asks for a setting that is in the log. `CONFIG GET *` does not, so it needs no quorum."""
    if name in _PAUSE_COMMANDS:
        return True
    if name not in ("CONFIG|GET", "CONFIG|SET") or len(args) > WORDS_MAX:
        return False
    words = [word.lower() for word in args[2 :: 2 if name == "CONFIG|SET" else 1] if len(word) <= len(events.SETTING)]
    if name == "CONFIG|SET":
        return events.SETTING in words
    return any(word.startswith(b"notify") and Subject(events.SETTING).matches(word) for word in words)


def sets_memory_rule(name: str, args: Command) -> bool:
    return name == "CONFIG|SET" and len(args) == 4 and keyword(args[2]).lower() in _MEMORY_RULES


def gets_memory_rule(name: str, args: Command) -> bool:
    return name == "CONFIG|GET" and any(keyword(word).lower() in _MEMORY_RULES for word in args[2:WORDS_MAX])


def _is_valid_rule(version: int, name: bytes, value: bytes) -> bool:
    """Whether the log can hold this value. The handler reports any other in Redis's words."""
    if name != b"maxmemory":
        return version >= versions.EVICTION and printable(value).lower() in POLICIES
    with suppress(ConfigError):
        return version >= versions.CLUSTER_CONFIG and bool(parse_values({"maxmemory": printable(value)}))
    return False


def _has_all_rights(session: Session) -> bool:
    return session.login.permissions is not None and session.login.permissions.is_unrestricted


def replicated(host: NodeHost, session: Session, name: str, args: Command) -> Command | None:
    """Return the internal command that reads or changes a cluster setting, or None if this node answers alone.

    Safety: The read is linearizable. Libraries add their classes to its reply and write that back."""
    if sets_memory_rule(name, args):
        # Safety: Both can delete other users' keys, so they need the rights of CONFIG CLUSTERSET.
        is_valid = _is_valid_rule(host.store.keyspace.version, args[2].lower(), args[3])
        return [cluster_settings.CLUSTER_SET, *args[2:]] if is_valid and _has_all_rights(session) else None
    if not names_cluster_setting(name, args) or host.store.keyspace.version < versions.SETTINGS:
        return None
    if name in _PAUSE_COMMANDS:
        return [_PAUSE_COMMANDS[name], *args[2:]]
    if name == "CONFIG|SET":
        return [cluster_settings.SET, args[3]] if len(args) == 4 else None
    try:
        return [cluster_settings.GET, *[word for pair in _matching(host, session, args).items() for word in pair]]
    except CommandError:
        return None  # The handler reports it.


@command("CONFIG|GET parameter [parameter ...]", "session loading", "Return the settings whose names match a pattern")
def config_get(host: Host, session: Session, args: Command) -> Reply:
    if names_cluster_setting("CONFIG|GET", args):
        host.cluster_settings()  # Leaving out an unknown value would say that notifications are off.
    return dict(_matching(host, session, args).items())


def _policy_for(config: Config, session: Session) -> str:
    """Safety: Symfony stores its tags in keys that it expects to stay, unless the policy says that they may not."""
    return (
        CacheRules(config.layers.cluster).policy_of(session.database)
        if config.cache_databases
        else config.maxmemory_policy
    )


def _matching(host: Host, session: Session, args: Command) -> dict[bytes, bytes]:
    context = host.context()
    size, limit = sum(map(len, args[2:])), context.config.pattern_bytes_max
    if size > limit:
        text = f"ERR the patterns are too long ({size} bytes in total, the limit is {limit}: pattern_bytes_max)"
        raise CommandError(text + RAISE_IT)
    settings = info.settings(context.config) | thresholds.values(context.config) | log_settings.values(context.config)
    settings[b"maxmemory-policy"] = _policy_for(context.config, session).encode()
    with suppress(CommandError):
        settings[events.SETTING] = host.cluster_settings().get(events.SETTING, b"")
    wanted = {pattern.lower() for pattern in args[2:]}
    matches = [matcher(pattern) for pattern in wanted - settings.keys()]
    return {name: value for name, value in settings.items() if name in wanted or any(match(name) for match in matches)}


@command(
    "CONFIG|SET parameter value [parameter value ...]",
    "session loading",
    "Change settings on this node until it restarts, or notifications and the memory limit and policy for the cluster",
)
def config_set(host: Host, session: Session, args: Command) -> Reply:
    """An immutable setting is accepted only if the new value equals its current value.

    The runtime saves a change to `cluster` and dials the new addresses (runtime/peers/address_book.py)."""
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'config|set' command")
    if names_cluster_setting("CONFIG|SET", args):
        raise _why_not_replicated(host, args)
    config = host.context().config
    settings = info.settings(config)
    wanted: dict[str, str] = {}
    new_thresholds: dict[str, int] = {}
    new_fields: dict[str, object] = {}
    seen: set[str] = set()
    for name, value in zip(args[2::2], args[3::2], strict=True):
        key = printable(name).lower()
        setting = "log_level" if key == "loglevel" else key.replace("-", "_")
        if setting in seen:
            raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{key}') - duplicate parameter")
        seen.add(setting)
        if key in log_settings.NAMES:
            new_fields |= log_settings.parse(key, value)
            continue
        if key in thresholds.NAMES:
            new_thresholds[thresholds.NAMES[key]] = thresholds.parse(key, value)
            continue
        if setting == "maxmemory_policy":
            if (policy := printable(value).lower()) != config.maxmemory_policy:
                raise _why_not_policy(host, session, args, policy)
            continue
        if key in ("requirepass", "aclfile"):
            reason = "set password_file or acl_file in the node's config file, which it reloads"
            raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{key}') - {reason}")
        key = setting if key.encode() not in settings and setting in CLUSTER_SETTINGS else key
        if key.encode() not in settings:
            raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{key}'")
        if setting in (*CHANGEABLE, "cluster"):  # Redis spells its settings with hyphens.
            is_long = setting == "cluster" or setting.startswith("redeliver_")
            wanted[setting] = value.decode(errors="replace") if is_long else printable(value)
        elif value != settings[key.encode()]:
            hint = "; change the node's config file, which it reloads" if key in ACCESS_SETTINGS else ""
            hint = "; use `kvnode config set`" if key in CLUSTER_SETTINGS else hint
            reason = f"can't set immutable config{hint}"
            raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{key}') - {reason}")
    try:
        members = config.members
        if "cluster" in wanted:
            members = parse_new_addresses(wanted.pop("cluster"), members, config.me)
            if reason := host.why_addresses_are_fixed():
                raise ConfigError([reason])
        if "log_level" in new_fields:
            wanted["log_level"] = str(new_fields.pop("log_level"))
        if "maxmemory" in wanted and not _has_all_rights(session):
            _check_not_lowered(config, parse_values(wanted)["maxmemory"])
        if "maxmemory" in wanted:
            _check_has_effect(host, parse_values(wanted)["maxmemory"])
        override(config, wanted)
    except ConfigError as error:
        raise CommandError(f"ERR CONFIG SET failed - {'; '.join(error.faults)}") from None
    config.update(members=members, **new_fields)
    config.encoding_thresholds.update(new_thresholds)
    host.apply_settings()
    return OK


def _check_not_lowered(config: Config, maxmemory: int) -> None:
    """Safety: A lower limit evicts other users' keys. A node that has not read its log may have a cache."""
    may_have_cache = not config.layers.has_read_log or CacheRules(config.layers.cluster).is_declared
    if may_have_cache and maxmemory and not 0 < config.maxmemory <= maxmemory:
        raise CommandError("NOPERM a lower maxmemory evicts the cache of all users, so it needs a user with all rights")


def _check_has_effect(host: Host, maxmemory: int) -> None:
    """Refuse a limit that only a follower would get. Below cluster version 4, each node must get its own."""
    if not isinstance(host, NodeHost) or host.store.keyspace.version < versions.CLUSTER_CONFIG:
        return
    if host.node.raft.leading is None and maxmemory != host.node.config.maxmemory:
        raise CommandError(
            "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - only the leader's limit applies, and "
            "this node is not the leader. As a user with all rights, send a CONFIG SET of its own, or run "
            f"`kvnode config set maxmemory {maxmemory}B`"
        )


def _why_not_policy(host: Host, session: Session, args: Command, policy: str) -> CommandError:
    if policy not in POLICIES:
        reason = f"argument(s) must be one of the following: {', '.join(POLICIES)}"
    elif not _has_all_rights(session):
        return CommandError("NOPERM maxmemory-policy applies to the whole cluster, so it needs a user with all rights")
    elif len(args) > 4:
        reason = _ALONE
    else:
        host.cluster_settings()  # This raises if the cluster version is not known either.
        reason = NO_EVICTION_YET
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - {reason}")


def _why_not_replicated(host: Host, args: Command) -> CommandError:
    if len(args) > 4:  # A commit and a change on this node cannot be made atomic.
        return cluster_settings.refusal(_ALONE)
    host.cluster_settings()  # This raises if the cluster version is not known either.
    return cluster_settings.refusal(f"it needs cluster version {versions.SETTINGS}; see `kvnode status`")


@command("CONFIG|RESETSTAT", "session", "Reset the counters in this node's INFO")
def config_resetstat(host: NodeHost, session: Session, args: Command) -> Reply:
    host.node.stats.reset()
    host.waiters.protection.clear()
    host.waiters.workers.clear_refusals()
    host.status.reset_fsync_max()
    host.baseline.reset([*host.sections(set()).values(), host.security_fields()])
    return OK


@command(
    "INFO [section [section ...]]",
    "session loading retryable @dangerous",
    "Report this node's state and statistics as text",
)
def info_(host: Host, session: Session, args: Command) -> Reply:
    wanted = {printable(name).lower() for name in args[1:]}
    if session.info.is_sentinel:
        return Verbatim(info.text(sentinel.port_sections(host, session), wanted))
    sections = {**host.sections(wanted), "Security": host.security_fields()}
    sections = {title: host.baseline.subtract_from(fields) for title, fields in sections.items()}
    sections["Replication"] = info.replication(host.reported_role(session))
    # The tools ask in database 0, and work out from the settings themselves which keys are cache.
    if session.database or not session.wants_errors:
        policy = _policy_for(host.context().config, session)
        sections["Memory"] = (
            (name, policy if name == "maxmemory_policy" else each) for name, each in sections["Memory"]
        )
    if isinstance(host, NodeHost):
        rights = session.login.permissions
        queues = host.waiters.protection.info_fields(rights)
        cached = [("cache_queues", host.node.cache.count_among(host.waiters.awaited_keys()))]
        sections["Raft"] = chain(sections["Raft"], queues, cached, host.margin.info_fields())
        may_back_up = rights is not None and rights.check(resolve(_BACKUP), _BACKUP) is None
        sections["Security"] = chain(sections["Security"], [("backup_allowed", int(may_back_up))])
    # Ray and monitoring tools take any server with this section for a Sentinel, which has no data.
    if "sentinel" in wanted and session.info.uses_sentinel:
        sections["Sentinel"] = sentinel.info_fields(host, session)
    return Verbatim(info.text(sections, wanted))


@command("TIME", "session loading fast retryable @none", "Return this node's Unix time as seconds and microseconds")
def time(host: Host, session: Session, args: Command) -> Reply:
    seconds, microseconds = divmod(int(host.context().wall_ms * 1000), 1_000_000)
    return [b"%d" % seconds, b"%d" % microseconds]


@command(
    "ROLE",
    "session loading fast retryable",
    "Return this node's role (master, slave or sentinel) and replication position",
)
def role(host: Host, session: Session, args: Command) -> Reply:
    if session.info.is_sentinel:
        return ["sentinel", [host.context().config.sentinel_service_name]]
    return info.role(host.reported_role(session))


@command("BGSAVE [SCHEDULE]", "session no_multi", "Start a checkpoint (snapshot) on every node in the background")
def bgsave(host: NodeHost, session: Session, args: Command) -> Reply:
    if args[1:] and (len(args) > 2 or keyword(args[1]) != b"SCHEDULE"):
        raise syntax_error()
    reason = host.status.checkpoints.want()
    if reason is not None:
        raise CommandError(f"CLUSTERDOWN {reason}; no checkpoint was created")
    host.status.checkpoints.renew()
    return Status("Background saving started")


@command("SAVE", "session sets_mode", "Start a checkpoint on every node, and wait for that of this node")
def save(host: NodeHost, session: Session, args: Command) -> Reply:
    """With `sets_mode`, it waits for the connection's earlier writes, so that the checkpoint includes them."""
    host.saves.start(session.pending_replies[-1])
    return LATER


@command("LASTSAVE", "session fast", "Return the Unix time of this node's latest checkpoint")
def lastsave(host: NodeHost, session: Session, args: Command) -> Reply:
    return int(host.status.checkpoints.folded_wall_ms / 1000)
