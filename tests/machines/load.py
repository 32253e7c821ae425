"""Writes to a site's cluster, and keeps the list of acknowledged writes on the host."""

import subprocess
from contextlib import contextmanager
from uuid import uuid4

from tests.machines.guest import HANG_S
from tests.support.cluster.harness import eventually

WRITER = "/opt/kvnode/bin/python /root/kvnode/tests/machines/writer.py"


class Load:
    """Each of four clients pauses for `pause_s` after a write. Without a pause, they take most of the host's CPU."""

    def __init__(self, site, pause_s=0.0):
        self.site, self.pause_s = site, pause_s
        self._journal = site.admin.directory / f"acknowledged-{uuid4().hex}"

    def acknowledged(self):
        return self._journal.read_text().split("\n")[:-1]

    def wait_for_writes(self, count):
        goal = len(self.acknowledged()) + count
        eventually(lambda: len(self.acknowledged()) >= goal, f"{count} more writes", HANG_S, poll_s=0.05)

    @contextmanager
    def running(self):
        command = self.site.admin.ssh(self.site.in_session(f"{WRITER} write {uuid4().hex[:8]} {self.pause_s}"))
        with (
            self._journal.open("a") as journal,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=journal) as writer,
        ):
            self.wait_for_writes(20)
            yield
        assert writer.returncode == 0

    def lost(self):
        """Return the acknowledged writes that some member does not return."""
        keys = self.acknowledged()
        lost = self.site.run(f"{WRITER} missing", input="\n".join(keys)).stdout.split()
        print(f"{len(lost)} of {len(keys)} acknowledged writes are lost.")
        return lost
