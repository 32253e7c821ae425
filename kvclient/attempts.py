"""Which node is asked next, and how a call ends. Pure, and shared by the sync and the asyncio client.

A call tries each node at most once, beginning with the one that answered last. It goes on to another node only where
that cannot apply a command twice:

    could not connect                      the command was not sent        next node
    not connected yet after HEAD_START_S   the command was not sent        next node too; who is connected first gets it
    -LOADING, -CLUSTERDOWN                 not applied, never will be      next node
    sent, but no answer (lost, timeout)    a read                          next node
                                           anything else                   Unknown
    -UNKNOWN                               a read                          next node
                                           anything else                   Unknown
    any other error reply                                                  CommandError, or NotApplied (-MISCONF)

Errors from scripts never reach this module (see `_frame` in calls.py).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from kvclient.errors import ELSEWHERE_CODES, NotApplied, Unknown, from_reply
from kvclient.nodes import Node

HEAD_START_S = 0.5
"""So long a node has to itself before the next one is connected to as well; less where a call has no time for that."""
TRY_S_MIN = 0.05


class Attempts:
    """The course of one call. Connect to `next_node`, and report what happened; a report raises where the call ends."""

    def __init__(self, nodes: Sequence[Node], first: int, *, is_read: bool, deadline: float) -> None:
        """`first`: position of the node to begin with. `deadline`: on the caller's monotonic clock, in seconds."""
        self._left = [*nodes[first:], *nodes[:first]]
        self._left.reverse()
        self._is_read = is_read
        self._deadline = deadline
        self._next_at = 0.0
        self._failures: list[str] = []

    def next_node(self, now: float, connecting: Collection[Node]) -> Node | None:
        """The node to connect to now. None: wait, for `patience`, until one of `connecting` is connected or is not.

        `connecting`: the nodes for whose connection the caller waits. Raises NotApplied when there is no node left, or
        no time: everything before was without effect.
        """
        is_late = now >= self._deadline and (connecting or self._failures)
        if self._left and not is_late and (not connecting or now >= self._next_at):
            share_s = (self._deadline - now) / len(self._left)
            self._next_at = now + max(TRY_S_MIN, min(HEAD_START_S, share_s))
            return self._left.pop()
        if connecting and not is_late:
            return None
        self._failures += [f"{node}: timed out" for node in connecting]
        raise NotApplied("no node took the command: " + "; ".join(self._failures))

    def patience(self, now: float) -> float:
        """Seconds until `next_node` is to be asked again if nothing happens before."""
        return max(0.0, (self._next_at if self._left else max(self._next_at, self._deadline)) - now)

    def time_left(self, now: float, at_most: float) -> float:
        """Seconds that the node which gets the command may take."""
        return max(TRY_S_MIN, min(at_most, self._deadline - now))

    def not_applied(self, node: Node, reason: object) -> None:
        """The node could not be reached, refused the greeting, or has not carried the command out: the next one may."""
        self._failures.append(f"{node}: {reason}")
        self._next_at = 0.0

    def lost(self, node: Node, reason: object) -> None:
        """The command left, wholly or in part, and no answer came."""
        if not self._is_read:
            raise Unknown(f"no answer from {node} ({reason}): the command may have been applied")
        self.not_applied(node, reason)

    def error_reply(self, node: Node, text: str) -> None:
        """The node answered with an error."""
        error = from_reply(text)
        if error.code not in ELSEWHERE_CODES and not (self._is_read and isinstance(error, Unknown)):
            raise error
        self.not_applied(node, text)
