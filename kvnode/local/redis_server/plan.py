"""Translates Redis's directives into the settings of a node.

Safety: A directive is ignored only if no client depends on it. One that asks for a missing feature is an error.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Final

from kvnode.access.rules import AclError, describe, parse_user
from kvnode.config import redis_conf, single_node
from kvnode.config.cache_settings import POLICIES
from kvnode.config.config import PASSWORD_VARIABLE, SETTINGS, Config, ConfigError, faults_of, load
from kvnode.config.members import is_loopback
from kvnode.local.redis_server.arguments import Directive
from kvnode.local.redis_server.redis_files import RedisNames
from kvnode.node.commands import log_settings, table  # noqa: F401 - ACL rules need the command table.
from kvnode.reply import CommandError
from kvnode.store import events

POLICY: Final = "maxmemory-policy"
EVENTS: Final = events.SETTING.decode()
_NO_REPLICAS: Final = "kvnode replicates only within its own cluster; see `kvnode member add`"
_MISSING: Final = {
    "loadmodule": "kvnode has no modules",
    **dict.fromkeys(("replicaof", "slaveof", "min-replicas-to-write", "min-slaves-to-write"), _NO_REPLICAS),
    "sentinel": "kvnode needs no separate Sentinel, because every node answers Sentinel clients",
    "unixsocket": "kvnode has no Unix socket; connect the clients over TCP, and pass `--unixsocket ''`",
    "daemonize": "a node runs in the foreground; pass `--daemonize no`, and start it with `&` or as a service",
}
_OFF: Final = (("",), ("0",), ("no",), ("no", "one"))
"""The values with which a directive asks for no feature."""
_FILES: Final = {
    "aclfile": "acl_file",
    "tls-cert-file": "tls_cert_file",
    "tls-key-file": "tls_key_file",
    "tls-ca-cert-file": "tls_ca_file",
}
_OWN: Final = {name.replace("_", "-"): name for name in ("id", "cluster", *SETTINGS)}
"""The flags of `kvnode start` that are accepted too. `dir` replaces `data`."""
_START_ONLY: Final = {"data": "name Redis's directory with --dir", "config": "name a redis.conf as the first argument"}
"""Safety: If these were ignored, the node would serve other data than the operator means."""
_REPLACED: Final = (PASSWORD_VARIABLE, "KVNODE_CONFIG")
"""The directives have the password, and take the place of the TOML file."""
_SPELLED: Final = (
    *("requirepass", "protected-mode", "maxmemory", POLICY, EVENTS, "rename-command", "dbfilename", "appendonly"),
    *("appenddirname", "appendfilename", "aclfile", "loadmodule", "replicaof"),
)
"""Redis stops at any misspelled directive. It would be harmful to ignore a misspelling of these."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A node that stands in for Redis.

    `load` reads `config` again, and `users` has the lines of an ACL file. `logged` has the settings that only the log
    can hold, by Redis's names. `remarks` names the ignored directives."""

    config: Config
    load: Callable[[], Config]
    environment: Mapping[str, str]
    users: bytes
    logged: Mapping[str, str]
    redis_names: RedisNames
    remarks: Sequence[str]


class _Directives:
    """The last directive of each name. Each step takes those that it handles, and the rest are ignored."""

    def __init__(self, directives: Sequence[Directive]) -> None:
        self.left = {each.name: each for each in directives}
        self.faults: list[str] = []
        self._all = directives

    def take_all(self, name: str) -> list[Directive]:
        self.left.pop(name, None)
        return [each for each in self._all if each.name == name]

    def take(self, name: str, default: str = "", choices: Sequence[str] = ()) -> str:
        if (found := self.left.pop(name, None)) is None:
            return default
        if len(found.words) != 1:
            self.refuse(name, "expected one value; check for an empty variable or missing quotes")
        elif choices and found.words[0].lower() not in choices:
            self.refuse(name, f"expected one of {', '.join(choices)}")
        else:
            return found.words[0].lower() if choices else found.words[0]
        return default

    def refuse(self, name: str, reason: str) -> None:
        self.faults.append(f"{next(each.source for each in reversed(self._all) if each.name == name)}: {reason}")


def make_plan(directives: Sequence[Directive], environment: Mapping[str, str], warn: Callable[[str], None]) -> Plan:
    """Raises ConfigError."""
    given = _Directives(directives)
    _refuse_missing(given)
    if (path := given.take("dir")) and not os.path.isdir(path):  # noqa: PTH112 - Path raises for some errors
        given.refuse("dir", f"{path} is not a directory that this user can reach")
    directory = Path(path)
    names = RedisNames(
        directory,
        given.take("dbfilename", "dump.rdb"),
        given.take("appenddirname", "appendonlydir"),
        given.take("appendfilename", "appendonly.aof"),
        given.take("appendonly", "", ("yes", "no")),
    )
    logged, fields = _logged(given), _slow_log(given)
    password = given.take("requirepass")
    is_protected = given.take("protected-mode", "yes", ("yes", "no")) == "yes"
    users, hosts = _users(given, password), _hosts(given)
    options: dict[str, object] = {ours: directory / path for name, ours in _FILES.items() if (path := given.take(name))}
    options.update(_ports(given, has_tls="tls_cert_file" in options))
    limits, left_out = _limits(given)
    options |= limits | {ours: given.take(name) for name, ours in _OWN.items() if name in given.left}
    if hosts:
        options.setdefault("listen", next((each for each in hosts if not is_loopback(each)), hosts[0]))
    if (id := options.get("id") or environment.get("KVNODE_ID") or single_node.ID) != single_node.ID:
        del options["port"]  # A later member takes its port from the member list.
    options["data"] = directory / single_node.PARENT / str(id)
    for name in given.left:
        if near := get_close_matches(name, _SPELLED, n=1, cutoff=0.87):
            given.refuse(name, f"there is no such directive; did you mean {near[0]}?")
    if given.faults:
        raise ConfigError(given.faults)

    defaults = {
        "KVNODE_LISTEN": _everywhere(),
        "KVNODE_PROTECTED": str(is_protected or bool(password)),
        "KVNODE_REPORT_AS_MASTER": "true",  # The clients of a Redis know one address.
    }
    variables = defaults | {name: text for name, text in environment.items() if name not in _REPLACED}
    config = load(options, variables, None, warn)
    config.update(client_hosts=hosts, is_protected_mode=is_protected, **fields)
    ignored = redis_conf.by_reason([*["appendonly"] * bool(names.appendonly), *given.left])
    remarks = [*(f"ignored {', '.join(each)}. {reason}." for reason, each in ignored), *left_out]
    return Plan(config, lambda: load(options, variables), variables, users, logged, names, remarks)


def _refuse_missing(given: _Directives) -> None:
    for name, reason in _MISSING.items():
        if (found := given.take_all(name)) and tuple(map(str.lower, found[-1].words)) not in _OFF:
            given.refuse(name, reason)
    for name, advice in _START_ONLY.items():
        if given.take_all(name):
            given.refuse(name, f"only `kvnode start` has this flag; {advice}")
    if not (databases := given.take("databases", "16")).isdecimal() or int(databases) > 16:
        given.refuse("databases", "kvnode has 16 databases")


def _logged(given: _Directives) -> dict[str, str]:
    """Safety: The policy has a default, so that a cache which the flags no longer declare gets a warning."""
    logged = {POLICY: given.take(POLICY, "noeviction", POLICIES)}
    if EVENTS in given.left:
        if (classes := os.fsencode(given.take(EVENTS))).translate(None, b"A" + events.LETTERS):
            given.refuse(EVENTS, f"kvnode has only the classes A{events.LETTERS.decode()}")
        logged[EVENTS] = events.format_classes(events.parse_classes(classes)).decode()
    return logged


def _slow_log(given: _Directives) -> dict[str, object]:
    fields: dict[str, object] = {}
    for name in [name for name in given.left if name.startswith("slowlog-") and name in log_settings.NAMES]:
        try:
            fields |= log_settings.parse(name, os.fsencode(given.take(name, "0")))
        except CommandError as error:
            given.refuse(name, str(error).partition(" - ")[2])
    return fields


def _users(given: _Directives, password: str) -> bytes:
    """A command that is renamed to nothing is denied to every user."""
    denials = []
    for each in given.take_all("rename-command"):
        if each.words[1:] != ("",) or "aclfile" in given.left:
            given.faults.append(f"{each.source}: kvnode renames no commands; deny them in the users' ACL rules")
        denials += [f"-{name}" for name in each.words[:1]]
    users: dict[str, tuple[Sequence[str], str]] = {}
    if password or denials:
        users["default"] = ["on", f">{password}" if password else "nopass", "~*", "&*", "+@all"], "rename-command"
    users |= {"".join(each.words[:1]): (each.words[1:], each.source) for each in given.take_all("user")}
    lines = []
    for name, (rules, source) in users.items():
        try:
            lines.append(describe(parse_user(os.fsencode(name), [os.fsencode(each) for each in (*rules, *denials)])))
        except AclError as error:
            given.faults.append(f"{source}: {error}")
    return b"\n".join(lines)


def _everywhere() -> str:
    return "::" if socket.has_dualstack_ipv6() else "0.0.0.0"


def _hosts(given: _Directives) -> tuple[str, ...]:
    """A host with a leading dash is optional. A wildcard covers the other hosts of its family, and `::` covers all."""
    words = [word for each in given.take_all("bind")[-1:] for word in " ".join(each.words).split()]
    names = {redis_conf.WILDCARDS.get(word.lstrip("-"), word.lstrip("-")): word.startswith("-") for word in words}
    hosts = [host for host, is_optional in names.items() if not is_optional or _is_available(host)] or list(names)
    if "::" in hosts:
        return (_everywhere(),)
    return tuple(host for host in hosts if "0.0.0.0" not in hosts or host == "0.0.0.0" or ":" in host)


def _is_available(host: str) -> bool:
    with suppress(OSError), socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.bind((host, 0))
        return True
    return False


def _ports(given: _Directives, *, has_tls: bool) -> Iterator[tuple[str, object]]:
    """Without `tls-port`, a certificate protects the peer port, and clients may stay without TLS."""
    port, tls_port = given.take("port", "6379"), given.take("tls-port", "0")
    certificates = given.take("tls-auth-clients", "yes", ("yes", "no", "optional"))
    if tls_port == "0":
        yield "port", port
        yield from [("tls_clients", "optional")] * has_tls
        return
    if port != "0":
        given.refuse("tls-port", "kvnode has one client port; add `--port 0`, or remove this to allow both kinds on it")
    yield "port", tls_port
    yield "tls_client_certificates", "required" if certificates == "yes" else "optional"


def _limits(given: _Directives) -> tuple[dict[str, object], list[str]]:
    """Return the settings, and a remark about each limit that is beyond kvnode's range."""
    values = {name: given.take(name) for name in redis_conf.RENAMED if name in given.left}
    accepted, refused = redis_conf.limits(values, faults_of)
    if "maxmemory" in refused:
        given.refuse("maxmemory", refused["maxmemory"].partition(": ")[2])
    return accepted, [f"ignored {name}. {reason}." for name, reason in refused.items()]
