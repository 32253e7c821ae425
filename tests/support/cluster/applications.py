"""Runs Python programs that use `kvnode.local_cluster`, on the compiled build if that is current."""

import subprocess
import sys
from contextlib import contextmanager
from textwrap import dedent

from tests.support import processes
from tests.support.cluster.harness import eventually, node_environment

TIMEOUT_S = 240


def processes_of(directory):
    """Return the IDs of the application in `directory` and of all its descendants."""
    return processes.tagged(directory)


@contextmanager
def application(directory, *arguments, **options):
    """Start Python in `directory`, which also gets its temporary files. Whatever remains afterwards is killed."""
    environment = node_environment() | {processes.TAG: str(directory), "TMPDIR": str(directory)}
    command = [sys.executable, *map(dedent, arguments)]
    with subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, **options) as it:
        try:
            yield it
        finally:
            processes.kill_all(directory)


def run_application(directory, *arguments, code=0):
    """Return the output of a program, which must leave no process and no temporary directory."""
    with application(directory, *arguments, stderr=subprocess.STDOUT) as process:
        output = process.communicate(timeout=TIMEOUT_S)[0]
        assert process.returncode == code, output
        eventually(lambda: not processes_of(directory), "no process remains")
    assert list(directory.glob("kvnode-*")) == []
    return output
