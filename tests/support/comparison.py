"""Runs commands in a leader's store and in Redis, and compares the bytes of their replies."""

import shlex
from random import Random

from kvnode.net.replies import RESP2, encode
from kvnode.versions import SUPPORTED
from tests.support.leader import Leader, words
from tests.support.recorded_redis import abbreviated, label_of

NOW_MS = 1_700_000_000_000
"""The store's time. Redis has the real time, so an absolute expiry time must be before this or in the far future."""


class Comparison:
    """Compares the replies of a leader's store with those of Redis.

    `redis` is the fixture `redis` or `live_redis`. The commands in `unordered` may list elements in any order."""

    def __init__(self, redis, protocol=RESP2, unordered=()):
        self.leader = Leader(version=SUPPORTED)
        self.leader.keyspace.now_ms = NOW_MS
        self._redis = redis
        self._protocol = protocol
        self._unordered = words(*unordered)
        redis.prepare("HELLO", protocol)

    def compare(self, *args):
        command = words(*args)

        def comparable(reply):
            is_unordered = command[0].upper() in self._unordered
            return abbreviated(b"\r\n".join(sorted(reply.split(b"\r\n"))) if is_unordered else reply)

        label = label_of(*command)
        expected = self._redis.observe(label, lambda server: comparable(server.run(*command)))
        reply = comparable(encode(self.leader.execute(*command), self._protocol))
        assert reply == expected, f"{label}: kvnode answers {reply}, Redis {expected}"

    def compare_lines(self, lines):
        """`lines` is a text or a list of requests, which are quoted as in a shell."""
        for line in lines.strip().splitlines() if isinstance(lines, str) else lines:
            self.compare(*shlex.split(line))
        self.leader.assert_state_is_reproducible()

    def compare_random(self, request, count):
        """Compare random requests. In between, run others only in the store, and roll them back."""
        random = Random(self._protocol)
        for _ in range(count // 20):
            for _ in range(20):
                self.compare(*request(random))
            self.leader.assert_state_is_reproducible()
            for _ in range(5):
                self.leader.execute(*request(random))
            self.leader.roll_back()


def compare_short_commands(redis, lines, protocol=RESP2, unordered=()):
    """Compare requests that the store must answer at once, not in slices."""
    both = Comparison(redis, protocol, unordered)
    both.compare_lines(lines)
    assert both.leader.sliced_commands == 0
