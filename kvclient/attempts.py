"""The retry policy of both clients: which node to try next, and when to give up. This module does no I/O.

A call tries each node at most once, starting with the node that replied last.

Safety: a call moves on to another node only if that cannot apply a write twice.

    failure                                command            action
    connection failed, or another cluster  not sent           try the next node
    not connected after HEAD_START_S       not sent           also try the next node; use the first to connect
    TLS failure, -NOAUTH, -WRONGPASS,      not applied        try the next node, because each has its own certificate
    -NOPERM                                                   and users; wait at most REFUSED_WAIT_S to connect
    -LOADING, -CLUSTERDOWN                 not applied        try the next node
    -UNKNOWN, timeout or lost connection   a read             try the next node
                                           XREAD BLOCK … $    raise NotApplied; a retry would skip entries
                                           anything else      raise Unknown
    -MISCONF, -OOM                         not applied        raise NotApplied
    any other error reply                  failed             raise CommandError

Errors from scripts never reach this module (see `_frame` in calls.py).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from kvclient.advice import Problem
from kvclient.errors import (
    FAILOVER_CODES,
    AuthenticationError,
    NotApplied,
    PermissionDenied,
    Refusal,
    Unknown,
    WrongCluster,
    from_reply,
)
from kvclient.nodes import Node

HEAD_START_S = 0.5
"""How long to wait for a connection before also trying the next node. A call with little time left waits less."""
TRY_S_MIN = 0.05
REFUSED_WAIT_S = 2.0
"""Once a node has refused the client, the others probably will too, so an unresponsive one gets only this long."""


class Attempts:
    """Tracks the nodes that one call has tried.

    The caller connects to `next_node` and reports each failure. A report raises KVError if the call must not be
    retried.
    """

    def __init__(self, nodes: Sequence[Node], first: int, *, is_read: bool, deadline: float) -> None:
        """`first` is the index of the first node to try. `deadline` is in seconds on the monotonic clock."""
        self._left = [*nodes[first:], *nodes[:first]]
        self._left.reverse()
        self._nodes = nodes
        self._is_read = is_read
        self._deadline = deadline
        self._next_at = 0.0
        self._failures: list[tuple[Node, Problem]] = []
        self.why_late: dict[Node, str] = {}
        """What to report for each node that is still connecting when the call gives up."""
        self._started_at = 0.0
        self._is_admitted = False
        """Whether a node has admitted the client and failed for another reason, so that a retry may succeed."""

    @property
    def has_failed(self) -> bool:
        return bool(self._failures)

    def next_node(self, now: float, connecting: Collection[Node]) -> Node | None:
        """Return the node to connect to now, or None if the caller should wait for up to `wait_s` seconds.

        `connecting` holds the nodes with a connection attempt in progress. Raises NotApplied if no node or no time is
        left, because none of the earlier attempts had any effect.
        """
        is_late = now >= self._deadline and (connecting or self._failures)
        if self._left and not is_late and (not connecting or now >= self._next_at):
            share_s = (self._deadline - now) / len(self._left)
            self._next_at = now + max(TRY_S_MIN, min(HEAD_START_S, share_s))
            self._started_at = now
            return self._left.pop()
        if connecting and not is_late and (self._left or now < self._connect_by()):
            return None
        self._failures += [(node, Problem.of(self.why_late.get(node, "timed out"))) for node in connecting]
        raise self._error()

    def follow(self, nodes: Sequence[Node]) -> None:
        """Add the members that the client has learned of during the call, and skip those that were removed."""
        new = [node for node in nodes if node not in self._nodes]
        self._nodes = [*self._nodes, *new]
        self._left = [*reversed(new), *(node for node in self._left if node in nodes)]

    def needs_other_nodes(self) -> bool:
        """Whether no node is left, and the cause is not a missing permission."""
        is_denied = any(isinstance(why, Refusal) and why.error is PermissionDenied for _, why in self._failures)
        return not self._left and not is_denied

    def _connect_by(self) -> float:
        is_refused = any(isinstance(why, Refusal) and why.error is not WrongCluster for _, why in self._failures)
        return min(self._deadline, self._started_at + REFUSED_WAIT_S) if is_refused else self._deadline

    def _error(self) -> NotApplied:
        """Return the error of a call that has failed at every node. Nodes with the same Refusal are listed together."""
        refusals = [(node, problem) for node, problem in self._failures if isinstance(problem, Refusal)]
        for node, refusal in refusals:
            if refusal.error is PermissionDenied:
                return PermissionDenied(str(refusal), address=str(node))
        parts = [f"{node}: {problem}" for node, problem in self._failures if not isinstance(problem, Refusal)]
        for refusal in dict.fromkeys(problem for _, problem in refusals):
            parts.append(f"{', '.join(str(node) for node, problem in refusals if problem == refusal)}: {refusal}")
        # A node that checked the password has passed TLS, so its reason is the one that the other nodes share.
        refusals.sort(key=lambda each: each[1].error is not AuthenticationError)
        node, cause = refusals[0] if refusals else self._failures[-1]
        kind = cause.error if isinstance(cause, Refusal) and not self._is_admitted else NotApplied
        if kind is WrongCluster and len(refusals) < len(self._failures):  # The right cluster may only be down.
            kind = NotApplied
        text = "no node accepted the command: " + "; ".join(parts)
        return kind(text, address=str(node), reason=cause.reason, advice=cause.advice)

    def wait_s(self, now: float) -> float:
        """Return how many seconds to wait for a connection before calling `next_node` again."""
        return max(0.0, (self._next_at if self._left else max(self._next_at, self._connect_by())) - now)

    def time_left(self, now: float, at_most: float) -> float:
        """Return the timeout for the next reply, in seconds."""
        return max(TRY_S_MIN, min(at_most, self._deadline - now))

    def extend(self, seconds: float) -> None:
        """Move the deadline, because the time that a blocking command waited for data does not count."""
        self._deadline += seconds

    def not_applied(self, node: Node, reason: object) -> None:
        """Record a failure that certainly had no effect, such as a failed connection or a rejected command."""
        self._failures.append((node, Problem.of(reason)))
        self._next_at = 0.0

    def lost(self, node: Node, reason: object) -> None:
        """Record that the command was at least partly sent but got no reply. Raises Unknown unless it is a read."""
        if not self._is_read:
            raise Unknown(f"no reply from {node} ({reason}): the command may have been applied", address=str(node))
        self._is_admitted = True
        self.not_applied(node, reason)

    def error_reply(self, node: Node, text: str) -> None:
        """Record an error reply. Raises the matching KVError unless another node should be tried."""
        error = from_reply(text)
        if isinstance(error, AuthenticationError | PermissionDenied):
            self.not_applied(node, Refusal(text, type(error)))
            return
        if error.code not in FAILOVER_CODES and not (self._is_read and isinstance(error, Unknown)):
            error.address = str(node)
            raise error
        self._is_admitted = True
        self.not_applied(node, text)
