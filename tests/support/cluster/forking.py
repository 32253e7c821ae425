"""Runs checks in a forked child process."""

import os
import signal
import traceback
from contextlib import contextmanager


@contextmanager
def child_running(check, fork=os.fork):
    """Run `check` in a forked child while the block runs, and fail if it raises or hangs."""
    pid = fork()
    if pid == 0:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(30)
            check()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)
    try:
        yield
    finally:
        _, status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(status) == 0


def run_in_child(check, fork=os.fork):
    with child_running(check, fork):
        pass
