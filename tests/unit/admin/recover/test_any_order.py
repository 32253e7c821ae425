"""An application keeps running while operators on two machines repeat, narrow and interrupt their recoveries."""

from collections import Counter
from itertools import count
from random import Random

import pytest

from kvclient.migration.servers.server import Interrupted, Server
from kvnode.admin.recover import markers, values
from kvnode.admin.recover.writing import merging
from tests.support.cli.recovering import recover, seq_of
from tests.support.cli.running import run
from tests.support.forms import size


class Application:
    """Each job has an id in a queue or a schedule, and a key with its data."""

    def __init__(self, client, random):
        self.client, self.random, self.ids = client, random, count()
        self.sent, self.finished = Counter(), Counter()

    def produce(self):
        id, pipeline = b"%d" % next(self.ids), self.client.pipeline()
        queue = self.random.choice("ab")
        pipeline.hset(b"%b:job:%b" % (queue.encode(), id), "data", id)
        if self.random.random() < 0.3:
            pipeline.zadd(f"{queue}:schedule", {id: 1})
        else:
            pipeline.lpush(f"{queue}:queue", id)
        pipeline.execute()
        self.sent[id] += 1

    def work(self, queue):
        ids = [self.client.rpop(f"{queue}:queue"), *dict(self.client.zpopmin(f"{queue}:schedule"))]
        for id in filter(None, ids):
            key = f"{queue}:job:{id.decode()}"
            self.finished[self.client.pipeline().hget(key, "data").delete(key).execute()[0]] += 1
        return any(ids)

    def step(self):
        if self.random.random() < 0.4:
            self.produce()
        else:
            self.work(self.random.choice("ab"))

    def mistake(self):
        client = self.client
        while client.llen("a:queue") < 8:
            self.produce()
        self.random.choice(
            [
                client.flushall,
                lambda: client.delete(*client.keys("a:*")),
                lambda: client.ltrim("a:queue", 1, 2),
                lambda: client.pipeline().lpop("a:queue", 99).zremrangebyrank("b:schedule", 1, -1).execute(),
            ]
        )()
        return seq_of(client)


@pytest.mark.parametrize("seed", range(size(2, 10, long=100)))
def test_every_job_runs_once(client, monkeypatch, tmp_path, seed):
    def disturbed(server, db, commands, bytes_max=None):
        if not commands[-1].endswith(b"EXEC\r\n"):
            return exchange(server, db, commands, bytes_max)
        application.step()
        if random.random() < 0.05:
            raise KeyboardInterrupt
        replies = exchange(server, db, commands)
        if random.random() < 0.2:
            raise random.choice([KeyboardInterrupt, Interrupted])
        return replies

    random, exchange = Random(seed), Server.exchange
    application, interrupted = Application(client, random), []
    monkeypatch.setattr(merging, "PIECE_ELEMENTS", 2)
    monkeypatch.setattr(values, "BATCH_WEIGHT", 1500)
    for _ in range(3):
        seq = application.mistake()
        with monkeypatch.context() as careless:
            careless.setattr(Server, "exchange", disturbed)
            for _ in range(5):
                application.step()
                machine = str(tmp_path / random.choice(["state", "another machine"]))
                careless.setenv("XDG_STATE_HOME", machine)
                options = random.choice([[], ["--merge"]]) + random.choice([[], ["--match", "a:*"], ["--db", "0"]])
                result = run("recover", "--undo", str(seq), "--yes", *options)
                assert result.exit_code in (0, 130), result.output
                if result.exit_code:
                    interrupted.append((machine, seq, options))
        recover("--undo", seq, "--yes", "--merge")
    while application.work("a") or application.work("b"):
        pass
    assert application.finished == application.sent

    # A run that was interrupted after its last write keeps its marker until it is repeated, or the marker expires.
    assert all(markers.run_of(key) and client.ttl(key) > 0 for key in client.scan_iter())
    for machine, seq, options in interrupted:
        monkeypatch.setenv("XDG_STATE_HOME", machine)
        recover("--undo", seq, "--yes", *options)
    assert client.keys() == []
