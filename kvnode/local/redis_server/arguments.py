"""Reads the arguments of `redis-server`, the files that they name, and the variables of Redis's container images.

Safety: No error quotes a value, because it may be a password.
"""

from __future__ import annotations

import glob
import os
import re
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvnode.access.rules import as_utf8
from kvnode.config.config import PASSWORD_VARIABLE, ConfigError
from kvnode.config.parsing import clean, decode_file, parse_password
from kvnode.config.redis_conf import split_words

INCLUDES_MAX: Final = 16
"""The depth at which files are taken to include each other."""
_PRODUCTS: Final = ("REDIS", "VALKEY")
_VARIABLES: Final = {"PORT_NUMBER": "port", "ACLFILE": "aclfile", "AOF_ENABLED": "appendonly"}
"""Bitnami's variables that stand for one directive each."""


@dataclass(frozen=True, slots=True)
class Directive:
    """A flag, or a line of a redis.conf. `source` names it in messages."""

    name: str
    words: tuple[str, ...]
    source: str


def read_arguments(arguments: Sequence[str], environment: Mapping[str, str]) -> list[Directive]:
    """Return the directives in the order in which they override each other: variables, the file, and then flags.

    Raises ConfigError."""
    given: list[Directive] = []
    if arguments and not arguments[0].startswith("--"):
        given += _read_file(arguments[0], 0)
        arguments = arguments[1:]
    given += _read_flags(arguments)
    for name in ("REDIS_ARGS", *(f"{product}_EXTRA_FLAGS" for product in _PRODUCTS)):
        try:
            given += _read_flags(shlex.split(environment.get(name, "")))
        except ValueError:
            raise ConfigError([f"{name} has an unclosed quote"]) from None
    if not any(each.name in ("requirepass", "password-file") for each in given):
        given += _read_password(environment)
    return [*_read_variables(environment), *given]


def has_secret(arguments: Sequence[str]) -> bool:
    return any(re.match(r"(?i)--(user\b|\S*(pass|auth)(\s|=|$))", each) for each in arguments)


def _read_flags(arguments: Sequence[str]) -> Iterator[Directive]:
    """As in Redis, one argument may hold both a flag and its values, and a password may start with dashes."""
    flags: list[list[str]] = []
    for argument in arguments:
        if flags and (not argument.startswith("--") or flags[-1] == ["requirepass"]):
            flags[-1].append(argument)
        elif found := re.fullmatch(r"(?s)--([a-zA-Z][\w.-]*)(?:=(.*)|(\s.*)?)", argument):
            name = found[1].lower()
            values = _split(name + (found[3] or ""), f"--{name}")[1:] if found[2] is None else [found[2]]
            flags.append([name, *values])
        else:
            raise ConfigError(["expected at most one file, and then flags such as --port 6379"])
    for name, *values in flags:
        yield from _expand(Directive(name, tuple(values), f"--{name}"), 0)


def _read_file(name: str, depth: int) -> Iterator[Directive]:
    try:
        lines = as_utf8(sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()).splitlines()
    except IsADirectoryError:
        raise ConfigError([f"{name} is a directory, which Docker mounts if the file is missing on the host"]) from None
    except (OSError, ValueError) as error:
        raise ConfigError([f"cannot read {name}: {getattr(error, 'strerror', error)}"]) from None
    for number, line in enumerate(map(os.fsdecode, lines), 1):
        place = f"line {number} of {'standard input' if name == '-' else name}"
        if line.lstrip().startswith("#") or not (words := _split(line, place)):
            continue
        if not re.fullmatch(r"[a-zA-Z][\w.-]*", words[0]) or words[1:2] == ["="]:
            raise ConfigError([f"{place} is not a directive of redis.conf, such as `maxmemory 1gb`"])
        if "#" in words and "#" in line.split():
            raise ConfigError([f"{place} ends with a comment, which must be on its own line"])
        yield from _expand(Directive(words[0].lower(), tuple(words[1:]), f"{words[0]} in {place}"), depth)


def _expand(directive: Directive, depth: int) -> Iterator[Directive]:
    if directive.name != "include":
        yield directive
        return
    if depth >= INCLUDES_MAX:
        raise ConfigError([f"{directive.source}: the files include each other"])
    for pattern in directive.words:
        for name in sorted(glob.glob(pattern)) if glob.escape(pattern) != pattern else [pattern]:  # noqa: PTH207
            yield from _read_file(name, depth + 1)


def _split(line: str, place: str) -> list[str]:
    try:
        return split_words(line)
    except ValueError:
        raise ConfigError([f"{place} has an unclosed or misplaced quote"]) from None


def _read_password(environment: Mapping[str, str]) -> Iterator[Directive]:
    for name in (PASSWORD_VARIABLE, *(f"{each}_PASSWORD{suffix}" for each in _PRODUCTS for suffix in ("_FILE", ""))):
        # Compose files pass an empty REDIS_PASSWORD to mean that there is none.
        if (value := environment.get(name)) is not None and (value or name == PASSWORD_VARIABLE):
            try:
                password = parse_password(decode_file(Path(value).read_bytes()) if name.endswith("_FILE") else value)
            except (OSError, ValueError) as error:
                raise ConfigError([f"cannot use {name}: {getattr(error, 'strerror', error)}"]) from None
            yield Directive("requirepass", (os.fsdecode(password),), name)
            return


def _read_variables(environment: Mapping[str, str]) -> Iterator[Directive]:
    if clean(environment.get("ALLOW_EMPTY_PASSWORD", "")).lower() in ("yes", "true", "1"):
        yield Directive("protected-mode", ("no",), "ALLOW_EMPTY_PASSWORD")
    for name, text in environment.items():
        product, _, suffix = name.partition("_")
        if product not in _PRODUCTS or not (value := clean(text)):
            continue
        if suffix in _VARIABLES:
            yield Directive(_VARIABLES[suffix], (value,), name)
        elif suffix == "DISABLE_COMMANDS":
            yield from (Directive("rename-command", (each, ""), name) for each in value.replace(",", " ").split())
        elif suffix == "REPLICATION_MODE" and value.lower() in ("slave", "replica"):
            yield Directive("replicaof", (value,), name)
        elif suffix == "TLS_ENABLED" and value.lower() in ("yes", "true", "1"):
            raise ConfigError([f"{name} is not supported; pass --tls-port and the other TLS flags instead"])
