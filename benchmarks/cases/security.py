"""Measures what ACL checks and TLS cost, and whether a storm of TLS connections causes an election.

The load comes from redis-benchmark, because our own load generator speaks neither TLS nor AUTH. The restricted
user is compared with the open default user of the same cluster. In the storm, 500 clients reconnect after each SET.
"""

from __future__ import annotations

import csv
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from benchmarks.bench import Bench, Measured, in_turn
from benchmarks.keys import VALUE_BYTES
from benchmarks.load import RUN_SECONDS_MAX, LoadError
from benchmarks.results import Sample
from benchmarks.systems.kvnode import WHOLE_LOG, Kvnode
from benchmarks.systems.processes import HOST
from kvnode.access.certificates import create_ca, issue

KEYS = 100_000
REQUESTS_PER_SECOND = 40_000
"""The requests in one measurement, for each second of `Bench.seconds`."""
STORM_CLIENTS = 500
USERS = "user app on >password ~session:* ~cache:* ~key:* &app:* +@all -@dangerous\n"
AS_APP = ("--user", "app", "-a", "password")


class TlsKvnode(Kvnode):
    """A kvnode cluster with TLS.

    Members require mutual TLS. Plain clients are still accepted, for the benchmark's own queries."""

    @property
    def ca_file(self) -> Path:
        return self.home / "ca.crt"

    def start(self) -> None:
        ca = create_ca("benchmark")
        self.ca_file.write_bytes(ca.cert_pem)
        for name in self.names:
            credential = issue(ca, member=name, hosts=(HOST,))
            (self.home / f"{name}.crt").write_bytes(credential.cert_pem)
            (self.home / f"{name}.key").write_bytes(credential.key_pem)
        super().start()

    def command(self, name: str) -> list[str]:
        files = ["--tls-cert-file", f"{name}.crt", "--tls-key-file", f"{name}.key", "--tls-ca-file", "ca.crt"]
        return [*super().command(name), *files, "--tls-clients", "optional"]


def measure(bench: Bench) -> Measured:
    """The default user of the plain cluster is open, so ACL checks are compared within the same processes."""
    if shutil.which("redis-benchmark") is None:
        return
    (bench.home / "users.acl").write_text(USERS)
    options = (*WHOLE_LOG, "--acl-file", str(bench.home / "users.acl"))
    with Kvnode(bench.home / "plain", bench.tools, options) as plain, TlsKvnode(bench.home / "tls", bench.tools) as tls:
        with_tls = ("--tls", "--cacert", str(tls.ca_file))
        setups: list[tuple[str, Kvnode, Sequence[str]]] = [("open", plain, ()), ("acl", plain, AS_APP)]
        setups.append(("tls", tls, with_tls))
        count = int(REQUESTS_PER_SECOND * bench.seconds)
        for cluster in (plain, tls):
            _rate(cluster, "set", 4 * count, "-P", "128")
        for number in range(bench.rounds):
            for command in ("set", "get"):
                for name, cluster, arguments in in_turn(setups, number):
                    plain.finish_checkpoints()
                    tls.finish_checkpoints()
                    figures = {"per_second": _rate(cluster, command, count, *arguments)}
                    yield Sample(f"{command} {name}", "kvnode", number, figures)
        for number in range(bench.rounds):
            yield _storm(tls, with_tls, number)


def _storm(cluster: Kvnode, with_tls: Sequence[str], number: int) -> Sample:
    """All clients connect to the leader at once, and connect again after each SET."""

    def term() -> int:
        return max(int(cluster.info(name)["term"]) for name in cluster.names)

    before = term()
    rate = _rate(cluster, "set", 4 * STORM_CLIENTS, *with_tls, "-c", str(STORM_CLIENTS), "-k", "0")
    return Sample("reconnect", "kvnode", number, {"per_second": rate, "elections": term() - before})


def _rate(cluster: Kvnode, command: str, count: int, *arguments: str) -> float:
    """Return the requests per second of 50 clients at the leader. redis-benchmark fails on any error reply."""
    words = ["redis-benchmark", "-h", HOST, "-p", str(cluster.ports[cluster.leader()]), "--csv", "-t", command]
    words += ["-n", str(count), "-r", str(KEYS), "-d", str(VALUE_BYTES), *arguments]
    done = subprocess.run(words, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, check=False)
    if done.returncode:
        raise LoadError(f"redis-benchmark failed: {done.stderr.strip()}")
    return float(list(csv.reader(done.stdout.splitlines()))[-1][1])
