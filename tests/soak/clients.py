"""The soak test's clients. They use ever new names, but keep the amount of data constant.

Each client is a generator that yields its pause in seconds. No node stops, so every error reply is a failure.
"""

from collections import Counter, deque
from itertools import count
from random import Random

TTL_S_MAX = 70
"""The leader indexes only the expiry times of the next minute at once."""
KEPT_ROUNDS = 120
VISITORS = 10
LIBRARY = "#!lua name=soak\nredis.register_function('touch', function(keys) return redis.call('DUMP', keys[1]) end)"


class Clients:
    """The clients of one node."""

    def __init__(self, cluster, id):
        self.done = Counter()
        self._cluster, self._id = cluster, id
        self._random = Random(id)
        self._stream, self._counter = f"stream:{id}", f"count:{id}"
        self._client = cluster.client(id, protocol=2)
        self._neighbor = cluster.client(cluster.ids[cluster.ids.index(id) - 1], protocol=2)
        self._client.function_load(LIBRARY, replace=True)
        self._client.xgroup_create(self._stream, "workers", mkstream=True)
        self._cursor = self._client.execute_command("CHANGES", "$")[0]

    def producers(self):
        return [self._write_collections(), self._write_transactions(), self._visit()]

    def consumers(self):
        return [self._work(), self._follow()]

    def have_consumed_all(self):
        return self.done["transactions"] == self.done["stream jobs"] == self.done["feed changes"]

    def _write_collections(self):
        """A key either expires or is deleted. Halfway through, it is read and changed."""
        pipeline = self._client.pipeline(transaction=False)
        for number in count():
            new, used, old = (f"{self._id}:{number - age}" for age in (0, KEPT_ROUNDS // 2, KEPT_ROUNDS))
            members = [self._random.randrange(10**9) for _ in range(self._random.choice((2, 5, 10, 40)))]
            fields, ttl_s = dict.fromkeys(members, 1), self._random.randint(1, TTL_S_MAX)
            pipeline.hset(f"h:{new}", mapping=fields).rpush(f"l:{new}", *members).sadd(f"s:{new}", *members)
            pipeline.zadd(f"z:{new}", fields).xadd(f"x:{new}", fields).pfadd(f"p:{new}", *members[:3])
            pipeline.hsetex(f"f:{new}", mapping=fields, ex=ttl_s).hexpire(f"f:{new}", 1, members[0])
            pipeline.hsetex("sessions", new, 1, ex=ttl_s).set(f"page:{new}", self._random.randbytes(10_000), ex=3)
            for kind in "hlszxp" if number % 3 == 0 else "":
                pipeline.expire(f"{kind}:{new}", ttl_s)
            pipeline.hgetall(f"h:{used}").lpop(f"l:{used}").spop(f"s:{used}").zpopmin(f"z:{used}")
            pipeline.pfcount(f"p:{used}").fcall("touch", 1, f"x:{used}").publish(f"news:{new}", new)
            pipeline.delete(*(f"{kind}:{old}" for kind in "hlszxp"))
            if number % 6 == 5:
                pipeline.execute()
                self.done["keys"] += 6 * 8
                yield 3

    def _write_transactions(self):
        for first in count(1, 5):
            pipeline, numbers = self._client.pipeline(transaction=False), range(first, first + 5)
            for number in numbers:
                pipeline.execute_command("MULTI").incr(self._counter).xadd(self._stream, {"number": number})
                pipeline.execute_command("EXEC").ping()
            counts = [reply[0] for reply in pipeline.execute()[3::5]]
            assert counts == list(numbers), f"the transactions {numbers} counted {counts}"
            self.done["transactions"] += len(numbers)
            yield 2

    def _work(self):
        for consumer in count():
            pipeline = self._neighbor.pipeline(transaction=False)
            for _, jobs in self._neighbor.xreadgroup("workers", consumer, {self._stream: ">"}, block=2000):
                for id, fields in jobs:
                    self._count("stream jobs", fields[b"number"])
                    pipeline.xack(self._stream, "workers", id).xdel(self._stream, id)
            pipeline.xgroup_delconsumer(self._stream, "workers", consumer).execute()
            yield 0

    def _follow(self):
        """The cursor alternates between two nodes."""
        while True:
            for client in self._client, self._neighbor:
                request = "CHANGES", self._cursor, "PREFIX", self._counter, "BLOCK", 2000
                self._cursor, changes = client.execute_command(*request)
                for *_, value in changes:
                    self._count("feed changes", value)
                yield 0

    def _count(self, kind, number):
        assert int(number) == self.done[kind] + 1, f"{kind} of {self._id}: {int(number)} follows {self.done[kind]}"
        self.done[kind] += 1

    def _visit(self):
        """A visitor leaves without cleaning up. It stays for seconds, so that the garbage collector may freeze it."""
        visitors = deque()
        for number in count():
            name = f"visitor:{self._id}:{number}"
            visits = (
                f"CLIENT SETNAME {name}\nGET {name}\nSCAN 0",
                f"SUBSCRIBE {name}\nPSUBSCRIBE news:* {name}*",
                f"BRPOP queue:{name} 0",
                f"XREAD BLOCK 0 STREAMS {name} $",
                f"WATCH {name}\nMULTI\nSET {name} 1",
                f"HELLO 3\nCLIENT TRACKING ON\nGET {name}",
                f"CHANGES $ PREFIX {name} BLOCK 0",
                "CHANGES 0 COUNT 10",
            )
            visitors.append(self._cluster.connect(self._id))
            visitors[-1].send(f"{visits[number % len(visits)]}\n".encode())
            if len(visitors) > VISITORS:
                visitors.popleft().close()
            self.done["connections"] += 1
            yield 0.5
