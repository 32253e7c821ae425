"""Archives a real cluster to an S3Server, and restores from it."""

import json
import subprocess

from kvnode.local.processes import spawn
from tests.support.cluster.harness import HANG_S, eventually, program
from tests.support.cluster.s3_server import SECRET


class S3Archive:
    """A cluster's archive in an S3Server, with the archivers that write it.

    The end of its `with` block kills the archivers, and prints their output for the report of a failed test."""

    def __init__(self, s3, cluster):
        self.archivers = []
        self._s3, self._cluster = s3, cluster
        self._output = cluster.directory / "archivers.out"

    def __enter__(self):
        self._output.touch()
        return self

    def __exit__(self, *_):
        for archiver in self.archivers:
            archiver.kill()
            archiver.wait()
        print(self.output())

    def output(self):
        text = self._output.read_text()
        assert SECRET not in text
        assert "Traceback" not in text, text
        return text

    def start_archiver(self, *options, run=None, **variables):
        command = [*(run or program("kvnode")), "archive", self._s3.url, "--cluster", self._cluster.spec, *options]
        with self._output.open("ab") as out:
            self.archivers.append(spawn(command, stdout=out, stderr=out, env=self._s3.environment() | variables))

    def kill_archiver(self, index=0):
        archiver = self.archivers.pop(index)
        assert archiver.poll() is None, "the archiver has exited unexpectedly"
        archiver.kill()
        archiver.wait()

    def wait_until_current(self):
        """Wait until an archiver reports the entries that are committed now, and return the last seq of those."""

        def highest(section, field):
            assert all(each.poll() is None for each in self.archivers), "an archiver has exited unexpectedly"
            return max(self._cluster.info(id, section).get(field, 0) for id in self._cluster.running)

        seq = highest("raft", "commit_seq")
        eventually(lambda: highest("all", "archive_seq") >= seq, f"seq {seq} is archived", poll_s=0.2)
        return seq

    def verify(self):
        return json.loads(self._read("verify", "--json"))

    def restore(self, cluster, *options):
        """Restore all members of a new cluster, start them, and return the leader."""
        for id in cluster.ids:
            member = "--cluster", cluster.spec, "--cluster-name", "restored", "--id", id, "--data", cluster.data(id)
            self._read("restore", *member, *options)
        cluster.start(cluster_name="restored")
        return cluster.wait_for_leader()

    def _read(self, tool, *options):
        command = [*program("kvnode"), tool, self._s3.url, *map(str, options)]
        done = subprocess.run(
            command, capture_output=True, text=True, env=self._s3.environment("reader"), timeout=HANG_S
        )
        assert done.returncode == 0, f"{command}: {done.stderr}{done.stdout}"
        return done.stdout
