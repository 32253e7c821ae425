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
import os
import re
import shlex
import tomllib
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from kvnode.config import cache_settings, parsing, redis_conf, single_node
from kvnode.config.members import (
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
from kvnode.config.memory import auto_maxmemory
from kvnode.config.parsing import KIB, MIB, REDIS_SETTING_HINTS, clean, decode_file, parse_number, paste_hints, units_of
from kvnode.config.settings import (
    ACCESS_FILES,
    FALLBACKS,
    LOG_FORMATS,
    LOG_LEVELS,
    RECORD_BYTES_MAX,
    SETTINGS,
    TLS_CLIENT_MODES,
    TLS_PEER_MODES,
    WITHOUT_EFFECT,
    WORK_LIMITS,
    Config,
    Layers,
)

__all__ = ["DEFAULT_CLUSTER", "KIB", "MIB", "PEER_PORT_OFFSET", "SETTINGS", "Config", "ConfigError", "Member", "load"]
__all__ += [
    "LOG_LEVELS",
    "RECORD_BYTES_MAX",
    "WITHOUT_EFFECT",
    "load_members",
    "parse_address",
    "parse_http",
    "parse_members",
    "without_ignored",
]

ENVIRONMENT_PREFIX = "KVNODE_"
PASSWORD_VARIABLE = "KVNODE_PASSWORD"
"""Not a setting, because CONFIG GET shows every setting."""

# Environment variables that are not settings. KVNODE_PURE is for setup.py, and the last two are obsolete.
_OTHER_VARIABLES = (
    "KVNODE_CONFIG",
    PASSWORD_VARIABLE,
    "KVNODE_ARCHIVE_TIMEOUT",
    "KVNODE_PURE",
    "KVNODE_TEST_FSYNCS",
    "KVNODE_TEST_MATRIX",
)
# Kubernetes sets these in every container if a service is named kvnode or kvnode-*.
_FOREIGN_VARIABLE = re.compile(r"KVNODE_(.*_)?(SERVICE_(HOST|PORT)(_.*)?|PORT(_\d+_(TCP|UDP)(_.*)?)?)")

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
        hint = "" if "cluster" in sources.given else f". For a single node, run `{single_node.EXAMPLE}`"
        sources.faults.append(f"id is missing: set --id, KVNODE_ID or id in the config file to {which}{hint}")
    elif members and node_id not in sources.listed_ids:
        sources.faults.append(f"{source}: {node_id!r} is not a member of the cluster ({ids})")
    data = sources.data(node_id)
    maxmemory, source = sources.given.get("maxmemory", ("", ""))
    if clean(str(maxmemory)).lower() == "auto":
        sources.given["maxmemory"] = 0 if sources.faults else auto_maxmemory(members, node_id), source
    values = {name: sources.value(name) for name in SETTINGS}
    name_as_given = sources.given.get("cluster_name", (None, ""))[0]
    config = Config(node_id, data, members, **values, cluster_name_as_given=name_as_given)  # type: ignore[arg-type]
    config.update(is_single=options.get("port") is not None)
    lowered = fallbacks(config, sources.given)
    config.update(**lowered, layers=Layers({name: values[name] for name in lowered}, given=frozenset(sources.given)))
    if not sources.faults:  # An invalid value could otherwise be reported twice.
        sources.faults.extend(_wrong_gone_members(config))
        sources.faults.extend(text for _, text in conflicts(config))
        sources.faults.extend(_incomplete_tls(config, sources))
        sources.faults.extend(_http_conflicts(config))
        sources.faults.extend(_sentinel_port_conflicts(config))
    if sources.faults:
        raise ConfigError(sources.faults)
    return config


CHANGEABLE: Final = (
    "checkpoint_min_bytes",
    "client_memory_bytes_max",
    "drain_when_full",
    "log_level",
    "maxmemory",
    "maxmemory_policy",
    "partial_request_ms",
    "partial_requests_bytes_max",
    "redeliver_keys",
    "redeliver_extra_keys",
    "redeliver_exempt_keys",
    "retain_bytes",
    "tcp_keepalive",
    "timeout",
    "tracking_table_max_keys",
    "unread_replies_bytes_max",
    *WORK_LIMITS,
)
"""The settings that CONFIG SET may change. Code reads them on each use, or `apply_settings` passes them on."""


def parse_value(name: str, value: object) -> Any:
    """Parse the value of a setting that is not a path. Raises ValueError."""
    key = SETTINGS[name]
    if isinstance(key.default, int):
        return parse_number(value, key.metadata["minimum"], key.metadata["maximum"], units_of(name))
    return _TEXTS[name](clean(value) if isinstance(value, str) else value)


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


def load_access_files(environment: Mapping[str, str], file: Path | None = None) -> dict[str, str]:
    """Load only the settings in ACCESS_FILES, for tools. A path that is not set is "". Raises ConfigError."""
    sources = _Sources({}, environment, file)
    paths = {name: sources.value(name) for name in ACCESS_FILES}
    if sources.faults:
        raise ConfigError(sources.faults)
    return paths


def config_file(environment: Mapping[str, str], file: Path | None) -> Path | None:
    """Return `file`, or else the file that KVNODE_CONFIG names."""
    name = clean(environment.get("KVNODE_CONFIG", ""))
    return Path(name).expanduser() if file is None and name else file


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
        self.file = file = config_file(environment, file)
        self.given: dict[str, tuple[object, str]] = {}  # setting -> (value, source)
        if file is not None:
            table = self._read(file)
            defaults = table.pop("default") if isinstance(table.get("default"), dict) else {}
            for name, value in (defaults | table).items():
                self._add(name, value, f"{name} in {file}")
        for variable, text in sorted(environment.items()):
            name = variable.removeprefix(ENVIRONMENT_PREFIX).lower()
            is_set = bool(clean(text)) or name in (*ACCESS_FILES, "redeliver_keys")
            if variable.startswith(ENVIRONMENT_PREFIX) and variable not in _OTHER_VARIABLES and is_set:
                self._add(name, text, variable)
        for name, value in options.items():
            if value is not None and name != "port":
                self._add(name, value, "--" + name.replace("_", "-"))
        if options.get("port") is not None:
            self.given = single_node.with_port(self.given, str(options["port"]))

    def _read(self, file: Path) -> dict[str, Any]:
        """Parse the file. On failure, record one error and clear `is_complete` to suppress follow-on errors."""
        try:
            text = decode_file(file.read_bytes())
            return tomllib.loads(text)
        except OSError as error:
            fault = f"cannot read the config file {file}: {error.strerror}"
        except tomllib.TOMLDecodeError as error:
            if directives := redis_conf.read_directives(text):
                raise redis_conf.RedisConfError(file, redis_conf.translate(directives, faults_of)) from None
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
        is_variable = source.startswith(ENVIRONMENT_PREFIX)
        near = "".join(difflib.get_close_matches(name.lower(), (*_NAMES, "password") if is_variable else _NAMES, n=1))
        if is_variable:
            if _FOREIGN_VARIABLE.fullmatch(source):
                return
            if name not in parsing.PASSWORD_SETTINGS and (not near or near[0] != name[0]):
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

        Safety: earlier versions kept quotes and whitespace in the path, or invisible characters inside quotes. If such
        a directory has a log, it must be used, because starting with an empty one would lose acknowledged writes.
        """
        text, source = self.text("data")
        if "\0" in text:
            self.faults.append(f"{source}: a path cannot contain a NUL character")
            return Path()
        try:
            path = Path(text or f"data/{node_id}").expanduser()
        except RuntimeError:
            self.faults.append(f"{source}: {text!r} names the home of an unknown user; did you mean ~/{text[1:]}?")
            return Path()
        given = str(self.given.get("data", ("",))[0])
        unquoted = os.path.expanduser(clean(given, invisible_in_quotes=""))  # noqa: PTH111 - Path may raise
        earlier = (Path(given), Path(unquoted)) if unquoted else ()
        as_given = next((each for each in earlier if each != path and _has_log(each)), None)
        if as_given is None:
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

    def _path(self, name: str) -> str:
        text, source = self.text(name)
        if "\0" in text:
            self.faults.append(f"{source}: a path cannot contain a NUL character")
        elif text:
            base = self.file.parent if self.file is not None and source == f"{name} in {self.file}" else Path()
            return str(base / os.path.expanduser(text))  # noqa: PTH111 - Path raises for an unknown user
        elif name in self.given:  # Safety: An unset shell variable must not turn off a password or TLS.
            self.faults.append(f"{source}: the path is empty")
        return ""

    def members(self) -> tuple[Member, ...]:
        """Return the valid members and record an error for each invalid one."""
        value, source = self.given.get("cluster", (DEFAULT_CLUSTER, "cluster"))
        faults: list[str] = []
        pairs: list[tuple[str, str]] = []
        if isinstance(value, dict):
            faults = [f"{name} is in the [cluster] table; move it above that line" for name in value if name in _NAMES]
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
        if name in ACCESS_FILES:
            return self._path(name)
        if name not in self.given:
            return key.default
        value, source = self.given[name]
        try:
            parsed = parse_value(name, value)
            if name in cache_settings.CACHE_SETTINGS and parsed != key.default:
                raise ValueError(cache_settings.why_not_local(name, parsed))
        except ValueError as error:
            self.faults.append(f"{source}: {error}")
            return key.default
        return parsed


def faults_of(settings: dict[str, object]) -> list[str]:
    try:
        load({"id": "A", **settings}, {})
    except ConfigError as error:
        return error.faults
    return []


def has_member_list(options: Mapping[str, object], environment: Mapping[str, str], file: Path | None) -> bool:
    return "cluster" in _Sources(options, environment, file).given


def _has_log(directory: Path) -> bool:
    return (directory / "identity").exists() or any(directory.glob("*.log"))


def _member_ids(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError('must be a string of member ids, such as "D,E"')
    return value


def _cluster_id(value: object) -> str:
    text = clean(str(value)).lower()
    if not re.fullmatch("([0-9a-f]{32})?", text):
        raise ValueError("must be a cluster id of 32 hex digits, which `kvnode member list` shows")
    return text


def _listen(value: object) -> str:
    """Parse the host to bind to. No port follows it, so an IPv6 address needs no brackets."""
    if value == "" or (isinstance(value, str) and is_ipv6(value)):
        return value
    try:
        return parse_host(str(value))
    except ValueError:
        raise ValueError(f"{value!r} is not a valid host (the ports come from the cluster setting)") from None


def parse_http(value: object) -> str:
    """Return the address of the HTTP port as host:port, or "" if it is off. A port alone means loopback."""
    text = clean(str(value))
    if text.lower() in ("", "off", "false", "no"):
        return ""
    if "@" in text:  # Quoting it could show a password.
        raise ValueError("an address is host:port, without a user or a password")
    try:
        return str(parse_address(re.sub(r"^:?(?=[0-9]+$)", "127.0.0.1:", text)))
    except ValueError as error:
        raise ValueError(f"{value!r} {error}") from None


_TEXTS: dict[str, Callable[[object], str]] = {
    "cluster_name": parsing.parse_cluster_name,
    "gone_members": _member_ids,
    "http": parse_http,
    "join": _cluster_id,
    "listen": _listen,
    "redeliver_keys": parsing.parse_key_patterns,
    "redeliver_extra_keys": parsing.parse_key_patterns,
    "redeliver_exempt_keys": parsing.parse_key_patterns,
    "sentinel_service_name": parsing.parse_service_name,
    "log_level": partial(parsing.parse_choice, LOG_LEVELS),
    "log_format": partial(parsing.parse_choice, LOG_FORMATS),
    **cache_settings.PARSERS,
    "tls_clients": partial(parsing.parse_choice, TLS_CLIENT_MODES),
    "tls_client_certificates": partial(parsing.parse_choice, TLS_CLIENT_MODES),
    "tls_peers": partial(parsing.parse_choice, TLS_PEER_MODES),
    "worker_user": parsing.parse_worker_user,
}


_BOUNDS = (
    ("election_timeout_ms", "at least twice", "heartbeat_ms", "or one late heartbeat triggers an election"),
    ("election_timeout_max_ms", "above", "election_timeout_ms", "or split votes keep recurring"),
    ("request_bytes_max", "at least", "key_bytes_max", "because a request contains a key"),
    ("request_bytes_max", "at least", "value_bytes_max", "because a request contains a value"),
    ("uncommitted_bytes_max", "at least", "request_bytes_max", "or the largest request could never be written"),
    ("output_bytes_max", "at least", "value_bytes_max", "or the largest value could never be read"),
    ("transaction_bytes_max", "at least twice", "batch_bytes_max", "because earlier writes of the batch count too"),
)


def _incomplete_tls(config: Config, sources: _Sources) -> Iterator[str]:
    """Safety: A TLS setting that could have no effect is an error. The node would accept plain connections."""
    missing = [name for name in ("tls_cert_file", "tls_key_file", "tls_ca_file") if not getattr(config, name)]
    given = [source for name, (_, source) in sources.given.items() if name.startswith("tls_")]
    if given and missing:
        yield f"{given[0]}: TLS also needs {' and '.join(missing)}"
    if config.tls_client_certificates == "required" and config.tls_clients != "required":
        yield 'tls_client_certificates = "required" needs tls_clients = "required", because a plain client has none'


def _ports(config: Config, member: Member) -> Iterator[tuple[str, str, int]]:
    yield "client", member.host, member.client_port
    yield "peer", member.peer_host, member.peer_port
    if config.sentinel_port_offset:
        yield "Sentinel", member.host, member.client_port + config.sentinel_port_offset


def _sentinel_port_conflicts(config: Config) -> Iterator[str]:
    """Yield an error for each member whose Sentinel port is out of range or is another port of the cluster."""
    offset = config.sentinel_port_offset
    for member in config.members if offset else ():
        wanted = member.client_port + offset
        fault = f"sentinel_port_offset ({offset}) gives member {member.id} the port {wanted}"
        if wanted > 65535:
            yield f"{fault}, which is above 65535"
        for other in config.members:
            for kind, host, port in _ports(config, other):
                if kind != "Sentinel" and (host, port) == (member.host, wanted):
                    yield f"{fault}, which is the {kind} port of member {other.id}"


def _http_conflicts(config: Config) -> Iterator[str]:
    """Yield an error if the HTTP port is a port of the cluster."""
    if not config.http:
        return
    http = parse_address(config.http)
    for member in config.members:
        for kind, host, port in _ports(config, member):
            hosts = {http.host, config.listen or host} if member.id == config.id else set()
            is_same_host = len(hosts) == 1 or hosts & {"0.0.0.0", "::"} or hosts == {"localhost", "127.0.0.1"}
            if port == http.port and (host == http.host or is_same_host):
                yield f"http ({config.http}) is the {kind} port of member {member.id}; HTTP needs a port of its own"


def _wrong_gone_members(config: Config) -> Iterator[str]:
    if unknown := config.gone_ids - {peer.id for peer in config.peers}:
        yield f"gone_members: {min(unknown)!r} is not the id of another member"
    elif config.gone_ids and 2 * len(config.gone_ids) >= len(config.members):
        yield "gone_members: the remaining members are not a quorum; restore with a shorter member list instead"


def fallbacks(config: Config, chosen: Collection[str]) -> dict[str, Any]:
    """Return the FALLBACKS that apply. A value that was given or is `chosen` stays, even if it equals the default."""
    found: dict[str, Any] = {}
    for name, value in FALLBACKS.items():
        is_default = getattr(config, name) == SETTINGS[name].default and name not in (*chosen, *config.layers.given)
        if is_default and any(name in pair for pair, _ in conflicts(replace(config, **found))):
            found[name] = value
    return found


def conflicts(config: Config) -> Iterator[tuple[tuple[str, str], str]]:
    """Yield each pair of settings whose values conflict, with the error."""
    for name, relation, other, reason in _BOUNDS:
        value, bound = getattr(config, name), getattr(config, other)
        if value < {"at least twice": 2 * bound, "above": bound + 1, "at least": bound}[relation]:
            yield (name, other), f"{name} ({value}) must be {relation} {other} ({bound}), {reason}"
    name = "client_memory_bytes_max"
    for other, times in (("output_bytes_max", 2), ("request_bytes_max", 2), ("script_memory_bytes_max", 1)):
        value, bound = config.client_memory_limit, getattr(config, other)
        if value < times * bound:
            relation = "at least twice" if times == 2 else "at least"
            yield (name, other), f"{name} ({value}) must be {relation} {other} ({bound}), so that one client fits"
