"""Recognizes a redis.conf, and translates it into the text of a kvnode.toml. `kvnode redis-server` shares the tables.

Safety: The text has no password, and keeps the address, logins and TLS that the file itself requires.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import textwrap
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from kvnode.config.members import ConfigError, is_loopback
from kvnode.config.single_node import ID, client_address

Check = Callable[[dict[str, object]], list[str]]
"""Returns what is wrong with a set of kvnode's settings."""

RENAMED: Final = {
    "cluster-enabled": "cluster_protocol",
    "loglevel": "log_level",
    "maxclients": "clients_max",
    "maxmemory": "maxmemory",
    "maxmemory-clients": "client_memory_bytes_max",
    "maxmemory-policy": "maxmemory_policy",
    "client-query-buffer-limit": "request_bytes_max",
    "proto-max-bulk-len": "value_bytes_max",
    "tcp-keepalive": "tcp_keepalive",
    "timeout": "timeout",
    "tracking-table-max-keys": "tracking_table_max_keys",
}
WILDCARDS: Final = {"*": "0.0.0.0", "::*": "::"}
_LOG_LEVELS: Final = {"verbose": "info", "notice": "info", "nothing": "error"}
_AT_RUNTIME: Final = {"notify-keyspace-events": "", "slowlog-log-slower-than": "10000", "slowlog-max-len": "128"}
"""The settings that only CONFIG SET changes, with their defaults."""
_REASONS: Final = {
    "include": "The included files were not read; pass each to --config",
    "rename-command": "All commands stay available; restrict them with `kvnode user`",
    "loadmodule": "kvnode has no modules",
    "unixsocket.*": "Clients connect over TCP",
    "databases": "There are always 16 databases",
    "lua-time-limit|busy-reply-threshold": "A script is rolled back after script_time_max_ms",
    "save|.*append.*|.*aof.*|rdb.*|stop-writes-on-bgsave-error": "Every write is fsynced before its reply",
    "(repl|slave|master|primary|min-|cluster-|sentinel).*": "Replication and failover are built in; see `kvnode init`",
    "daemonize|supervised|pidfile|logfile|syslog-.*": "A node runs in the foreground and logs to standard error",
}
_TYPICAL: Final = re.compile(
    "|".join(["port|bind|dir|requirepass|aclfile|user|protected-mode|tls-port", *RENAMED, *_AT_RUNTIME, *_REASONS])
)
_DIRECTIVE: Final = re.compile(r"([a-z][a-z0-9_.-]*)\s+(.*)", re.IGNORECASE)
_WORD: Final = re.compile(r"""(?a)\s*+([^\s"']*)(?:"((?:[^"\\]|\\.)*+)"|'((?:\\'|[^'])*+)')?(?=\s|$)""")
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))")
_TOML: Final = re.compile(r"\[|[\w.-]+\s*=")


class RedisConfError(ConfigError):
    def __init__(self, file: Path, translation: str) -> None:
        super().__init__([f"{file} is a Redis configuration; `kvnode start --config {file}` translates it"])
        self.file, self.translation = file, translation


def read_directives(text: str) -> dict[str, list[str]]:
    """Return the last arguments of each directive, or nothing if `text` is not a redis.conf."""
    lines = [line.strip() for line in text.split("\n")]
    directives = {found[1].lower(): _split(found[2]) for found in map(_DIRECTIVE.fullmatch, lines) if found}
    is_toml = any(_TOML.match(line) and not line.startswith("requirepass") for line in lines)
    return directives if any(map(_TYPICAL.fullmatch, directives)) and not is_toml else {}


def _split(arguments: str) -> list[str]:
    try:
        return split_words(arguments)
    except ValueError:
        return arguments.split()


def split_words(line: str) -> list[str]:
    """Split a line as Redis does, for which a backslash is special only inside quotes. Raises ValueError."""
    words, at = [], 0
    while line[at:].strip():
        if not (found := _WORD.match(line, at)):
            raise ValueError("a quote is misplaced")
        escaped = _ESCAPE.sub(_unescaped, os.fsencode(found[2] or ""))
        words.append(found[1] + os.fsdecode(escaped) + (found[3] or "").replace("\\'", "'"))
        at = found.end()
    return words


def _unescaped(found: re.Match[bytes]) -> bytes:
    if found[1]:
        return bytes([int(found[1], 16)])
    return found[2].translate(bytes.maketrans(b"nrtab", b"\n\r\t\a\b"))


def translate(directives: dict[str, list[str]], check: Check) -> str:
    left = {name: words[0] for name, words in directives.items()}  # Each step removes those that it has handled.
    plain_port, tls_port = left.pop("port", "6379"), left.pop("tls-port", "0")
    port = next((each for each in (tls_port, plain_port) if each.isdecimal() and each != "0"), "6379")
    lines = [f"# Save this as kvnode.toml, and run: kvnode start --port {port} --config kvnode.toml"]
    hosts = [WILDCARDS.get(host, host) for host in (word.lstrip("-") for word in directives.get("bind", []))]
    listen = next((host for host in hosts if not is_loopback(host)), "")
    address = client_address(listen, int(port))
    lines += _access(left, hosts, listen)
    if tls_port != "0":
        lines += _tls(left, address.host, allows_plain=plain_port != "0")
    lines += _limits(left, check)
    client = f"kvclient --node {shlex.quote(str(address))}" + " --tls-ca-file tls/ca.crt" * (tls_port != "0")
    if commands := list(_commands(left, client)):
        lines += [
            "",
            "# Once the node runs (with its credentials, if it has any):",
            *(f"#   {command}" for command in commands),
        ]
    if left:
        lines += ["", "# These have no equivalent.", *_without_equivalent(list(left))]
    return "\n".join(lines)


def _access(left: dict[str, str], hosts: list[str], listen: str) -> Iterator[str]:
    left.pop("bind", "")
    if listen:
        remark = f"  # a node has one address; Redis had {', '.join(hosts)}" if len(hosts) > 1 else ""
        yield f"listen = {_quoted(listen)}{remark}"
    elif not hosts:
        yield '# listen = "0.0.0.0"  # uncomment this for clients on other machines'
    if left.pop("protected-mode", "yes").lower() != "no":
        yield "protected = true"
    if left.pop("requirepass", ""):
        yield 'password_file = "kvnode.password"  # save the value of requirepass in this file'
    if sources := [name for name in ("aclfile", "user") if left.pop(name, "")]:
        what = "Redis's aclfile" if "aclfile" in sources else "the `user` lines"
        yield f'acl_file = "users.acl"  # copy {what} to this file'


def _tls(left: dict[str, str], host: str, *, allows_plain: bool) -> Iterator[str]:
    yield "# A certificate must name its member, so Redis's does not fit. Give the clients the new tls/ca.crt, after:"
    yield "#   kvnode cert ca ca"
    yield f"#   kvnode cert issue --ca ca --member {ID} --host {shlex.quote(host)} --out tls"
    for theirs, ours, file in (("cert", "cert", "node.crt"), ("key", "key", "node.key"), ("ca-cert", "ca", "ca.crt")):
        left.pop(f"tls-{theirs}-file", "")
        yield f'tls_{ours}_file = "tls/{file}"'
    if left.pop("tls-auth-clients", "yes").lower() == "yes":
        yield "# Each client needs a certificate too; see `kvnode cert issue --help`."
        yield 'tls_client_certificates = "required"' + "  # this also refuses plain clients" * allows_plain
    elif allows_plain:
        yield 'tls_clients = "optional"  # plain clients use the same port'


def limits(values: Mapping[str, str], check: Check) -> tuple[dict[str, object], dict[str, str]]:
    """Translate directives in RENAMED. Return kvnode's settings, and the reason for each one that is left out."""
    accepted: dict[str, object] = {}
    refused = {}
    for theirs, given in values.items():
        value = _LOG_LEVELS.get(given.lower(), given) if theirs == "loglevel" else given
        if faults := check(accepted | {RENAMED[theirs]: value}):
            refused[theirs] = faults[0]
        else:
            accepted[RENAMED[theirs]] = value
    return accepted, refused


def _limits(left: dict[str, str], check: Check) -> Iterator[str]:
    accepted, refused = limits({name: left.pop(name) for name in RENAMED if name in left}, check)
    for name, value in accepted.items():
        yield f"{name} = {int(text) if (text := str(value)).isdecimal() else _quoted(text)}"
    yield from (f"# {name} is left out. {reason}." for name, reason in refused.items())


def _commands(left: dict[str, str], client: str) -> Iterator[str]:
    if left.keys() & {"dir", "dbfilename"}:
        dump = shlex.quote(str(Path(left.pop("dir", ""), left.pop("dbfilename", "dump.rdb"))))
        yield f"{client} import {dump}  # after SAVE in Redis; the setting `data` replaces `dir`"
    for name, default in _AT_RUNTIME.items():
        if (value := left.pop(name, default)) != default:
            remark = "  # after every start" if name.startswith("slowlog") else ""
            yield f"{client} raw -- CONFIG SET {name} {shlex.quote(value)}{remark}"


def by_reason(names: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Group directives by the reason why they have no equivalent."""
    for pattern, reason in (*_REASONS.items(), (".*", "kvnode has no such settings")):
        if matching := [name for name in names if re.fullmatch(pattern, name)]:
            names = [name for name in names if name not in matching]
            yield reason, matching


def _without_equivalent(names: list[str]) -> Iterator[str]:
    for reason, matching in by_reason(names):
        yield f"# {reason}:"
        yield from (f"#   {line}" for line in textwrap.wrap(", ".join(matching), 96, break_on_hyphens=False))


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
