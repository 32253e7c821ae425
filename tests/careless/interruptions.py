"""Interrupts a command that runs in this process, before one of its requests, fsyncs or renames."""

import os
import shutil
import signal
import traceback
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest.mock import patch

from kvnode import portability
from tests.support.small_cluster import Cluster

KILLED = 128 + signal.SIGKILL
_NODES = Cluster.run.__code__, Cluster.settle.__code__


@dataclass
class Interruption:
    """Ctrl-C or SIGKILL. `calls` go through first. They are requests if `is_at_request`, and else file operations."""

    is_kill: bool
    is_at_request: bool
    calls: int
    has_happened: bool = False

    def __str__(self):
        call = "request" if self.is_at_request else "file operation"
        return f"{'SIGKILL' if self.is_kill else 'Ctrl-C'} at {call} {self.calls + 1}"

    @contextmanager
    def armed(self, site, directory):
        """A killed process cleans nothing up, so `directory` is put back as it was at that moment."""
        snapshot, calls_left = site.directory / "killed", self.calls

        def counting(function):
            def counted(*arguments, **options):
                nonlocal calls_left
                if not self.has_happened and not any(frame.f_code in _NODES for frame, _ in traceback.walk_stack(None)):
                    if not calls_left:
                        self._interrupt(directory, snapshot)
                    calls_left -= 1
                return function(*arguments, **options)

            return counted

        points = (
            [(site, "on_send")] if self.is_at_request else [(portability, "fsync"), (os, "rename"), (os, "replace")]
        )
        with ExitStack() as stack:
            for owner, name in points:
                stack.enter_context(patch.object(owner, name, counting(getattr(owner, name))))
            yield
        if snapshot.exists():
            shutil.rmtree(directory)
            snapshot.rename(directory)

    def _interrupt(self, directory, snapshot):
        self.has_happened = True
        if self.is_kill:
            shutil.copytree(directory, snapshot)
            raise SystemExit(KILLED)
        signal.raise_signal(signal.SIGINT)
