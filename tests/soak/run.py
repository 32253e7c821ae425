"""Runs three nodes and an archiver under a steady load, and samples their resources. No process ever restarts."""

import csv
import subprocess
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing
from itertools import count, cycle

import psutil

from kvclient.wire import in_background
from kvnode.local.processes import spawn
from tests.programs.job_application import PROGRAMS, Application
from tests.soak.clients import TTL_S_MAX, Clients
from tests.soak.levels import DISK, MEMORY, MIB, OPEN_FILES, Series
from tests.support.cluster import restoring
from tests.support.cluster.disk_usage import directory_bytes
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, PATIENT_TIMEOUTS, Cluster, eventually, node_environment, program

OPTIONS = {"checkpoint_min_bytes": "4MiB", "retain_bytes": "8MiB", "segment_bytes": "1MiB", "scrub_pause_ms": 300_000}
KEEP = "3min"
SAMPLE_S = 5
PROGRESS_S = 60
LEADER_S = 100


class Paced:
    """Runs each generator in a thread. A value that it yields is the time from the start of a step to the next."""

    def __init__(self, generators):
        self._stopping = threading.Event()
        self._threads = [in_background(lambda steps=steps: self._run(steps)) for steps in generators]

    def _run(self, steps):
        due_s = time.monotonic()
        while not self._stopping.wait(due_s - time.monotonic()):
            due_s = max(due_s + next(steps), time.monotonic() - SAMPLE_S)

    def check(self):
        for thread in self._threads:
            if thread.done():
                thread.result()

    def close(self):
        self._stopping.set()
        for thread in self._threads:
            thread.result(2 * HANG_S)


class Soak:
    """`run` raises an exception for any failure but growth, which shows in `series`."""

    def __init__(self, directory, libraries, log):
        self.series = {}
        self._directory, self._libraries, self._log = directory, libraries, log
        self._archive = directory / "archive"
        self._cluster = Cluster(directory, options=OPTIONS | PATIENT_TIMEOUTS)
        self._done = Counter()
        self._clients = []

    def run(self, seconds, warm_up_s):
        with closing(self._cluster), ExitStack() as stack:
            started(self._cluster)
            archiver = stack.enter_context(self._start_archiver())
            stack.callback(archiver.kill)
            self._run_load(archiver, seconds, warm_up_s)
            self._log(f"Nothing is lost, and the feed has no gap: {self._totals()}.")
            self._check_data()
            self._log("The nodes and the restored archive have the same digest.")

    def _start_archiver(self):
        command = [*program("kvnode"), "archive", self._archive, "--keep", KEEP, "--cluster", self._cluster.spec]
        with (self._directory / "archiver.out").open("wb") as out:
            return spawn(command, stdout=out, stderr=subprocess.STDOUT, env=node_environment())

    def _start_application(self, library, id):
        (directory := self._directory / library).mkdir()
        return Application(PROGRAMS[library], [self._cluster.address(id)], directory, {"RESULT_TTL": "30"}, workers=1)

    def _run_load(self, archiver, seconds, warm_up_s):
        self._clients = [Clients(self._cluster, id) for id in self._cluster.ids]
        with ExitStack() as stack:
            applications = {
                library: stack.enter_context(closing(self._start_application(library, id)))
                for library, id in zip(self._libraries, cycle(self._cluster.ids))
            }
            consumers = stack.enter_context(closing(Paced(it for each in self._clients for it in each.consumers())))
            writers = [it for each in self._clients for it in each.producers()]
            with closing(Paced([*writers, self._submit_jobs(applications), self._rotate_leader()])) as producers:
                for _ in self._sample(archiver, seconds, warm_up_s):
                    producers.check()
                    consumers.check()
            for each in self._clients:
                eventually(each.have_consumed_all, "every transaction has reached its worker and its feed reader")
            for library, application in applications.items():
                application.wait_for_all_jobs(settle_s=0)
                assert len(application.jobs_run()) == self._done[f"{library} jobs"], f"{library} has lost jobs"
                assert not application.lines("produce", "error"), f"the producer of {library} had errors"
                assert not application.worker_exits, f"the worker of {library} has exited"

    def _submit_jobs(self, applications):
        while True:
            for library, application in applications.items():
                self._done[f"{library} jobs"] += len(application.submit(1))
            yield 2

    def _rotate_leader(self):
        for id in cycle(self._cluster.ids):
            yield LEADER_S
            # A transfer may time out on a busy machine.
            transfer = restoring.kvnode("transfer-leader", id, "--cluster", self._cluster.spec)
            self._done["leadership transfers"] += transfer.returncode == 0

    def _sample(self, archiver, seconds, warm_up_s):
        """Yield after each sample."""
        began_s = time.monotonic()
        with (self._directory / "samples.csv").open("w", buffering=1) as file:
            for number in count():
                if (elapsed_s := time.monotonic() - began_s) > seconds:
                    return
                shown = {}
                for owner, resource, value in self._measure(archiver):
                    csv.writer(file).writerow([round(elapsed_s), owner, resource.name, round(value, 2)])
                    shown[resource.name] = f"{shown.get(resource.name, resource.name + ':')} {value:3.0f}"
                    if elapsed_s >= warm_up_s:
                        self.series.setdefault(f"{owner} {resource.name}", Series(resource)).samples.append(value)
                if number % (PROGRESS_S // SAMPLE_S) == 0:
                    self._log("   ".join([f"{elapsed_s / 60:3.0f} min", *shown.values()]))
                yield
                time.sleep(SAMPLE_S)

    def _measure(self, archiver):
        cluster = self._cluster
        assert archiver.poll() is None, "the archiver has exited"
        assert len(cluster.running) == len(cluster.ids), "a node has exited"
        nodes = [(id, cluster.pid(id), cluster.data(id)) for id in cluster.ids]
        for owner, pid, directory in (*nodes, ("archiver", archiver.pid, self._archive)):
            process = psutil.Process(pid)
            resident = process.memory_info()
            yield owner, MEMORY, (resident.rss - resident.shared) / MIB  # Evicted pages of files would hide growth.
            yield owner, DISK, directory_bytes(directory) / MIB
            yield owner, OPEN_FILES, process.num_fds()

    def _totals(self):
        totals = sum((each.done for each in self._clients), self._done)
        return ", ".join(f"{number:,} {name}" for name, number in sorted(totals.items()))

    def _check_data(self):
        cluster, client = self._cluster, self._cluster.client("A")

        def all_have_expired():
            return not any(each["expires"] or each.get("subexpiry") for each in client.info("keyspace").values())

        eventually(all_have_expired, "every TTL has expired", TTL_S_MAX + HANG_S, poll_s=1)
        digest, seq = cluster.wait_until_equal(), cluster.info("A")["commit_seq"]
        eventually(lambda: cluster.info("A", "all")["archive_seq"] >= seq, f"seq {seq} is archived", poll_s=1)
        restoring.kvnode_output("verify", self._archive)
        with closing(Cluster(self._directory / "restored", "A", {"cluster_name": restoring.NAME})) as restored:
            restoring.restore(restored, "A", self._archive)
            assert started(restored).digest("A") == digest, "the archive restores other data"
        for id in cluster.ids:
            assert "level=error" not in cluster.log_text(id), f"{id} has logged an error"
