"""Runs modules in forks of one process, so that each mutant does not import pytest and the other libraries again.

Each line of input is a JSON list: a file for the output, a module and its arguments. The reply is a line with the exit
code. This process must import nothing from the repository, or its forks would not see the patches.
"""

import gc
import importlib
import json
import os
import runpy
import signal
import sys

LIBRARIES = ("asyncio", "click", "hypothesis.stateful", "msgpack", "pytest", "redis", "sortedcontainers", "uvloop")


def main() -> None:
    for name in LIBRARIES:
        importlib.import_module(name)
    gc.freeze()  # A collection in a fork would otherwise copy the pages of all these objects.
    for line in sys.stdin:
        # SIGINT goes to the whole process group. This process must outlive the fork, which stops its own children.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        if (pid := os.fork()) == 0:
            _run(*json.loads(line))
            return
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


def _run(output: str, module: str, *arguments: str) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(output, os.O_WRONLY), 1)
    os.dup2(1, 2)
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
