"""Runs `kvclient export --follow` into a real Redis through the faults of a mixed run."""

from __future__ import annotations

import re
import signal
import subprocess
from collections import Counter
from contextlib import ExitStack
from functools import partial
from threading import Event, Thread

from tests.support.cluster.harness import eventually, node_environment, program
from tests.support.cluster.migration import nodes, raw, redis_server, snapshot
from tests.support.redis_server import find_redis
from tests.torture.checks import FAULTS_SHOWN, require
from tests.torture.mixed.application import RECONNECT_S
from tests.torture.mixed.cluster import ChangingCluster

RELEASES = "7.4", "8.8", "7.0"
"""The mix has no field TTLs, so any of these will do."""
DATABASES = range(3)
OUTPUT = "export"
FOLLOWING = re.compile(r'"phase": "following", "seq": (\d+),')
UNAVAILABLE = "If the cluster is lost"
"""An export that starts during a fault may exit with this advice. One that has started must wait instead."""


def find_server() -> str | None:
    return next(filter(None, map(find_redis, RELEASES)), None)


class Standby:
    """Restarts the export as a service manager would. All its runs write to export.out."""

    def __init__(self, cluster: ChangingCluster, counts: Counter[str], server: str) -> None:
        self._cluster, self._counts, self._server = cluster, counts, server
        self._stack = ExitStack()
        self._offset = 0
        """Where the output of the latest run begins."""
        self._is_doomed, self._is_closed = Event(), Event()
        self._supervisor = Thread(target=self._supervise)

    def start(self) -> None:
        self._redis = self._stack.enter_context(redis_server(self._cluster.directory, name=self._server))
        self._supervisor.start()
        self._stack.callback(self._supervisor.join)
        self.wait_for(1)

    def close(self) -> None:
        self._is_closed.set()
        self._stack.close()

    def kill(self) -> None:
        self._is_doomed.set()

    def _supervise(self) -> None:
        """End with the first run that has succeeded, or has failed without an excuse."""
        while not self._is_closed.wait(RECONNECT_S):
            self._launch()
            while self._process.poll() is None:
                if self._is_doomed.wait(RECONNECT_S) or self._is_closed.is_set():
                    self._process.kill()
                    self._process.wait()
                    self._counts["exports killed"] += self._is_doomed.is_set()
                    self._is_doomed.clear()
            if self._process.returncode != -signal.SIGKILL:
                if UNAVAILABLE not in self._output():
                    return
                self._counts["export repeated"] += 1

    def _launch(self) -> None:
        cluster = self._cluster
        environment = {name: value for name, value in node_environment().items() if not name.startswith("KVCLIENT_")}
        command = [*program("kvclient"), "export", self._redis.url, "--follow", "--json", *nodes(cluster)]
        command += ["--tls-ca-file", cluster.credentials["ssl_ca_certs"]]
        self._offset = len(cluster.log_text(OUTPUT))
        with cluster.output(OUTPUT).open("ab") as file:
            self._process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    def _output(self) -> str:
        return self._cluster.log_text(OUTPUT)[self._offset :]

    def _require(self, condition: bool, what: str) -> None:
        """A new copy would hide what the export has got wrong, and these runs never compact the log."""
        text = self._cluster.log_text(OUTPUT)
        require("copied again" not in text, f"kvclient export has started over: see {OUTPUT}.out")
        require(condition and "Traceback" not in text, f"kvclient export {what}: {text[-2000:]}")

    def wait_for(self, seq: int) -> None:
        """Wait until the running export reports this seq."""

        def is_reached() -> bool:
            self._require(self._supervisor.is_alive(), "has failed")
            return any(int(each) >= seq for each in FOLLOWING.findall(self._output()))

        eventually(is_reached, f"the standby reaches seq {seq}", poll_s=RECONNECT_S)

    def check_switch(self) -> None:
        """Confirm with `done`, and then compare both sides without the export's code. No client may be writing."""
        cluster = self._cluster
        leader = cluster.wait_for_leader()
        self.wait_for(cluster.info(leader)["commit_seq"])
        self._process.send_signal(signal.SIGUSR1)
        eventually(lambda: not self._supervisor.is_alive() or "still_written" in self._output(), "the export ends")
        self._require(self._process.returncode == 0, "has not made the standby ready")
        connect = partial(raw, *cluster.address(leader), **cluster.credentials)
        ours, theirs = snapshot(lambda db: connect(db=db), DATABASES), snapshot(self._redis.client, DATABASES)
        differing = sorted(key for key in ours.keys() | theirs.keys() if ours.get(key) != theirs.get(key))
        require(not differing, f"the standby differs in {len(differing)} keys, such as {differing[:FAULTS_SHOWN]}")
        self._counts["standby keys compared"] += len(ours)
