"""When a tool tries again. `Retrier.polls` is the loop in which the tools wait for a cluster.

A tool retries what may pass without the operator, and gives up at once on everything else.

    What happens                                         What the tool does
    there is no leader, or the members are changing      retries
    every member is silent from the start                fails, unless one has timed out rather than refused
    every member falls silent after one has answered     retries
    a change gets -TRYAGAIN, -LOADING, -CLUSTERDOWN,     finds the leader again, and repeats the change
      -MISCONF or no reply
    a change gets -ERR                                   raises Refusal, because the request itself is wrong
    a member fails while its log is being fetched        asks each of the others, and then retries
    access is denied, or another cluster answers         raises Refusal

It retries every POLL_S for PATIENCE_S, and then fails with the last reason. These commands differ:

- `status`, `client-config` and the `list` commands need no leader, and ask once. `status --wait` polls.
- `checkpoint` and `transfer-leader` send their request once, and then poll for its effect. `checkpoint` gives up on
  a member that falls silent or does not begin within 30 s, and fails once the others have finished.
- `member` waits for a new node and for its catch-up until --timeout.
- `archive` is a service, so it outlasts any outage. With --once, it retries each step for 15 s.
- A tool that reads an archive in a bucket repeats each request for 5 minutes (archive/stores/patient.py).
- `recover` writes its keys with the client of `kvclient import`, which retries for 30 s
  (kvclient/migration/servers/server.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from math import inf
from typing import TypeVar

from kvclient import KVError
from kvnode.admin.errors import NotYet, Refusal
from kvnode.admin.system import System

T = TypeVar("T")

POLL_S = 0.2
PATIENCE_S = 10.0
"""How long an obstacle that may pass, such as an election, is tolerated."""


def not_confirmed(reason: str) -> str:
    return f"the change is not confirmed ({reason}); check `kvnode status`, and run the command again"


class Retrier:
    """Repeats the steps of one operation, with a pause between attempts. No retry starts after `timeout_s`."""

    def __init__(self, system: System, timeout_s: float = inf, pause_s: float = POLL_S) -> None:
        self._system, self._pause_s = system, pause_s
        self._deadline_s = system.now_s() + timeout_s

    def polls(self, patience_s: float = inf) -> Iterator[None]:
        """Yield at once, and then after each pause, for `patience_s` or until the timeout."""
        deadline_s = min(self._deadline_s, self._system.now_s() + patience_s)
        yield
        while self._system.now_s() < deadline_s:
            self._system.sleep(self._pause_s)
            yield

    def repeat(self, attempt: Callable[[], T], patience_s: float = inf, on: type[Exception] = NotYet) -> T:
        """Call `attempt` until it no longer raises `on`, or raise its last error. A Refusal is never retried."""
        for _ in self.polls(patience_s):
            try:
                return attempt()
            except Refusal:
                raise
            except on as error:
                last = error
        raise last

    def commit(self, send: Callable[[], object]) -> None:
        """Repeat a change until the cluster confirms it. `send` chooses a member, and sends it the change once.

        Safety: An attempt without a reply may have been applied, so a change must be harmless if it is repeated."""
        with suppress(NotYet):  # This attempt does not count, because a leader that hangs would use up all patience.
            try_commit(send)
            return
        self.repeat(lambda: try_commit(send), PATIENCE_S)


def try_commit(send: Callable[[], object]) -> None:
    """Make one attempt at a change, and turn a KVError into Refusal or NotYet."""
    try:
        send()
    except KVError as error:
        if error.code == "ERR":
            raise Refusal(error.text.removeprefix("ERR ")) from None
        raise NotYet(not_confirmed(error.reason)) from None
