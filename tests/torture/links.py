"""Controls the proxies (proxy.py) that inject network faults between the nodes of a real cluster.

    links = Links({"A": 13001, "B": 13002, "C": 13003})     # The nodes' peer ports.
    links.ports["A", "B"]                                   # The port that A dials to reach B.
    rule_id = links.add_rule(isolate(ids, "A"), held=True)  # Apply a proxy Rule.
    links.remove_rule(rule_id); links.heal()

Rules accumulate, so a link can both delay and drop frames. Pairs are directed: ("A", "B") is the traffic from A to B.
Functions such as `isolate` return sets of pairs.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from functools import reduce
from itertools import permutations
from typing import Any

from tests.support.cluster.harness import ROOT, node_environment
from tests.torture.proxy import NO_FAULTS, Rule

Pair = tuple[str, str]
Pairs = frozenset[Pair]
STOP_S = 5.0


class Links:
    """A handle to the proxy process. `close` stops it, which closes every connection between the members."""

    def __init__(
        self, peer_ports: Mapping[str, int], seed: int = 1, *, is_framed: bool = True, is_named: bool = True
    ) -> None:
        """See proxy.py for the keyword options. Without `is_named`, all members dial B at `ports["", "B"]`."""
        self.all: Pairs = frozenset(permutations(peer_ports, 2))
        options = {"targets": dict(peer_ports), "seed": seed, "is_framed": is_framed, "is_named": is_named}
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.torture.proxy", json.dumps(options)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
            env=node_environment(),
            start_new_session=True,  # Only the parent should receive Ctrl-C.
        )
        self.ports: dict[Pair, int] = {}
        for name, port in self._answer().items():
            dialer, target = name.split(" ")
            self.ports[dialer, target] = port
        self._rules: dict[int, tuple[Pairs, Rule]] = {}
        self._last = 0

    def __repr__(self) -> str:
        return f"Links {'; '.join(f'{format_pairs(pairs)}: {rule}' for pairs, rule in self._rules.values())}"

    # Rules

    def add_rule(self, pairs: Iterable[Pair], **rule: Any) -> int:
        """Apply a Rule with the given fields to these links, and return its ID for `remove_rule`."""
        self._last += 1
        self._rules[self._last] = (frozenset(pairs), Rule(**rule))
        self._set(self._rules[self._last][0])
        return self._last

    def remove_rule(self, number: int) -> None:
        """Remove a rule if it still exists."""
        pairs, _ = self._rules.pop(number, (frozenset(), NO_FAULTS))
        self._set(pairs)

    def heal(self) -> None:
        """Remove all rules. Half-open connections stay half-open."""
        self._rules.clear()
        self._set(self.all)

    def _set(self, pairs: Pairs) -> None:
        by_rule: dict[Rule, list[Pair]] = {}
        for pair in pairs:
            by_rule.setdefault(self.rule(pair), []).append(pair)
        for rule, group in by_rule.items():
            self._call("set", links=group, rule=asdict(rule))

    def rule(self, pair: Pair) -> Rule:
        """Return the combination of all rules for a link."""
        return reduce(combine, (rule for pairs, rule in self._rules.values() if pair in pairs), NO_FAULTS)

    # Actions and statistics

    def cut(self, pairs: Iterable[Pair]) -> int:
        """Reset all connections on these links, and return their number."""
        return int(self._call("cut", links=list(pairs)))

    def replay(self, pairs: Iterable[Pair]) -> int:
        """Resend the frames of closed connections, and return their number."""
        return int(self._call("replay", links=list(pairs)))

    def processes(self, pids: Mapping[str, int]) -> None:
        """Set the members' process IDs, which identify dialers if `is_named` is false."""
        self._call("processes", pids=dict(pids))

    def counts(self) -> dict[str, int]:
        """Return the frame and connection counters."""
        return dict(self._call("counts"))

    def streams(self) -> dict[Pair, int]:
        """Return the number of streams on each link. A connection has one stream in each direction."""
        counts = self._call("connections")
        return {pair: counts[" ".join(pair)] for pair in self.all}

    def _call(self, name: str, **arguments: Any) -> Any:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"do": name, **arguments}) + "\n")
        self._process.stdin.flush()
        return self._answer()

    def _answer(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError(f"the proxies have ended with {self._process.wait(STOP_S)}")
        return json.loads(line)

    def close(self) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        self._process.stdout.close()
        try:
            self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def combine(one: Rule, other: Rule) -> Rule:
    """Combine two rules by taking the more severe value of each field."""
    fields: dict[str, Any] = {
        name: max(value, getattr(other, name))
        for name, value in asdict(one).items()
        if name not in ("bytes_per_second", "user_timeout_s")
    }
    rates = [rule.bytes_per_second for rule in (one, other) if rule.bytes_per_second]
    fields["bytes_per_second"] = min(rates, default=0)
    timeouts = [rule.user_timeout_s for rule in (one, other) if rule.blocks]
    known = [each for each in timeouts if each is not None]
    fields["user_timeout_s"] = min(known) if known else None if timeouts else NO_FAULTS.user_timeout_s
    return Rule(**fields)


def format_pairs(pairs: Iterable[Pair]) -> str:
    return " ".join(sorted(f"{a}>{b}" for a, b in pairs))


# Partition shapes


def both_ways(pairs: Iterable[Pair]) -> Pairs:
    pairs = frozenset(pairs)
    return pairs | {(b, a) for a, b in pairs}


def isolate(ids: Iterable[str], one: str) -> Pairs:
    """Return the links to and from `one`."""
    return frozenset(pair for pair in permutations(ids, 2) if one in pair)


def towards(ids: Iterable[str], one: str) -> Pairs:
    """Return the links to `one`. If they are blocked, it can send but not receive."""
    return frozenset((other, one) for other in ids if other != one)


def away_from(ids: Iterable[str], one: str) -> Pairs:
    """Return the links from `one`. If they are blocked, it can receive but not send."""
    return frozenset((one, other) for other in ids if other != one)


def between(one: str, other: str) -> Pairs:
    """Return the links between two members. All others still reach both."""
    return frozenset({(one, other), (other, one)})


def split(*groups: Iterable[str]) -> Pairs:
    """Return the links between different groups."""
    number = {id: count for count, group in enumerate(groups) for id in group}
    return frozenset(pair for pair in permutations(number, 2) if number[pair[0]] != number[pair[1]])


def bridge(ids: Iterable[str], one: str) -> Pairs:
    """Return the links between two halves of the cluster. `one` still reaches both halves."""
    others = sorted(id for id in ids if id != one)
    middle = len(others) // 2
    return split(others[:middle], others[middle:])
