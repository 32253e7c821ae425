"""Generates valid ACL rules, and requests that they allow about half of the time."""

from __future__ import annotations

from random import Random

from kvnode.access.categories import CATEGORIES
from kvnode.store.execution.spec import CommandSpec

NAMES = [b"a", b"ab", b"b", b"b1", b"A", b"a*", b"0"]
PATTERNS = [b"a*", b"a*", b"b*", b"a", b"?", b"*b", b"[ab]?", b"a\\*", b"0"]
COMMAND_RULES = [
    *[f"{sign}@{category}".encode() for sign in "+-" for category in (*CATEGORIES, "all")],
    *[
        sign + name
        for sign in (b"+", b"-")
        for name in b"get SET del select publish client client|id config|get".split()
    ],
    *b"+select|0 +get|a +del|A +@read +@write +@pubsub +@slow allcommands nocommands".split(),
]


def random_rules(random: Random) -> list[bytes]:
    """Return the rules of a user. Each selector is one word."""
    selectors = [b"(%b)" % b" ".join(_selector(random)) for _ in range(random.choice((0, 0, 1, 2)))]
    return [*_selector(random), *selectors]


def _selector(random: Random) -> list[bytes]:
    markers = random.choices([b"~", b"~", b"%R~", b"%W~", b"%RW~", b"&", b"&"], k=random.randrange(6))
    rules = [marker + random.choice(PATTERNS) for marker in markers]
    rules += random.choices(COMMAND_RULES, k=random.randrange(6))
    rules += [rule for rule in (b"resetkeys", b"resetchannels", b"%R~*", b"%W~*") if random.random() < 0.1]
    random.shuffle(rules)
    first = [b"+@all"] if random.random() < 0.6 else []
    return [*first, *rules, *[rule for rule in (b"allkeys", b"&*") if random.random() < 0.15]]


def random_request(random: Random, spec: CommandSpec) -> list[bytes]:
    """Return a request that has the arity of the command, or of one of its subcommands."""
    spec = random.choice(spec.subcommands) if spec.subcommands else spec
    args = random.choice((spec.name, spec.name.lower())).encode().split(b"|")
    count = spec.arity if spec.arity > 0 else -spec.arity + random.randrange(3)
    return args + random.choices([*NAMES, b"1", b"GET"], k=count - len(args))
