"""Runs `kvnode archive`, `recover` and `branch` through the faults of a mixed run."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import cycle
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.history.archive.contents import Batch
from kvnode.admin.history.archive.histories import location_of
from kvnode.admin.history.archive.stores.directory import DirectoryStore
from kvnode.log.record import encode
from tests.support.cluster.harness import HANG_S, Cluster, eventually, node_environment, parse_info, program
from tests.torture.checks import require
from tests.torture.mixed.application import RECONNECT_S
from tests.torture.mixed.cluster import ChangingCluster
from tests.torture.mixed.connection import Connection

DATABASE = 2
KEYS = 200
USE_BRANCH = f"""
import os, sys, redis
client = redis.Redis.from_url(os.environ["REDIS_URL"], single_connection_client=True)
client.select({DATABASE})
values = client.mget(f"{{sys.argv[1]}}:{{number}}" for number in range({KEYS}))
assert values == [b"old %d" % number for number in range({KEYS})], values
client.flushall()
"""
"""Checks the deleted keys in a branch. Then it deletes everything, which the cluster's checks must not notice."""


def _collections(prefix: str) -> list[str]:
    return [f"{prefix}:{kind}" for kind in ("list", "hash", "set", "zset")]


def _elements(prefix: str) -> list[bytes]:
    """With shared elements, one group's list would seem to name the lost fields of another, which is a conflict."""
    return [f"{prefix}-{number:03}".encode() for number in range(200)]


class Backups:
    """Each tool writes its output to a file such as archive.out."""

    def __init__(self, cluster: ChangingCluster, counts: Counter[str]) -> None:
        self._cluster, self._counts = cluster, counts
        self._location = str(cluster.directory / "archive")
        self._archivers: list[subprocess.Popen[bytes]] = []
        self._intervals = cycle(("1s", "3s"))
        self._processes: list[subprocess.Popen[bytes]] = []

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()

    def _launch(self, tool: str, *arguments: str) -> subprocess.Popen[bytes]:
        directory = self._cluster.directory
        environment = node_environment() | {"XDG_STATE_HOME": str(directory / "state"), "TMPDIR": str(directory)}
        command = [*program("kvnode"), tool, *arguments]
        with self._cluster.output(tool).open("ab") as output:
            process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self._processes.append(process)
        return process

    def _connection_options(self) -> list[str]:
        cluster = self._cluster
        nodes = [f"--node={cluster.host}:{cluster.client_ports[id]}" for id in cluster.ids]
        return [*nodes, "--tls-ca-file", cluster.credentials["ssl_ca_certs"]]

    def _require(self, condition: bool, tool: str, what: str) -> None:
        text = self._cluster.log_text(tool)
        require(condition and "Traceback" not in text, f"kvnode {tool} {what}: {text[-2000:]}")

    # The archive

    def restart_archiver(self) -> None:
        """Replace the older of two archivers, which race for the same seqs."""
        if self._archivers:
            self._check_archivers()
            self._archivers.pop(0).kill()
        while len(self._archivers) < 2:
            options = f"--interval={next(self._intervals)}", *self._connection_options()
            self._archivers.append(self._launch("archive", self._location, *options))

    def _check_archivers(self) -> None:
        self._require(all(each.poll() is None for each in self._archivers), "archive", "has failed")
        self._require(not any(Path(self._location).glob("*/conflicts")), "archive", "has taken a fault for a clone")

    def wait_for_archive(self) -> None:
        """Wait until every member reports that its committed log is archived. No client may be writing."""

        def is_archived() -> bool:
            self._check_archivers()
            infos = map(self._cluster.info, self._cluster.ids)
            return all(
                (each.get("archive_seq"), each.get("archive_lag_ms")) == (each["commit_seq"], 0) for each in infos
            )

        eventually(is_archived, "the archive catches up", poll_s=RECONNECT_S)

    def check_restore(self) -> None:
        """Check that a node restored from the archive has the cluster's data, which must no longer change."""
        digest = self._cluster.wait_until_equal()
        self.wait_for_archive()
        history = self._add_run_of_clone()
        with closing(Cluster(self._cluster.directory / "restored", "A", {"cluster_name": "restored"})) as restored:
            target = "--id=A", "--cluster-name=restored", f"--cluster={restored.spec}", f"--data={restored.data('A')}"
            self._require(self._launch("restore", history, *target).wait(HANG_S) == 0, "restore", "has failed")
            restored.start()
            restored.wait_for_leader()
            require(restored.wait_until_equal() == digest, "the archive restores other data than the cluster has")
        self._counts["restores"] += 1

    def _add_run_of_clone(self) -> str:
        """Add a clone's run, which the tools must notice. Return the location of the cluster's history."""
        cluster, store = self._cluster, DirectoryStore(Path(self._location))
        folder = WritableFolder(store, store.folders()[0], print)
        last, batch = folder.catalog().log[-1], Batch()
        end, time_ms = folder.read_end(last)
        batch.add(encode(end.checksum, end.seq + 1, end.term, time_ms, end.seq, [("SET", b"clone", b"1")]).raw)
        folder.create(batch.run().name, batch.data())

        def is_reported() -> bool:
            return all(cluster.info(id).get("archive_state") == "conflict" for id in cluster.ids)

        eventually(is_reported, "every member reports the clone", poll_s=RECONNECT_S)
        self._require(self._launch("verify", self._location).wait(HANG_S) == 1, "verify", "has missed the clone")
        return location_of(folder, last.end)

    # Recovery

    @contextmanager
    def recovering(self, prefix: str, random: Random, within_s: float) -> Iterator[None]:
        """Delete keys and elements, and write some again. Recover them during the block.

        Meanwhile, branches of the cluster and of the archive must have the old values. The block must leave the
        cluster healthy."""
        values = {f"{prefix}:{number}": b"old %d" % number for number in range(KEYS)}
        *_, info = self._ask(
            ["MSET", *(word for pair in values.items() for word in pair)], ["DBSIZE"], ["INFO", "raft"]
        )
        seq = parse_info(info.decode())["applied_seq"]
        values[f"{prefix}:0"] = b"new"
        self._ask(["DEL", *values], ["SET", f"{prefix}:0", "new"])
        source = random.choice(([], [self._location]))
        is_over = Event()
        undo = [*source, "--yes", "--on-conflict=ask", *self._connection_options()]
        trimmed, recreated, emptied = (f"{prefix}-{how}" for how in ("trimmed", "recreated", "emptied"))
        branch = [f"--until-seq={seq}", "--", sys.executable, "-c", USE_BRANCH, prefix]
        commands = [
            ("recover", [*undo, f"--until-seq={seq}", f"--match={prefix}:*"]),
            ("recover", [*undo, *self._remove_elements(trimmed, "trim")]),
            ("recover", [*undo, *self._remove_elements(recreated, "delete"), "--merge"]),
            ("recover", [*undo, *self._remove_elements(emptied, "empty"), "--merge"]),
            ("branch", [*self._connection_options(), *branch]),
            ("branch", [self._location, *branch]),
        ]
        with ThreadPoolExecutor(len(commands)) as threads:
            tasks = [threads.submit(self._repeat, *each, random.uniform(0, within_s), is_over) for each in commands]
            try:
                yield
                # A cluster admits one recovery at a time, so the commands cannot share one time limit.
                what = "kvnode recover and branch succeed"
                eventually(lambda: all(task.done() for task in tasks), what, len(commands) * HANG_S)
            except BaseException:
                is_over.set()
                self.close()
                raise
        for task in tasks:
            task.result()
        self._require(self._ask(["MGET", *values]) == [[*values.values()]], "recover", "has left wrong values")
        for each in trimmed, recreated, emptied:
            self._check_elements(each)
        self._counts["recoveries"] += 4
        self._counts["branches"] += 2

    def _remove_elements(self, prefix: str, how: str) -> list[str]:
        """Remove half or all of four collections, and write to each again. Return the options that undo the removal."""
        keys = list_key, hash_key, set_key, sorted_key = _collections(prefix)
        elements = _elements(prefix)
        half = elements[: len(elements) // 2]
        removals = {
            "trim": [
                ["LTRIM", list_key, len(half), -1],
                ["HDEL", hash_key, *half],
                ["SREM", set_key, *half],
                ["ZREM", sorted_key, *half],
            ],
            "delete": [["DEL", *keys]],
            "empty": [
                ["LTRIM", list_key, 1, 0],
                ["HDEL", hash_key, *elements],
                ["SREM", set_key, *elements],
                ["ZREMRANGEBYSCORE", sorted_key, "-inf", "+inf"],
            ],
        }
        replies = self._ask(
            ["DEL", *keys],
            ["RPUSH", list_key, *elements],
            ["HSET", hash_key, *(word for each in elements for word in (each, "old"))],
            ["SADD", set_key, *elements],
            ["ZADD", sorted_key, *(word for each in elements for word in (1, each))],
            ["DBSIZE"],
            ["INFO", "raft"],
            *removals[how],
            ["DBSIZE"],
            ["INFO", "raft"],
            ["RPUSH", list_key, "new"],
            ["HSET", hash_key, elements[0], "new"],
            ["SADD", set_key, "new"],
            ["ZADD", sorted_key, 2, elements[0]],
        )
        before, after = (parse_info(info.decode())["applied_seq"] for info in (replies[6], replies[-5]))
        return [f"--undo={before + 1}-{after}", f"--match={prefix}:*"]

    def _check_elements(self, prefix: str) -> None:
        """Check that each removed element has returned once, and that the later writes have stayed."""
        list_key, hash_key, set_key, sorted_key = _collections(prefix)
        elements = first, *others = _elements(prefix)
        for command, expected in (
            (["LRANGE", list_key, 0, -1], [*elements, b"new"]),
            (["HMGET", hash_key, *elements], [b"new", *[b"old"] * len(others)]),
            (["SMISMEMBER", set_key, *elements, "new"], [1] * (len(elements) + 1)),
            (["ZRANGE", sorted_key, 0, -1], [*others, first]),
        ):
            [found] = self._ask(command)
            self._require(found == expected, "recover", f"has left {found} in {command[1]}")

    def _repeat(self, tool: str, arguments: list[str], wait_s: float, is_over: Event) -> None:
        """Repeat the command while faults make it fail, as its errors advise."""
        while not is_over.wait(wait_s) and self._launch(tool, *arguments).wait(2 * HANG_S) != 0:
            self._require(True, tool, "has crashed, or served wrong values")
            self._counts[f"{tool} repeated"] += 1
            wait_s = 1.0

    def _ask(self, *commands: list[Any]) -> list[Any]:
        """Send repeatable commands until no election interrupts them."""

        def attempt() -> list[Any]:
            leader = self._cluster.wait_for_leader()
            with suppress(OSError), closing(Connection(self._cluster, leader, HANG_S)) as connection:
                connection.ask("SELECT", DATABASE)
                return [connection.ask(*command) for command in commands]
            return []

        return eventually(attempt, f"{commands[0][0]} succeeds", poll_s=RECONNECT_S)
