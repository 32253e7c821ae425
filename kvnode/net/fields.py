"""Rules that check the type and range of decoded msgpack values from a peer."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

Rule = Callable[[Any], bool]
"""A predicate that validates one field."""


def number(least: int = 0, bits: int = 63) -> Rule:
    def fits(value: Any) -> bool:
        if type(value) is not int:
            return False
        integer: int = value
        return integer >> bits == 0 and integer >= least  # In compiled code, `2**bits` would be a slow big integer.

    return fits


def is_a(kind: type[Any]) -> Rule:
    return lambda value: type(value) is kind


def some(rule: Rule, least: int = 0, most: int = 2**32) -> Rule:
    return lambda value: type(value) is list and least <= len(value) <= most and all(map(rule, value))


def row_of(*rules: Rule) -> Rule:
    def fits(value: Any) -> bool:
        if type(value) is not list:
            return False
        row: list[Any] = value
        count = len(rules)
        if len(row) != count:
            return False
        for at in range(count):  # noqa: SIM110 - a generator is slower in pure Python, and `map` when compiled
            if not rules[at](row[at]):
                return False
        return True

    return fits


is_number: Final = number()
