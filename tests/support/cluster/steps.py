"""Describes a test step: a redis-py call and its expected result."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import redis

NO_SYNTAX = "syntax error"
NO_INTEGER = "value is not an integer or out of range"


@dataclass(frozen=True, slots=True)
class Error:
    """An error reply: what redis-py makes of it, without `ERR `."""

    text: str


@dataclass(frozen=True, slots=True)
class Step:
    """`method` of a client, called so, returns `expected`, or something that makes a callable `expected` true."""

    method: str
    arguments: tuple[Any, ...]
    options: dict[str, Any]
    expected: Any

    def check(self, got: object) -> None:
        if isinstance(self.expected, Error):
            assert isinstance(got, redis.ResponseError), f"{self} -> {got!r}"
            assert str(got) == self.expected.text, self
        elif callable(self.expected):
            assert self.expected(got), f"{self} -> {got!r}"
        else:
            assert got == self.expected, f"{self} -> {got!r}"


def step(expected: Any, method: str, *arguments: Any, **options: Any) -> Step:
    return Step(method, arguments, options, expected)


def raw(expected: Any, *words: Any) -> Step:
    return Step("execute_command", words, {}, expected)


def arity(name: str) -> Error:
    return Error(f"wrong number of arguments for '{name}' command")
