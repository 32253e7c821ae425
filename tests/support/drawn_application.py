"""A small application whose key names, ids and queue are drawn from a seed, and which remembers what it has done.

It has jobs with a schedule, users, sessions and statistics. Every job, user and session has a token that occurs once.
"""

from collections import Counter
from itertools import count

ID_SHAPES = "random", "counter", "far counter", "blocks", "offset", "field", "field among text", "score"
STORAGES = "hash", "string", "field"
WORKERS = "pop", "move", "trim", "read and delete", "lowest"
PAGES, VISITORS = 4, 12


class Application:
    def __init__(self, tools, random):
        self.tools, self.random, self.tokens = tools, random, count(1)
        self.db = random.choice([0, 0, 2])
        self.client = tools.client(db=self.db, decode_responses=True)
        self.prefix = random.choice(["shop:", "{shop}:", "", "app.v2/", "t7-"])
        self.separator = random.choice("::/-.")
        self.id_shape, self.storage, self.worker = map(random.choice, (ID_SHAPES, STORAGES, WORKERS))
        self.data_ttl_s = random.choice([None, 86400]) if self.storage != "field" else None
        self.schedules_at_once, self.has_statistics = random.random() < 0.5, random.random() < 0.6
        self.cache = random.choice([None, None, "database", "volatile"])
        if self.cache == "database":
            self.client.execute_command("CONFIG CLUSTERSET cache_databases 1")
        elif self.cache == "volatile":
            self.client.execute_command("CONFIG CLUSTERSET maxmemory_policy volatile-lru")
        self.queue, self.schedule, self.active = self.key("todo"), self.key("later"), self.key("doing")
        self.takes_ids = True
        self.jobs, self.users = {}, {}
        """The key with the data of each token."""
        self.runs = Counter()
        self.sessions = {}
        """For each key, its token or None, and the seq of that write."""
        self.unseen = set()
        """The jobs and sessions that were acknowledged or ended while their keys were missing."""
        self._blocks, self._held = {}, None

    def __repr__(self):
        shown = "db", "prefix", "separator", "id_shape", "storage", "data_ttl_s", "worker", "schedules_at_once", "cache"
        return ", ".join(f"{name}={getattr(self, name)!r}" for name in shown)

    def key(self, *parts):
        return self.prefix + self.separator.join(map(str, parts))

    def seq(self):
        return self.client.info("raft")["commit_seq"]

    # Ids

    def counter_key(self, kind):
        if self.id_shape in ("field", "field among text", "score"):
            return self.key("numbers")
        return f"highest_{kind}" if self.id_shape == "far counter" else self.key(kind, "n")

    def new_id(self, kind):
        client, key, shape = self.client, self.counter_key(kind), self.id_shape
        if shape == "random":
            return self.random.randbytes(6).hex()
        if shape == "blocks":
            if not self._blocks.get(kind):
                last = client.incrby(key, 5)
                self._blocks[kind] = [*range(last, last - 5, -1)]
            return self._blocks[kind].pop()
        if shape == "score":
            return int(client.zincrby(key, 1, kind))
        if shape == "field among text":
            client.hsetnx(key, "owner", "the shop")
        elif shape == "offset":
            client.setnx(key, 1000)
        return client.hincrby(key, kind) if shape.startswith("field") else client.incr(key)

    def forget_blocks(self):
        """Do what a restart does. Otherwise an unused block and a restarted counter collide without any recovery."""
        self._blocks.clear()

    # Jobs

    def data_key(self, id):
        return self.key("payloads") if self.storage == "field" else self.key("job", id)

    def produce(self):
        id, token = self.new_id("job"), f"job {next(self.tokens)}"
        self.jobs[token] = key = self.data_key(id)
        pipeline = self.client.pipeline()
        if self.storage == "string":
            pipeline.set(key, token)
        else:
            pipeline.hset(key, id if self.storage == "field" else "data", token)
        if self.data_ttl_s:
            pipeline.expire(key, self.data_ttl_s)
        if self.random.random() < 0.25:
            pipeline.zadd(self.schedule, {id: self.tools.wall_ms() + self.random.choice([500, 20_000])})
        else:
            self._enqueue(pipeline, id)
        pipeline.execute()

    def _enqueue(self, client, id):
        if self.worker == "lowest":
            client.zadd(self.queue, {id: self.tools.wall_ms()})
        else:
            client.rpush(self.queue, id)

    def move_due(self, client, until_ms):
        if due := client.zrangebyscore(self.schedule, 0, until_ms):
            pipeline = client.pipeline(transaction=self.schedules_at_once).zremrangebyscore(self.schedule, 0, until_ms)
            for id in due:
                self._enqueue(pipeline, id)
            pipeline.execute()

    def work(self, client):
        """Do one step, and return whether there was one."""
        if self.worker == "move":
            return self._work_with_acknowledgment(client)
        if self.worker == "pop":
            ids = [*filter(None, [client.lpop(self.queue)])]
        elif self.worker == "lowest":
            ids = [*dict(client.zpopmin(self.queue))]
        elif self.worker == "trim":
            ids = client.pipeline().lrange(self.queue, 0, 2).ltrim(self.queue, 3, -1).execute()[0]
        else:
            ids = client.pipeline().lrange(self.queue, 0, -1).delete(self.queue).execute()[0]
        for id in ids:
            self._run(client, id)
            self._delete_data(client, id)
        return bool(ids)

    def _work_with_acknowledgment(self, client):
        if self._held:
            (id, token), self._held = self._held, None
            pipeline, current = client.pipeline().lrem(self.active, 1, id), self._read(client, id)
            self._delete_data(pipeline, id)
            if not all(pipeline.execute()) or current != token:  # A new job may have got this id.
                self.unseen |= {token, current}
        elif id := client.lmove(self.queue, self.active, "LEFT", "RIGHT"):
            self._held = id, self._run(client, id)
        return bool(id)

    def _read(self, client, id):
        if self.storage == "string":
            return client.get(self.data_key(id))
        return client.hget(self.data_key(id), id if self.storage == "field" else "data")

    def _run(self, client, id):
        """A worker drops a job that has no data."""
        if token := self._read(client, id):
            self.runs[token] += 1
        return token

    def _delete_data(self, client, id):
        client.hdel(self.data_key(id), id) if self.storage == "field" else client.delete(self.data_key(id))

    def finish_held_job(self):
        if self._held:
            self.work(self.client)

    def drain(self, client):
        """Run every job, including those that no worker has acknowledged."""
        self.finish_held_job()
        self.move_due(client, "inf")
        while self.worker == "move" and client.lmove(self.active, self.queue, "LEFT", "RIGHT"):
            pass
        while self.work(client):
            pass

    # The rest

    def sign_up(self):
        id, token = self.new_id("user"), f"user {next(self.tokens)}"
        self.users[token] = key = self.key("user", id)
        self.client.hset(key, mapping=dict.fromkeys(["name", *self.random.sample(["card", "phone", "city"], 1)], token))

    def visit(self):
        key = self.key("session", f"v{self.random.randrange(VISITORS)}")
        if self.random.random() < 0.6:
            token = f"session {next(self.tokens)}"
            self.client.set(key, token)
            self.sessions[key] = token, self.seq()
            self.unseen.discard(key)
        elif self.client.delete(key):
            self.sessions[key] = None, self.seq()
        elif self.sessions.get(key, (None,))[0]:
            self.unseen.add(key)

    def count(self):
        page = self.random.randrange(PAGES)
        self.client.pipeline().incr(limit := self.key("limit", page)).expire(limit, 60).execute()
        if self.has_statistics:
            self.client.incr(self.key("views", page)) if page else self.client.hincrby(self.key("views"), "all")

    def use_cache(self):
        cache = self.tools.client(db=1)
        cache.flushdb() if self.random.random() < 0.3 else cache.set(f":1:page:{self.random.randrange(PAGES)}", "html")
        cache.close()

    def step(self):
        steps = {self.visit: 3, self.count: 1, self.use_cache: self.cache == "database"}
        steps[lambda: self.work(self.client)] = 1 if self.worker in ("trim", "read and delete") else 3
        steps[lambda: self.move_due(self.client, self.tools.wall_ms())] = 1
        if self.takes_ids:
            steps |= {self.produce: 3, self.sign_up: 1}
        self.random.choices([*steps], [*steps.values()])[0]()

    def run(self, steps, seconds):
        for _ in range(steps):
            self.step()
            self.tools.sleep(seconds / steps)
