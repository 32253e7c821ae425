"""Load and validate a node's configuration. All validation errors are reported together.

A command-line option overrides a `KVNODE_*` environment variable, which overrides the TOML file. A setting has the same
name in all three: `--heartbeat-ms 100`, `KVNODE_HEARTBEAT_MS=100`, `heartbeat_ms = 100`.

    id = "B"
    data = "data/B"                     # relative to the working directory
    value_bytes_max = "16MiB"           # a number of bytes, with or without a unit

    [cluster]                           # or one string: cluster = "A=host:port,B=host:port/peerport,…"
    A = "127.0.0.1:3000"                # members.py describes the address syntax
    B = "127.0.0.1:3001/13001"
    C = "[::1]:3002/[::1]:13002"
"""

from __future__ import annotations

import difflib
import re
import shlex
import tomllib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import Field, dataclass, field, fields, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from kvnode import parsing, versions
from kvnode.members import (
    DEFAULT_CLUSTER,
    PEER_PORT_OFFSET,
    ConfigError,
    Member,
    is_ipv6,
    make_members,
    parse_address,
    parse_host,
    parse_members,
    split_members,
)
from kvnode.parsing import KIB, MIB, REDIS_SETTING_HINTS, clean, decode_file, parse_number, paste_hints, units_of

__all__ = ["DEFAULT_CLUSTER", "KIB", "MIB", "PEER_PORT_OFFSET", "SETTINGS", "Config", "ConfigError", "Member", "load"]
__all__ += ["load_members", "parse_address", "parse_members", "without_ignored"]

ENVIRONMENT_PREFIX = "KVNODE_"
LOG_FORMATS = ("auto", "text", "logfmt")
LOG_LEVELS = ("debug", "info", "warning", "error")

# This limit is part of the log format, not a setting: lowering it would make existing records look corrupt, and members
# with different limits could not replicate. A record can hold the largest request (64 MiB, up to 7/6 of that as
# effects) together with the largest batch (16 MiB).
RECORD_BYTES_MAX = 128 * MIB

# Environment variables that are not settings: the config file's path, and switches for setup.py and the tests.
_OTHER_VARIABLES = ("KVNODE_CONFIG", "KVNODE_PURE", "KVNODE_TEST_FSYNCS", "KVNODE_TEST_MATRIX")
# Kubernetes sets these in every container if a service is named kvnode or kvnode-*.
_FOREIGN_VARIABLE = re.compile(r"KVNODE_(.*_)?(SERVICE_(HOST|PORT)(_.*)?|PORT(_\d+_(TCP|UDP)(_.*)?)?)")

WITHOUT_EFFECT = "ignored; accepted for compatibility with earlier versions"


def _setting(default: Any, summary: str, minimum: int | None = None, maximum: int | None = None) -> Any:
    """Declare a setting as a dataclass field with a description and inclusive bounds."""
    return field(default=default, metadata={"summary": summary, "minimum": minimum, "maximum": maximum})


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of one node. `load` validates them; the constructor does not.

    `members` is sorted by id. Times are in milliseconds and sizes in bytes.
    """

    id: str
    data: Path
    members: tuple[Member, ...]
    encoding_thresholds: dict[str, int] = field(default_factory=dict, compare=False, kw_only=True)  # from CONFIG SET

    cluster_name: str = _setting(
        "", "name that distinguishes clusters with the same member ids; part of the cluster id"
    )
    cluster_version_max: int = _setting(
        versions.SUPPORTED, "hold the cluster version at this number to allow a rollback", 0, versions.SUPPORTED
    )
    listen: str = _setting("", "host to bind both ports to, such as 0.0.0.0 or ::; if empty, this member's own hosts")
    sentinel_service_name: str = _setting("mymaster", "name under which Sentinel clients look up the leader")
    log_level: str = _setting("info", "server log level: " + ", ".join(LOG_LEVELS))
    log_format: str = _setting(
        "auto", "server log format: text, logfmt, or auto (text on a terminal, otherwise logfmt)"
    )
    heartbeat_ms: int = _setting(100, "interval between the leader's heartbeats", 5, 60_000)
    election_timeout_ms: int = _setting(500, "minimum time without a leader before an election starts", 10, 600_000)
    election_timeout_max_ms: int = _setting(1_000, "upper bound of the randomized election timeout", 11, 600_000)
    trail_ms: int = _setting(20, WITHOUT_EFFECT, 0, 1_000)
    request_timeout_ms: int = _setting(4_000, "time after which a pending command gets an error reply", 50, 600_000)
    cpu_stay_ms: int = _setting(50, "time for which busy threads stay pinned to one CPU; 0 disables pinning", 0, 1_000)
    huge_pages: int = _setting(1, "use transparent huge pages if the kernel allows it; 0 disables them", 0, 1)
    fsync_warn_ms: int = _setting(1_000, "log a warning if an fsync takes longer than this", 1, 600_000)
    maxmemory: int = _setting(0, "data size above which the leader refuses to add data; 0 disables it", 0, 2**30 * MIB)
    maxmemory_policy: str = _setting("noeviction", "action at maxmemory; only noeviction is supported")
    key_bytes_max: int = _setting(64 * KIB, "maximum size of a key", 1, 16 * MIB)
    value_bytes_max: int = _setting(16 * MIB, "maximum size of a value", 1, 64 * MIB)
    request_bytes_max: int = _setting(32 * MIB, "maximum size of a request", KIB, 64 * MIB)
    batch_bytes_max: int = _setting(1 * MIB, "size up to which writes are batched into one WAL record", KIB, 16 * MIB)
    segment_bytes: int = _setting(64 * MIB, "size at which a new WAL segment file is started", 4 * KIB, 4096 * MIB)
    checkpoint_min_bytes: int = _setting(
        64 * MIB, "minimum WAL growth between automatic checkpoints", 4 * KIB, 4096 * MIB
    )
    retain_bytes: int = _setting(
        256 * MIB, "minimum restorable WAL kept before the newest checkpoint", 0, 1024 * 1024 * MIB
    )
    scrub_bytes_per_second: int = _setting(
        4 * MIB, "read rate of the background check for corruption (scrub); 0 disables it", 0, 4096 * MIB
    )
    scrub_pause_ms: int = _setting(3_600_000, "pause between two scrub passes", 0, 30 * 86_400_000)
    uncommitted_bytes_max: int = _setting(
        64 * MIB, "limit on uncommitted WAL data; further writes wait", KIB, 4096 * MIB
    )
    catch_up_window_bytes: int = _setting(
        4 * MIB, "maximum unacknowledged data in flight to a follower", KIB, 1024 * MIB
    )
    script_time_max_ms: int = _setting(800, "CPU time after which a Lua script is aborted and rolled back", 1, 10_000)
    script_memory_bytes_max: int = _setting(
        64 * MIB, "memory use at which a Lua script is aborted", 4 * MIB, 1024 * MIB
    )
    clients_max: int = _setting(10_000, "maximum number of client connections", 1, 1_000_000)
    output_bytes_max: int = _setting(64 * MIB, "output buffer size at which a client is disconnected", KIB, 4096 * MIB)
    unread_replies_bytes_max: int = _setting(
        512 * MIB,
        "limit on all output buffers together; above it, the client with the largest is disconnected",
        MIB,
        1024 * 1024 * MIB,
    )
    arguments_max: int = _setting(256 * 1024, "maximum number of arguments in a request", 16, 1024 * 1024)
    pattern_bytes_max: int = _setting(KIB, "maximum size of a pattern or channel name", 1, 4 * KIB)
    partial_requests_bytes_max: int = _setting(
        256 * MIB,
        "limit on all partly received requests together; above it, the client with the largest is disconnected",
        MIB,
        1024 * 1024 * MIB,
    )
    partial_request_ms: int = _setting(
        300_000, "time a client has to finish sending a request before it is disconnected", 100, 86_400_000
    )
    handshakes_max: int = _setting(64, "maximum number of peer connections with an unfinished handshake", 8, 10_000)

    cluster_name_as_given: str | None = field(default=None, compare=False)
    """The name with its surrounding quotes and whitespace, which earlier versions treated as part of it."""

    @property
    def me(self) -> Member:
        """This node's entry in `members`."""
        return next(member for member in self.members if member.id == self.id)

    @property
    def peers(self) -> tuple[Member, ...]:
        """The other members, sorted by id."""
        return tuple(member for member in self.members if member.id != self.id)

    @property
    def member_ids(self) -> tuple[str, ...]:
        """The ids of all members, sorted."""
        return tuple(member.id for member in self.members)

    @property
    def record_bytes_max(self) -> int:
        """The maximum size of a log record, and therefore of a peer frame without its envelope."""
        return RECORD_BYTES_MAX


SETTINGS: dict[str, Field[Any]] = {item.name: item for item in fields(Config) if item.metadata}
"""The settings that have a default, in the order of the manual. `metadata` holds summary, minimum and maximum."""

_NAMES = ("id", "data", "cluster", *SETTINGS)


def load(
    options: Mapping[str, object],
    environment: Mapping[str, str],
    file: Path | None = None,
    warn: Callable[[str], None] = lambda text: None,
) -> Config:
    """Load a node's configuration. Raises ConfigError with the errors from all sources.

    `options` holds the command-line options, with None for those not given. `file` is the TOML file and defaults to
    KVNODE_CONFIG. `warn` is called for problems that are not fatal.
    """
    sources = _Sources(options, environment, file, warn)
    members = sources.members()
    ids = ", ".join(member.id for member in members)
    node_id, source = sources.text("id")
    if not sources.is_complete:
        pass  # The id may be in the file that could not be read.
    elif not node_id:
        which = f"one of {ids}" if members else "this node's member id"
        sources.faults.append(f"id is missing: set --id, KVNODE_ID or id in the config file to {which}")
    elif members and node_id not in sources.listed_ids:
        sources.faults.append(f"{source}: {node_id!r} is not a member of the cluster ({ids})")
    data = sources.data(node_id)
    values = {name: sources.value(name) for name in SETTINGS}
    name_as_given = sources.given.get("cluster_name", (None, ""))[0]
    config = Config(node_id, data, members, **values, cluster_name_as_given=name_as_given)  # type: ignore[arg-type]
    if not sources.faults:  # An invalid value could otherwise be reported twice.
        sources.faults.extend(_contradictions(config))
    if sources.faults:
        raise ConfigError(sources.faults)
    return config


CHANGEABLE: Final = (
    "checkpoint_min_bytes",
    "maxmemory",
    "maxmemory_policy",
    "partial_request_ms",
    "partial_requests_bytes_max",
    "request_timeout_ms",
    "retain_bytes",
    "script_time_max_ms",
    "unread_replies_bytes_max",
)
"""The settings that CONFIG SET may change. Code must read them from the Config on each use."""


def change(config: Config, values: Mapping[str, str]) -> None:
    """Change settings in CHANGEABLE atomically. Raises ConfigError."""
    sources = _Sources(values, {}, None)
    changed = {name: sources.value(name) for name in values}
    if not sources.faults:
        sources.faults.extend(_contradictions(replace(config, **changed)))
    if sources.faults:
        raise ConfigError(sources.faults)
    for name, value in changed.items():
        object.__setattr__(config, name, value)  # Update in place, because the Config is shared.


def load_members(
    options: Mapping[str, object],
    environment: Mapping[str, str],
    file: Path | None = None,
    warn: Callable[[str], None] = lambda text: None,
) -> tuple[Member, ...]:
    """Load only the member list, for tools that connect to a cluster.

    Raises ConfigError. The values of other settings are not validated.
    """
    sources = _Sources(options, environment, file, warn)
    members = sources.members()
    if sources.faults:
        raise ConfigError(sources.faults)
    return members


def without_ignored(environment: Mapping[str, str]) -> dict[str, str]:
    """Remove unknown KVNODE_* variables, so that a child process does not warn about them again."""
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(ENVIRONMENT_PREFIX)
        or name in _OTHER_VARIABLES
        or name.removeprefix(ENVIRONMENT_PREFIX).lower() in _NAMES
    }


class _Sources:
    """The merged values from the file, the environment and the options, and the errors found in them."""

    def __init__(
        self,
        options: Mapping[str, object],
        environment: Mapping[str, str],
        file: Path | None,
        warn: Callable[[str], None] = lambda text: None,
    ) -> None:
        self.faults: list[str] = []
        self.is_complete = True
        self.listed_ids: set[str] = set()  # includes members whose address is invalid
        self.warn = warn
        if file is None and (name := clean(environment.get("KVNODE_CONFIG", ""))):
            file = Path(name).expanduser()
        self.given: dict[str, tuple[object, str]] = {}  # setting -> (value, source)
        if file is not None:
            for name, value in self._read(file).items():
                self._add(name, value, f"{name} in {file}")
        for variable, text in sorted(environment.items()):
            if variable.startswith(ENVIRONMENT_PREFIX) and variable not in _OTHER_VARIABLES and clean(text):
                self._add(variable.removeprefix(ENVIRONMENT_PREFIX).lower(), text, variable)
        for name, value in options.items():
            if value is not None:
                self._add(name, value, "--" + name.replace("_", "-"))

    def _read(self, file: Path) -> dict[str, Any]:
        """Parse the file. On failure, record one error and clear `is_complete` to suppress follow-on errors."""
        try:
            text = decode_file(file.read_bytes())
            return tomllib.loads(text)
        except OSError as error:
            fault = f"cannot read the config file {file}: {error.strerror}"
        except tomllib.TOMLDecodeError as error:
            fault = f"the config file {file} is not valid TOML: {error}{paste_hints(text)}"
        except ValueError as error:
            fault = f"cannot read the config file {file}: {error}"
        self.faults.append(fault)
        self.is_complete = False
        return {}

    def _add(self, name: str, value: object, source: str) -> None:
        if name in _NAMES:
            self.given[name] = (value, source)
            return
        near = "".join(difflib.get_close_matches(name.lower(), _NAMES, n=1))
        if source.startswith(ENVIRONMENT_PREFIX):
            if _FOREIGN_VARIABLE.fullmatch(source):
                return
            if not near or near[0] != name[0]:
                self.warn(f"{source} is not a kvnode setting and is ignored")
                return
            near = ENVIRONMENT_PREFIX + near.upper()
        hint = REDIS_SETTING_HINTS.get(name) or (near and f"did you mean {near}?")
        self.faults.append(f"{source}: unknown setting" + (f"; {hint}" if hint else ""))

    def text(self, name: str) -> tuple[str, str]:
        """Return the value of a string or path setting ("" if it is not set) and its source."""
        value, source = self.given.get(name, ("", ""))
        if isinstance(value, str | Path):
            return clean(str(value)), source
        self.faults.append(f"{source}: {value!r} is not a string")
        return "", source

    def data(self, node_id: str) -> Path:
        """Return the data directory.

        Safety: earlier versions kept quotes and whitespace in the path. If such a directory has a log, it must be used,
        because starting with an empty one would lose acknowledged writes.
        """
        text, source = self.text("data")
        if "\0" in text:
            self.faults.append(f"{source}: a path cannot contain a NUL character")
            return Path()
        path = Path(text or f"data/{node_id}").expanduser()
        as_given = Path(str(self.given["data"][0])) if text else path
        if as_given == path or not _has_log(as_given):
            return path
        if _has_log(path):
            self.faults.append(
                f"{source}: both {path} and {str(as_given)!r} (the path as an earlier version read it) contain a log; "
                "move away the one that does not belong to this node"
            )
            return path
        self.warn(
            f"{source}: using {str(as_given)!r} (the path as an earlier version read it); to correct the name, stop "
            f"this node and run: mv {shlex.quote(str(as_given))} {shlex.quote(str(path))}"
        )
        return as_given

    def members(self) -> tuple[Member, ...]:
        """Return the valid members and record an error for each invalid one."""
        value, source = self.given.get("cluster", (DEFAULT_CLUSTER, "cluster"))
        faults: list[str] = []
        pairs: list[tuple[str, str]] = []
        if isinstance(value, dict):
            for name in [name for name in value if name in _NAMES]:
                faults.append(f"{name} is in the [cluster] table; move it above that line")
            value = {name: address for name, address in value.items() if name not in _NAMES}
        if isinstance(value, str):
            pairs = split_members(value, faults)
        elif isinstance(value, dict) and all(isinstance(address, str) for address in value.values()):
            pairs = list(value.items())
        else:
            faults.append('expected a table like A = "host:port" or a string like "A=host:port,B=host:port"')
        self.listed_ids = {member_id for member_id, _ in pairs}
        members = make_members(pairs, faults)
        self.faults.extend(f"{source}: {fault}" for fault in faults)
        return members

    def value(self, name: str) -> Any:
        """Return the value of a setting in `SETTINGS`, or its default if it is missing or invalid."""
        key = SETTINGS[name]
        if name not in self.given:
            return key.default
        value, source = self.given[name]
        try:
            if isinstance(key.default, int):
                return parse_number(value, key.metadata["minimum"], key.metadata["maximum"], units_of(name))
            return _TEXTS[name](clean(value) if isinstance(value, str) else value)
        except ValueError as error:
            self.faults.append(f"{source}: {error}")
            return key.default


def _has_log(directory: Path) -> bool:
    return (directory / "identity").exists() or any(directory.glob("*.log"))


def _listen(value: object) -> str:
    """Parse the host to bind to. No port follows it, so an IPv6 address needs no brackets."""
    if value == "" or (isinstance(value, str) and is_ipv6(value)):
        return value
    try:
        return parse_host(str(value))
    except ValueError:
        raise ValueError(f"{value!r} is not a valid host (the ports come from the cluster setting)") from None


_TEXTS: dict[str, Callable[[object], str]] = {
    "cluster_name": parsing.parse_cluster_name,
    "listen": _listen,
    "sentinel_service_name": parsing.parse_service_name,
    "log_level": partial(parsing.parse_choice, LOG_LEVELS),
    "log_format": partial(parsing.parse_choice, LOG_FORMATS),
    "maxmemory_policy": parsing.parse_policy,
}


_BOUNDS = (
    ("election_timeout_ms", "at least twice", "heartbeat_ms", "or one late heartbeat triggers an election"),
    ("election_timeout_max_ms", "above", "election_timeout_ms", "or split votes keep recurring"),
    ("request_bytes_max", "at least", "key_bytes_max", "because a request contains a key"),
    ("request_bytes_max", "at least", "value_bytes_max", "because a request contains a value"),
    ("uncommitted_bytes_max", "at least", "request_bytes_max", "or the largest request could never be written"),
    ("output_bytes_max", "at least", "value_bytes_max", "or the largest value could never be read"),
)


def _contradictions(config: Config) -> Iterator[str]:
    """Yield an error for each pair of settings whose values conflict."""
    for name, relation, other, reason in _BOUNDS:
        value, bound = getattr(config, name), getattr(config, other)
        if value < {"at least twice": 2 * bound, "above": bound + 1, "at least": bound}[relation]:
            yield f"{name} ({value}) must be {relation} {other} ({bound}), {reason}"
