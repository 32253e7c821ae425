"""Injects random faults into random nodes while clients write.

No acknowledged write may be lost, nodes may exit only in documented ways, and all nodes must converge once the disks
work again.

KVNODE_TEST_FAULT_ROUNDS sets the number of rounds, and KVNODE_TEST_SEED selects the faults.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from pathlib import Path

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.load import WriteOutcomes, load
from tests.support.cluster.recovery import check_everywhere
from tests.support.faults import corruption
from tests.support.faults.cluster import EXIT_DISK_FAILED, EXIT_REFUSED, KILLED, SHORT_TIMEOUTS, WRITERS, FaultyCluster
from tests.support.faults.fixtures import MakeFaulty

ROUNDS = int(os.environ.get("KVNODE_TEST_FAULT_ROUNDS", "3"))
SEED = os.environ.get("KVNODE_TEST_SEED", "faults")

OPERATIONS = ["open", "pread", "pwrite", "fsync", "fdatasync", "sync", "ftruncate", "rename", "unlink", "mkdir", "*"]
PATHS = [".log", ".log.tmp", "mark", "ballot", "identity", "discarded", "/", "*"]
EFFECTS = [
    "EIO",
    "EIO lose",
    "ENOSPC",
    "EDQUOT",
    "EROFS",
    "short={n} ENOSPC",
    "delay_ms={n}",
    "delay_ms=700",
    "crash=before lose",
    "crash=after lose",
    "short={n} crash=after",
]


def random_rules(rng: random.Random) -> str:
    def rule() -> str:
        when = rng.choice(["n", "n", "from"]) + f"={rng.randrange(1, rng.choice((3, 30)))}"
        effect = rng.choice(EFFECTS).format(n=rng.randrange(60))
        return f"{rng.choice(OPERATIONS)} {rng.choice(PATHS)} {when} {effect}"

    return " | ".join(rule() for _ in range(rng.choice((1, 1, 2, 4))))


def corrupt_randomly(directory: Path, rng: random.Random) -> str:
    """Corrupt the data directory in a way that peers can repair, and return a description."""
    path = rng.choice(corruption.segments(directory))
    kind = rng.choice(["bytes", "bytes", "metadata", "segment", "end"])
    if kind == "bytes":
        for _ in range(rng.choice((1, 1, 10))):
            corruption.flip(path, rng.randrange(path.stat().st_size))
    elif kind == "metadata":
        path = directory / rng.choice(["mark", "ballot", "identity"])
        corruption.flip(path, rng.randrange(path.stat().st_size))
    elif kind == "segment":
        path.unlink()
    else:
        with path.open("r+b") as file:
            file.truncate(rng.randrange(path.stat().st_size))
    return f"{kind} of {path.name} damaged"


def within(seconds: float, condition: Callable[[], object]) -> bool:
    try:
        return bool(eventually(condition, "it need not happen", seconds))
    except AssertionError:
        return False


def test_acknowledged_writes_survive_random_disk_faults(make_faulty: MakeFaulty) -> None:
    cluster = make_faulty(segment_bytes=16384, **SHORT_TIMEOUTS)  # The longest delay must outlast an election timeout.
    started(cluster)
    rng = random.Random(SEED)
    results = WriteOutcomes()
    for number in range(ROUNDS):
        events: list[str] = []
        try:
            with load(cluster, f"round{number}:", value_bytes=rng.choice((0, 500)), **WRITERS) as writers:
                writers.wait_for(10)
                run_round(cluster, rng, events)
                writers.wait_for(20)
                part = writers.stop()
            results.acknowledged |= part.acknowledged
            results.refused |= part.refused
            results.faults += part.faults
            cluster.wait_until_all_vote()
            check_everywhere(cluster, results)
            for id in cluster.ids:
                assert "Traceback" not in cluster.log_text(id), f"{id} logged a traceback"
        except BaseException as error:
            error.add_note(f"seed {SEED}, round {number}: {events}")
            raise


def run_round(cluster: FaultyCluster, rng: random.Random, events: list[str]) -> None:
    """Inject faults on some nodes, and restart those that exit. A restart may meet new faults or a corrupt file."""
    for id in rng.sample(cluster.ids, rng.choice((1, 2, 3))):
        rules = random_rules(rng)
        events.append(f"{id}: {rules}")
        cluster.inject_faults(id, rules)
    within(rng.choice((0.3, 1.0)), lambda: len(cluster.running) < 2)
    check_exit_codes(cluster, (KILLED, EXIT_DISK_FAILED), events)
    cluster.kill(*(id for id in rng.sample(cluster.ids, rng.choice((0, 0, 1, 2, 3))) if id in cluster.running))
    exited = [id for id in cluster.ids if id not in cluster.running]
    events.append(f"ended: {exited}")
    if exited and rng.random() < 0.7:
        events.append(f"{exited[0]}: {corrupt_randomly(cluster.data(exited[0]), rng)}")
    for id in exited:
        rules = random_rules(rng)
        if rng.random() < 0.5:
            events.append(f"{id} at start: {rules}")
            cluster.inject_faults(id, rules)
        else:
            cluster.clear_faults(id)
    cluster.launch(*exited)
    within(rng.choice((0.5, 1.5)), lambda: len(cluster.running) < 3)
    for id in cluster.ids:
        cluster.clear_faults(id)
    for id in cluster.ids:  # A node may be about to exit.
        eventually(lambda: id not in cluster.running or cluster.maybe_info(id), f"{id} serves or ends")  # noqa: B023
    check_exit_codes(cluster, (KILLED, EXIT_DISK_FAILED, EXIT_REFUSED), events)
    cluster.start()


def check_exit_codes(cluster: FaultyCluster, codes: tuple[int, ...], events: list[str]) -> None:
    for id in cluster.ids:
        if id not in cluster.running:
            code = cluster.wait_for_exit(id)
            events.append(f"{id} ended with {code}")
            assert code in codes, cluster.log_text(id)[-3000:]
