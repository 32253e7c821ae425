"""Inputs that could overflow a cache or collide in a hash table, each beside a harmless one of the same size.

The store runs without a node. The counts below are for the default `--keys` of 1,000,000, and scale with it.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from benchmarks.bench import Bench, Measured
from benchmarks.results import Sample
from benchmarks.store.leader import Leader, Request, cpu_seconds
from kvnode.store.commands.scripts import LOAD
from kvnode.store.script_sources import sha_of

LABELS = {  # workload: what is measured, and its baseline
    "pfcount": ("PFCOUNT of 2,000 unchanged counters of 12 KB", "GET of the same keys"),
    "fcall": ("3,000 FCALLs of 300 libraries of 10 KB in turn", "One library"),
    "evalsha": ("EVALSHA of 3,000 scripts of 1 KB in turn", "One script"),
    "lmove": ("A script that lists and moves 50,000 similar jobs of 1 KB", "Random jobs"),
    "argv": ("A script that pushes the same jobs from ARGV", "Random jobs"),
}
PUSH = b"for i = 1, #ARGV do redis.call('RPUSH', 'a', ARGV[i]) end"
MOVE = b"for _ in ipairs(redis.call('LRANGE', 'a', 0, -1)) do redis.call('LMOVE', 'a', 'b', 'LEFT', 'RIGHT') end"
HELPER = b"function M.h%d(key, a) local v = redis.call('HGET', key, 'f%d') return v and tonumber(v) or a end\n"


def measure(bench: Bench) -> Measured:
    """Each workload has a `measured` and a `baseline` sample."""
    for work, *pair in compare(bench.keys / 1_000_000):
        for system, seconds in zip(("measured", "baseline"), pair, strict=True):
            yield Sample(work, system, 0, {"seconds": seconds})


def compare(scale: float) -> Iterator[tuple[str, float, float]]:
    counters, libraries, scripts, jobs = (range(max(1, int(scale * count))) for count in (2_000, 300, 3_000, 50_000))
    yield "pfcount", *_counters([b"counter:%d" % number for number in counters])

    form = b"#!lua name=lib%d\n%b redis.register_function('f%d', function() return M.h1('k', 1) end)"
    loads = [[b"FUNCTION", b"LOAD", form % (number, _helpers(100, number), number)] for number in libraries]
    yield "fcall", *_in_turn(loads, [[b"FCALL", b"f%d" % number, b"0"] for number in libraries] * 10)
    sources = [_helpers(10, number) + b"return M.h1('k', 1)" for number in scripts]
    calls = [[b"EVALSHA", sha_of(source), b"0"] for source in sources]
    yield "evalsha", *_in_turn([[LOAD, source] for source in sources], calls)

    random = Random(0)
    similar = _jobs([b'{"id":"%06d","data":"%b"}' % (number, b"x" * 999) for number in jobs])
    yield from zip(("argv", "lmove"), similar, _jobs([random.randbytes(1024) for _ in jobs]), strict=True)


def _helpers(count: int, variant: int) -> bytes:
    return b"local M = {}\n" + b"".join(HELPER % (number, variant) for number in range(count))


def _seconds(leader: Leader, requests: list[Request]) -> float:
    def run() -> None:
        for request in requests:
            leader.ask(*request)

    seconds = cpu_seconds(run)
    leader.commit()
    return seconds


def _warm_seconds(leader: Leader, requests: list[Request]) -> float:
    return min(_seconds(leader, requests) for _ in range(3))


def _counters(keys: list[bytes]) -> tuple[float, float]:
    leader = Leader()
    leader.ask(b"PFADD", b"dense", *(b"%d" % number for number in range(5_000)))
    for key in keys:
        _seconds(leader, [[b"COPY", b"dense", key], [b"PFADD", key, key, key + b"!"]])
    counting, getting = (_warm_seconds(leader, [[name, key] for key in keys]) for name in (b"PFCOUNT", b"GET"))
    return counting, getting


def _in_turn(loads: list[Request], calls: list[Request]) -> tuple[float, float]:
    many, one = Leader(), Leader()
    _seconds(many, loads)
    _seconds(one, loads[:1])
    return _warm_seconds(many, calls), _warm_seconds(one, calls[:1] * len(calls))


def _jobs(jobs: list[bytes]) -> tuple[float, float]:
    leader = Leader()
    return _seconds(leader, [[b"EVAL", PUSH, b"0", *jobs]]), _seconds(leader, [[b"EVAL", MOVE, b"0"]])
