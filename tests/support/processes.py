"""Finds, signals and waits for all processes of one node.

A node starts its checkpoint process in a new session, so a process group would not include it. The harness therefore
puts a tag in the node's environment, which every descendant inherits and keeps after the node has died.
"""

import os
import signal
import time
from contextlib import suppress

import psutil

from kvnode.local.processes import has_exited

TAG = "TEST_PROCESS_TAG"
EXIT_TIMEOUT_S = 60


def tagged(tag, variable=TAG):
    """Return the IDs of the live processes whose environment has this tag."""
    found = []
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):  # The process has exited, or belongs to another user.
            if psutil.Process(pid).environ().get(variable) == str(tag):
                found.append(pid)
    return found


def signal_all(tag, number):
    for pid in tagged(tag):
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def kill_all(tag, variable=TAG):
    """Kill the tagged processes, and wait until they have closed their files."""
    while pids := tagged(tag, variable):
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        deadline = time.monotonic() + EXIT_TIMEOUT_S
        while not all(map(has_exited, pids)):
            assert time.monotonic() < deadline, f"one of the processes {pids} has survived SIGKILL"
            time.sleep(0.002)
