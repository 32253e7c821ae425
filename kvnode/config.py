"""One frozen Config, and every fault of it in one error.

A value comes from the command line, else from a `KVNODE_…` variable, else from the TOML file, else it is the default.
The key is the same everywhere: `heartbeat_ms = 100` in the file, `KVNODE_HEARTBEAT_MS=100`, `--heartbeat-ms 100`.

    id = "B"
    data = "data/B"
    heartbeat_ms = 100
    value_bytes_max = "16MiB"           # a count of bytes, or with a unit

    [cluster]                           # or one string: cluster = "A=host:port,B=host:port/peerport,…"
    A = "127.0.0.1:3000"
    B = "127.0.0.1:3001/13001"
    C = "[::1]:3002/[::1]:13002"

Addresses: members.py. A path is relative to the working directory.
"""

from __future__ import annotations

import difflib
import re
import shlex
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import Field, dataclass, field, fields, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from kvnode import versions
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
from kvnode.parsing import COUNTS, KIB, MIB, SIZES, TIMES, clean, decode_file, parse_number

__all__ = ["DEFAULT_CLUSTER", "KEYS", "KIB", "MIB", "PEER_PORT_OFFSET", "Config", "ConfigError", "Member", "load"]
__all__ += ["load_members", "parse_address", "parse_members", "without_ignored"]

ENVIRONMENT_PREFIX = "KVNODE_"
LOG_FORMATS = ("auto", "text", "logfmt")
LOG_LEVELS = ("debug", "info", "warning", "error")

NOT_TOML: dict[str, Iterable[str]] = {
    'curly quotes, where " is wanted': "“”„‘’",
    "a no-break space (U+00A0), where an ordinary one is wanted": "\u00a0",
    "the ``` of a Markdown page": ("```",),
}
"""What gets into files on their way through other programs."""

# Part of the log's format, not a key: were it one, lowering it would turn old records into damage, and members that
# disagree about it could not replicate. The largest request (64 MiB, at most 7/6 as long as effects) and the largest
# batch (16 MiB) fit into one record together.
RECORD_BYTES_MAX = 128 * MIB

# For setup.py, the tests, and the path of the file itself.
_OTHER_VARIABLES = ("KVNODE_CONFIG", "KVNODE_PURE", "KVNODE_TEST_FSYNCS", "KVNODE_TEST_MATRIX")
# What Kubernetes sets in every container when some service is called kvnode or kvnode-…
_FOREIGN_VARIABLE = re.compile(r"KVNODE_(.*_)?(SERVICE_(HOST|PORT)(_.*)?|PORT(_\d+_(TCP|UDP)(_.*)?)?)")

WITHOUT_EFFECT = "accepted from configurations of earlier versions, and without effect"


def _key(default: Any, summary: str, minimum: int | None = None, maximum: int | None = None) -> Any:
    """A key of the configuration: a dataclass field that knows its help line and its bounds, both included."""
    return field(default=default, metadata={"summary": summary, "minimum": minimum, "maximum": maximum})


@dataclass(frozen=True, slots=True)
class Config:
    """All that one node is told. `load` checks it; who builds one by hand answers for its values.

    `members` is sorted by id. Times are in milliseconds, sizes in bytes.
    """

    id: str
    data: Path
    members: tuple[Member, ...]

    cluster_name: str = _key("", "told apart from other clusters with the same member ids; part of the cluster's id")
    cluster_version_max: int = _key(
        versions.SUPPORTED, "hold the cluster version at this number to allow a rollback", 0, versions.SUPPORTED
    )
    listen: str = _key("", "host to bind both ports to, e.g. 0.0.0.0 or ::; empty: the member's own hosts")
    log_level: str = _key("info", "what to log: " + ", ".join(LOG_LEVELS))
    log_format: str = _key("auto", "how to log: " + ", ".join(LOG_FORMATS) + "; auto: text on a terminal")
    heartbeat_ms: int = _key(100, "the leader sends one this often", 5, 60_000)
    election_timeout_ms: int = _key(500, "a follower waits at least this long for a leader", 10, 600_000)
    election_timeout_max_ms: int = _key(1_000, "and at most this long; the wait is random between the two", 11, 600_000)
    trail_ms: int = _key(20, WITHOUT_EFFECT, 0, 1_000)
    request_timeout_ms: int = _key(4_000, "a command is answered within this time, be it with an error", 50, 600_000)
    cpu_stay_ms: int = _key(50, "its threads stay on one CPU so long at a time while it writes; 0: never", 0, 1_000)
    huge_pages: int = _key(1, "its memory is moved into huge pages where the kernel allows it; 0: never", 0, 1)
    fsync_warn_ms: int = _key(1_000, "an fsync that takes longer is logged", 1, 600_000)
    key_bytes_max: int = _key(64 * KIB, "a longer key is refused", 1, 16 * MIB)
    value_bytes_max: int = _key(16 * MIB, "a longer value is refused", 1, 64 * MIB)
    request_bytes_max: int = _key(32 * MIB, "a longer request is refused", KIB, 64 * MIB)
    batch_bytes_max: int = _key(1 * MIB, "commands of this size together make one record", KIB, 16 * MIB)
    segment_bytes: int = _key(64 * MIB, "a file of the log is sealed when it is this long", 4 * KIB, 4096 * MIB)
    checkpoint_min_bytes: int = _key(64 * MIB, "a checkpoint is made after so much log", 4 * KIB, 4096 * MIB)
    retain_bytes: int = _key(
        256 * MIB, "minimum log kept restorable before the newest checkpoint", 0, 1024 * 1024 * MIB
    )
    scrub_bytes_per_second: int = _key(4 * MIB, "read again in the background to find damage; 0: never", 0, 4096 * MIB)
    scrub_pause_ms: int = _key(3_600_000, "between two such readings of the whole log", 0, 30 * 86_400_000)
    uncommitted_bytes_max: int = _key(64 * MIB, "logged but not yet committed; more has to wait", KIB, 4096 * MIB)
    catch_up_window_bytes: int = _key(4 * MIB, "sent to a returning member before it answers", KIB, 1024 * MIB)
    script_time_max_ms: int = _key(40, "a script that runs longer is ended, and has done nothing", 1, 10_000)
    script_memory_bytes_max: int = _key(16 * MIB, "a script that needs more memory is ended", 4 * MIB, 1024 * MIB)
    clients_max: int = _key(10_000, "more client connections are refused", 1, 1_000_000)
    output_bytes_max: int = _key(64 * MIB, "a client that leaves more replies unread is cut off", KIB, 4096 * MIB)
    unread_replies_bytes_max: int = _key(
        512 * MIB, "beyond this, of all clients together, who leaves most unread is cut off", MIB, 1024 * 1024 * MIB
    )
    arguments_max: int = _key(256 * 1024, "a request of more words is refused", 16, 1024 * 1024)
    pattern_bytes_max: int = _key(KIB, "longer patterns (KEYS, SCAN, CONFIG GET) are refused", 1, 4 * KIB)
    partial_requests_bytes_max: int = _key(
        256 * MIB,
        "beyond this, of all clients together, who has begun the longest request is cut off",
        MIB,
        1024 * 1024 * MIB,
    )
    partial_request_ms: int = _key(
        300_000, "a request that takes longer to arrive ends its connection", 100, 86_400_000
    )
    handshakes_max: int = _key(64, "connections to the members' port that have not said who they are yet", 8, 10_000)

    cluster_name_as_given: str | None = field(default=None, compare=False)
    """With the quotes and blanks that earlier versions took for a part of it."""

    @property
    def me(self) -> Member:
        """This node's member."""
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
        """The longest record of the log, and so the longest frame between peers (but for its envelope)."""
        return RECORD_BYTES_MAX


KEYS: dict[str, Field[Any]] = {item.name: item for item in fields(Config) if item.metadata}
"""The keys with a default, in the order of the documentation; `metadata` holds summary, minimum and maximum."""

_NAMES = ("id", "data", "cluster", *KEYS)


def load(
    options: Mapping[str, object],
    environment: Mapping[str, str],
    file: Path | None = None,
    warn: Callable[[str], None] = lambda text: None,
) -> Config:
    """The configuration of one node.

    `options` are the command line's: key -> value, where None means not given. `file` is the TOML file; KVNODE_CONFIG
    names it where it is None. `warn` is called with what is odd and does no harm. Raises ConfigError with every fault
    of all sources.
    """
    sources = _Sources(options, environment, file, warn)
    members = sources.members()
    ids = ", ".join(member.id for member in members)
    node_id, source = sources.text("id")
    if not sources.is_complete:
        pass  # what is missing may stand in the file
    elif not node_id:
        which = f"which of {ids}" if members else "which member"
        sources.faults.append(f"id is missing: say with --id, KVNODE_ID or the file's id {which} this node is")
    elif members and node_id not in {member.id for member in members}:
        sources.faults.append(f"{source}: {node_id!r} is not a member of the cluster ({ids})")
    data = sources.data(node_id)
    values = {name: sources.value(name) for name in KEYS}
    name_as_given = sources.given.get("cluster_name", (None, ""))[0]
    config = Config(node_id, data, members, **values, cluster_name_as_given=name_as_given)  # type: ignore[arg-type]
    if not sources.faults:  # values that are wrong by themselves would show up here a second time
        sources.faults.extend(_contradictions(config))
    if sources.faults:
        raise ConfigError(sources.faults)
    return config


CHANGEABLE: Final = (
    "checkpoint_min_bytes",
    "partial_request_ms",
    "partial_requests_bytes_max",
    "request_timeout_ms",
    "retain_bytes",
    "script_time_max_ms",
    "unread_replies_bytes_max",
)
"""Keys that every part of a node looks up when it needs them."""


def change(config: Config, values: Mapping[str, str]) -> None:
    """Give other values to some of CHANGEABLE, all of them or none. Raises ConfigError."""
    sources = _Sources(values, {}, None)
    changed = {name: sources.value(name) for name in values}
    if not sources.faults:
        sources.faults.extend(_contradictions(replace(config, **changed)))
    if sources.faults:
        raise ConfigError(sources.faults)
    for name, value in changed.items():
        object.__setattr__(config, name, value)  # whoever has this configuration is to see it


def load_members(
    options: Mapping[str, object],
    environment: Mapping[str, str],
    file: Path | None = None,
    warn: Callable[[str], None] = lambda text: None,
) -> tuple[Member, ...]:
    """The members alone, from the same sources, for what speaks to a cluster without being a node of it.

    Raises ConfigError with every fault of the sources, but says nothing of the other keys' values.
    """
    sources = _Sources(options, environment, file, warn)
    members = sources.members()
    if sources.faults:
        raise ConfigError(sources.faults)
    return members


def without_ignored(environment: Mapping[str, str]) -> dict[str, str]:
    """For a node that is started with what has been loaded, and warned of, already."""
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(ENVIRONMENT_PREFIX)
        or name in _OTHER_VARIABLES
        or name.removeprefix(ENVIRONMENT_PREFIX).lower() in _NAMES
    }


class _Sources:
    """Where values come from, what was wrong with them so far, and what is odd."""

    def __init__(
        self,
        options: Mapping[str, object],
        environment: Mapping[str, str],
        file: Path | None,
        warn: Callable[[str], None] = lambda text: None,
    ) -> None:
        self.faults: list[str] = []
        self.is_complete = True
        self.warn = warn
        if file is None and (name := clean(environment.get("KVNODE_CONFIG", ""))):
            file = Path(name).expanduser()
        self.given: dict[str, tuple[object, str]] = {}  # key -> (value, where it stands)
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
        """What cannot be read is one fault: `is_complete` tells others that would only follow from it."""
        try:
            text = decode_file(file.read_bytes())
            return tomllib.loads(text)
        except OSError as error:
            fault = f"can not read the config file {file}: {error.strerror}"
        except tomllib.TOMLDecodeError as error:
            fault = f"the config file {file} is not TOML: {error}"
            fault += "".join(f"; it has {what}" for what, signs in NOT_TOML.items() if any(map(text.count, signs)))
        except ValueError as error:
            fault = f"can not read the config file {file}: {error}"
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
                self.warn(f"{source} is no variable of kvnode: it is ignored")
                return
            near = ENVIRONMENT_PREFIX + near.upper()
        self.faults.append(f"{source}: there is no such key" + (f"; did you mean {near}?" if near else ""))

    def text(self, name: str) -> tuple[str, str]:
        """The value of a key that is a string or a path, and where it stands; "" where it is not given."""
        value, source = self.given.get(name, ("", ""))
        if isinstance(value, str | Path):
            return clean(str(value)), source
        self.faults.append(f"{source}: {value!r} is not a string")
        return "", source

    def data(self, node_id: str) -> Path:
        """The data directory. Safety: One that an earlier version made of the same text, quotes and blanks included,
        has what was acknowledged: it is not passed over for a new one."""
        text, source = self.text("data")
        if "\0" in text:
            self.faults.append(f"{source}: a path has no NUL in it")
            return Path()
        path = Path(text or f"data/{node_id}").expanduser()
        as_given = Path(str(self.given["data"][0])) if text else path
        if as_given == path or not _has_log(as_given):
            return path
        if _has_log(path):
            self.faults.append(
                f"{source}: both {path} and {str(as_given)!r}, which an earlier version made of the same text, hold a "
                "log: move away the one that is not this node's"
            )
            return path
        self.warn(
            f"{source}: opening {str(as_given)!r}, which an earlier version made of this text; to have it in its "
            f"place stop this node, then: mv {shlex.quote(str(as_given))} {shlex.quote(str(path))}"
        )
        return as_given

    def members(self) -> tuple[Member, ...]:
        """The members; faults where they cannot be had."""
        value, source = self.given.get("cluster", (DEFAULT_CLUSTER, "cluster"))
        faults: list[str] = []
        pairs: list[tuple[str, str]] = []
        if isinstance(value, dict):
            for name in [name for name in value if name in _NAMES]:
                faults.append(f"{name} stands below [cluster], and belongs above it")
            value = {name: address for name, address in value.items() if name not in _NAMES}
        if isinstance(value, str):
            pairs = split_members(value, faults)
        elif isinstance(value, dict) and all(isinstance(address, str) for address in value.values()):
            pairs = list(value.items())
        else:
            faults.append('a table like A = "host:port", or a string like "A=host:port,B=host:port", is wanted')
        members = make_members(pairs, faults)
        self.faults.extend(f"{source}: {fault}" for fault in faults)
        return members

    def value(self, name: str) -> Any:
        """The value of one of KEYS, or its default where it is not given or wrong."""
        key = KEYS[name]
        if name not in self.given:
            return key.default
        value, source = self.given[name]
        try:
            if isinstance(key.default, int):
                units = SIZES if "bytes" in name else TIMES if name.endswith("_ms") else COUNTS
                return parse_number(value, key.metadata["minimum"], key.metadata["maximum"], units)
            return _TEXTS[name](clean(value) if isinstance(value, str) else value)
        except ValueError as error:
            self.faults.append(f"{source}: {error}")
            return key.default


def _has_log(directory: Path) -> bool:
    return (directory / "identity").exists() or any(directory.glob("*.log"))


def _cluster_name(value: object) -> str:
    if not isinstance(value, str) or len(value.encode("utf-8", "surrogateescape")) > 256 or not value.isprintable():
        raise ValueError(f"{value!r} is not a printable string of at most 256 bytes")
    return value


def _listen(value: object) -> str:
    """A host to bind to. No port stands beside it, so an IPv6 address needs no brackets."""
    if value == "" or (isinstance(value, str) and is_ipv6(value)):
        return value
    try:
        return parse_host(str(value))
    except ValueError:
        raise ValueError(f"{value!r} is not a host (the ports are the member's)") from None


def _one_of(names: tuple[str, ...], value: object) -> str:
    name = str(value).lower()
    if name not in names:
        raise ValueError(f"{value!r} is none of " + ", ".join(names))
    return name


_TEXTS: dict[str, Callable[[object], str]] = {
    "cluster_name": _cluster_name,
    "listen": _listen,
    "log_level": partial(_one_of, LOG_LEVELS),
    "log_format": partial(_one_of, LOG_FORMATS),
}


_BOUNDS = (
    ("election_timeout_ms", "at least twice", "heartbeat_ms", "or one late heartbeat costs an election"),
    ("election_timeout_max_ms", "above", "election_timeout_ms", "or candidates split the vote again and again"),
    ("request_bytes_max", "at least", "key_bytes_max", "for a request holds a key"),
    ("request_bytes_max", "at least", "value_bytes_max", "for a request holds a value"),
    ("uncommitted_bytes_max", "at least", "request_bytes_max", "or the longest request could never be logged"),
    ("output_bytes_max", "at least", "value_bytes_max", "or the longest value could never be read"),
)


def _contradictions(config: Config) -> Iterator[str]:
    """Values that are possible each by itself, but not together."""
    for name, relation, other, reason in _BOUNDS:
        value, bound = getattr(config, name), getattr(config, other)
        if value < {"at least twice": 2 * bound, "above": bound + 1, "at least": bound}[relation]:
            yield f"{name} ({value}) must be {relation} {other} ({bound}), {reason}"
