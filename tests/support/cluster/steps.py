"""Describes a test step: a redis-py call and its expected result."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import redis

SYNTAX_ERROR = "syntax error"
INTEGER_ERROR = "value is not an integer or out of range"


@dataclass(frozen=True, slots=True)
class Error:
    """An expected error reply as redis-py reports it, without the `ERR ` prefix."""

    text: str


@dataclass(frozen=True, slots=True)
class Step:
    """A call of a client method. `expected` is its result, an Error, or a predicate on the result."""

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
