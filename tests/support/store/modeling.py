"""What the tests that compare the store with a model share: a leader with a lagging follower, and strategies."""

from __future__ import annotations

import re
from collections import deque
from dataclasses import dataclass, field

import msgpack
from hypothesis import strategies as st

from kvnode.reply import CommandError, Reply, Status
from kvnode.store.command_table import resolve
from kvnode.store.evaluation import Evaluation
from kvnode.store.keyspace import KeySpace
from kvnode.store.limits import Limits
from tests.support.key_space import committed_content, content
from tests.support.store.hosts import new_evaluation

LIMITS = Limits(key_bytes_max=8, value_bytes_max=24)
NUMBERS = [
    b"0",
    b"-1",
    b"41",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"9223372036854775808",
    b"01",
    b" 1",
    b"x",
]


@dataclass
class Node:
    """A leader, and a follower that applies its records when the test says so."""

    evaluation: Evaluation = field(default_factory=lambda: new_evaluation(KeySpace(LIMITS)))
    follower: KeySpace = field(default_factory=lambda: KeySpace(LIMITS))
    records: deque[tuple[int, list]] = field(default_factory=deque)
    last_seq: int = 0

    def run(self, *args: bytes) -> Reply:
        """Evaluate one command and return the client's reply."""
        command = resolve(list(args))
        assert command.evaluate is not None
        first = len(self.evaluation.effects)
        try:
            reply = command.evaluate(self.evaluation, list(args))
        except CommandError as error:
            assert len(self.evaluation.effects) == first, "refused after it had taken effect"
            return repr(error)
        self.evaluation.finish(first)
        assert len(self.evaluation.effects) - first <= 1
        return reply.text if isinstance(reply, Status) else reply

    def log(self) -> None:
        if self.evaluation.effects:
            self.last_seq += len(self.evaluation.effects)
            self.records.append((self.last_seq, msgpack.packb(self.evaluation.mark_logged(self.last_seq))))

    def apply_one(self) -> None:
        if self.records:
            seq, record = self.records.popleft()
            self.follower.apply(msgpack.unpackb(record, use_list=False))
            self.evaluation.journal.commit(seq)
            assert committed_content(self.evaluation) == content(self.follower)


def is_int64(text: bytes) -> bool:
    return bool(re.fullmatch(rb"0|-?[1-9][0-9]*", text)) and -(2**63) <= int(text) < 2**63


def request(name: bytes, *args: st.SearchStrategy[bytes]) -> st.SearchStrategy[list[bytes]]:
    return st.tuples(st.just(name), *args).map(list)


def request_on(name: bytes, *args: st.SearchStrategy[bytes]) -> st.SearchStrategy[list[bytes]]:
    """Generate a request on one key or several."""
    several = st.lists(st.tuples(*args), min_size=1, max_size=3).map(
        lambda groups: [arg for group in groups for arg in group]
    )
    return several.map(lambda args: [name, *args])
