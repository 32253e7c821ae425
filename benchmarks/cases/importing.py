"""Measures `kvclient import` against `redis-cli --pipe`, which sends the same keys as ready-made commands.

Each measurement fills a new cluster. All ways of loading a data set must give the same key count, and the same values
and expiry times in a sample. After the import of a file, FLUSHALL deletes the keys and `kvnode recover` is timed.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.ask import ask
from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.keys import key_name, value_length
from benchmarks.load import LoadError
from benchmarks.results import Sample
from benchmarks.systems.processes import HOST, Servers
from kvclient import KVClient
from kvclient.wire import pack

SECONDS_MAX = 1800.0
SAMPLE_KEYS = 1000
EXPIRY_MS = 4_000_000_000_000
Command = tuple[str | int, ...]


def strings(number: int) -> Iterator[Command]:
    yield "SET", key_name(number), "v" * value_length(number)


def mixed(number: int) -> Iterator[Command]:
    """Half of the keys are hashes of five fields, and half of each type have a TTL."""
    key, has_ttl = key_name(number), number % 4 < 2
    if number % 2:
        yield "SET", key, "v" * value_length(number), *(("PXAT", EXPIRY_MS + number) if has_ttl else ())
        return
    yield "HSET", key, *(word for at in range(5) for word in (f"field{at}", "v" * value_length(number + at, 12)))
    if has_ttl:
        yield "PEXPIREAT", key, EXPIRY_MS + number


DATA_SETS: dict[str, Callable[[int], Iterator[Command]]] = {"strings": strings, "mixed": mixed}


def measure(bench: Bench) -> Measured:
    for name in DATA_SETS:
        redis = bench.redis(f"redis-{name}", replicas=0)
        if redis is None or shutil.which("redis-cli") is None:
            return
        with redis:
            yield from _measure(bench, name, redis)


def _measure(bench: Bench, name: str, redis: Servers) -> Iterator[Sample]:
    commands, export = bench.home / f"{name}.resp", bench.home / f"{name}.jsonl"
    with commands.open("wb") as file:
        for number in range(bench.keys):
            file.writelines(map(pack, DATA_SETS[name](number)))
    time_pipe(redis.ports["master"], commands)
    sources = {"redis": f"redis://{HOST}:{redis.ports['master']}", "jsonl": str(export)}
    samples = set()

    def checked(port: int, way: str, number: int, seconds: float) -> Sample:
        samples.add(_sample(port, bench.keys))
        if int(ask(port, "DBSIZE")) != bench.keys or len(samples) > 1:
            raise LoadError(f"import: the cluster has the wrong keys after loading {name} from {way}")
        return Sample(f"{name}/{bench.keys}", way, number, {"seconds": seconds})

    for number in range(bench.rounds):
        for way in in_turn(["pipe", *sources], number):  # In round 0, "pipe" is first and provides the export.
            with bench.kvnode(f"{name}-{way}-{number}") as cluster:
                port = cluster.ports[cluster.leader()]
                seconds = (
                    time_pipe(port, commands) if way == "pipe" else time_kvclient(port, bench, "import", sources[way])
                )
                found = [checked(port, way, number, seconds)]
                if way == "jsonl":
                    found.append(checked(port, "recover", number, time_recovery(port, cluster.home)))
                if not export.exists():
                    time_kvclient(port, bench, "export", str(export))
            shutil.rmtree(cluster.home)
            yield from found


def _sample(port: int, keys: int) -> tuple[object, ...]:
    """DEBUG DIGEST of a million keys would time out. The step is odd, so that the sample has every kind of key."""
    names = map(key_name, range(0, keys, keys // SAMPLE_KEYS | 1))
    with KVClient(f"{HOST}:{port}") as client:
        return tuple(client.command(command, name) for name in names for command in ("DUMP", "PEXPIRETIME"))


def time_pipe(port: int, commands: Path) -> float:
    with commands.open("rb") as file:
        return _seconds(["redis-cli", "-h", HOST, "-p", str(port), "--pipe"], commands.parent, file.fileno())


def time_kvclient(port: int, bench: Bench, *arguments: str) -> float:
    return _seconds([sys.executable, "-m", "kvclient", "--node", f"{HOST}:{port}", *arguments], bench.home)


def time_recovery(port: int, home: Path) -> float:
    ask(port, "FLUSHALL")
    kvnode = "env", f"XDG_STATE_HOME={home.resolve()}", sys.executable, "-m", "kvnode"
    return _seconds([*kvnode, "recover", "--node", f"{HOST}:{port}", "--undo", "flush", "--yes"], home)


def _seconds(command: list[str], directory: Path, stdin: int = subprocess.DEVNULL) -> float:
    """Return how long a program runs, including its startup."""
    begin = time.monotonic()
    done = subprocess.run(
        command, stdin=stdin, cwd=directory, capture_output=True, text=True, timeout=SECONDS_MAX, check=False
    )
    if done.returncode:
        raise LoadError(f"{' '.join(command)} failed: {(done.stdout + done.stderr)[-500:].strip()}")
    return time.monotonic() - begin
