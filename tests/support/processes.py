"""Finds, signals and waits for all processes of one node.

A node starts its checkpoint process in a new session, so a process group would not include it. The harness therefore
puts a tag in the node's environment, which every descendant inherits and keeps after the node has died.
"""

import os
import select
import signal
from contextlib import suppress
from io import FileIO
from pathlib import Path

TAG = "TEST_PROCESS_TAG"
EXIT_TIMEOUT_S = 60


def tagged(tag, variable=TAG):
    """Return the IDs of the live processes whose environment has this tag."""
    entry = f"\0{variable}={tag}\0".encode()
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has exited, or belongs to another user.
            if entry in b"\0" + (directory / "environ").read_bytes():
                found.append(int(directory.name))
    return found


def signal_all(tag, number):
    for pid in tagged(tag):
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def kill_all(tag, variable=TAG):
    """Kill the tagged processes, and wait until they have closed their files."""
    while pids := tagged(tag, variable):
        for pid in pids:
            with suppress(ProcessLookupError), FileIO(os.pidfd_open(pid)) as process:
                signal.pidfd_send_signal(process.fileno(), signal.SIGKILL)
                exited = select.poll()
                exited.register(process, select.POLLIN)
                assert exited.poll(EXIT_TIMEOUT_S * 1000), f"process {pid} has survived SIGKILL"
