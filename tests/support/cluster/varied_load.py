"""Clients that use every data type, transactions, scripts, blocking pops and pub/sub, within cluster version 2.

Every write carries a unique token, so the final state shows how often it was applied.
"""

import threading
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from itertools import count

import redis

from tests.support.cluster.harness import HANG_S, eventually
from tests.support.cluster.load import NOT_APPLIED_CODES, WriteOutcomes, code_of

SCRIPT = "redis.call('HINCRBY', KEYS[2], 'calls', 1) return redis.call('RPUSH', KEYS[1], ARGV[1])"
PAUSE_S = 0.2
"""With a shorter pause, the leader's consumers take nearly every element, and `wait_for` waits long for the others."""
WRITES = {
    "string": lambda client, token: client.append("string", f"{token} "),
    "expiring": lambda client, token: client.set(f"expiring:{token}", token, ex=3600),
    "hash": lambda client, token: client.hset("hash", token, 1),
    "list": lambda client, token: client.rpush("list", token),
    "set": lambda client, token: client.sadd("set", token),
    "sorted": lambda client, token: client.zadd("sorted", {token: len(token) / 3}),
    "stream": lambda client, token: client.xadd("stream", {"token": token}),
    "script": lambda client, token: client.register_script(SCRIPT)(["script", "counts"], [token]),
    "multi": lambda client, token: client.pipeline().rpush("multi", token).set(token, 1, px=200).execute(),
    "jobs": lambda client, token: client.rpush("jobs", token),
    "moving": lambda client, token: client.rpush("moving", token),
    "publish": lambda client, token: client.publish("news", token),
}
CONSUMERS = {
    "pop": lambda client: list(client.blpop("jobs", 0.5) or ())[1:],
    "move": lambda client: list(filter(None, [client.blmove("moving", "moved", 0.5)])),
    "group": lambda client: [
        fields["token"]
        for _, entries in client.xreadgroup("group", "consumer", {"stream": ">"}, count=1, block=500)
        for _, fields in entries
    ],
}


class VariedLoad:
    """Background clients that use every data type.

    Each member has one writer, one subscriber and one of each consumer. They use database 1."""

    def __init__(self, cluster, more_steps=()):
        self._cluster = cluster
        self._outcomes = {kind: WriteOutcomes() for kind in WRITES}
        kinds = (*WRITES, *CONSUMERS, "message", *more_steps)
        self._seen = {(member, kind): [] for member in cluster.ids for kind in kinds}
        self._lost_replies = []
        self._faults = []
        self._numbers = count()
        self._stopping = threading.Event()
        self._client(cluster.ids[0]).xgroup_create("stream", "group", mkstream=True)
        steps = {"write": self._write, "message": self._listen} | dict.fromkeys(CONSUMERS, self._consume)
        steps.update(more_steps)
        self._threads = [
            threading.Thread(target=self._repeat, args=(step, member, kind))
            for member in cluster.ids
            for kind, step in steps.items()
        ]
        for thread in self._threads:
            thread.start()

    def _client(self, member):
        return self._cluster.client(member, db=1, decode_responses=True, protocol=2)

    def _repeat(self, step, member, kind):
        client = self._client(member)
        while not self._stopping.wait(PAUSE_S):
            try:
                with suppress(redis.ConnectionError):
                    client.ping()
                    step(client, member, kind)
            except Exception as error:
                if code_of(error) not in (*NOT_APPLIED_CODES, "UNKNOWN"):
                    self._faults.append(error)

    def _write(self, client, member, _):
        for kind, write in WRITES.items():
            token = f"{member}-{next(self._numbers)}"
            try:
                write(client, token)
            except redis.RedisError as error:
                self._outcomes[kind].take(token, None, error)
                raise
            self._outcomes[kind].take(token, None, None)
            self._seen[member, kind].append(token)

    def _consume(self, client, member, kind):
        try:
            self._seen[member, kind] += CONSUMERS[kind](client)
        except redis.RedisError as error:
            if code_of(error) not in NOT_APPLIED_CODES:
                self._lost_replies.append(kind)
            raise

    def _listen(self, client, member, kind):
        with client.pubsub(ignore_subscribe_messages=True) as subscription:
            subscription.subscribe("news")
            while not self._stopping.is_set():
                if message := subscription.get_message(timeout=0.2):
                    self._seen[member, kind].append(message["data"])

    def wait_for(self, more):
        """Wait until every kind of request has succeeded `more` times more at every member."""
        goals = {key: len(tokens) + more for key, tokens in self._seen.items()}
        for key, goal in goals.items():
            eventually(lambda: self._faults or len(self._seen[key]) >= goal, f"{key} makes progress")  # noqa: B023
        assert not self._faults

    def stop(self):
        self._stopping.set()
        for thread in self._threads:
            thread.join(HANG_S)
            assert not thread.is_alive()

    def _consumed(self, kind):
        return [token for member in self._cluster.ids for token in self._seen[member, kind]]

    def check(self, member):
        """Check that each acknowledged write was applied once, each unknown one at most once, and no other."""
        assert not self._faults
        client = self._client(member)
        stored = {name: client.lrange(name, 0, -1) for name in ("list", "script", "multi", "jobs", "moving")} | {
            "string": client.get("string").split(),
            "expiring": client.mget(client.keys("expiring:*")),
            "hash": client.hkeys("hash"),
            "set": client.smembers("set"),
            "sorted": client.zrange("sorted", 0, -1),
            "stream": [fields["token"] for _, fields in client.xrange("stream")],
        }
        stored["jobs"] += self._consumed("pop")
        stored["moving"] += client.lrange("moved", 0, -1)
        for kind, tokens in stored.items():
            outcomes = self._outcomes[kind]
            assert not Counter(tokens) - Counter([*outcomes.acknowledged, *outcomes.unknown]), kind
            # Below cluster version 3, a job is gone if the reply to its pop is lost.
            missing_max = self._lost_replies.count("pop") if kind == "jobs" else 0
            assert len(outcomes.acknowledged.keys() - tokens) <= missing_max, kind
        assert int(client.hget("counts", "calls")) == len(stored["script"])
        assert not Counter(self._consumed("move")) - Counter(client.lrange("moved", 0, -1))
        pending = stored["stream"][: client.xpending("stream", "group")["pending"]]
        assert not Counter(self._consumed("group")) - Counter(pending)
        self._check_messages(member)

    def _check_messages(self, member):
        """A subscriber misses messages while its node restarts, but gets none twice or out of order."""
        outcomes, numbers = self._outcomes["publish"], defaultdict(list)
        for token in self._seen[member, "message"]:
            if token not in outcomes.unknown:
                assert token in outcomes.acknowledged
                publisher, number = token.split("-")
                numbers[publisher].append(int(number))
        assert all(each == sorted(set(each)) for each in numbers.values())


@contextmanager
def varied_load(cluster, kind=VariedLoad):
    running = kind(cluster)
    try:
        yield running
    finally:
        running.stop()
