"""The peer messages for forwarded requests. They all use the data channel, so they arrive in order."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Forward:
    """Client requests that a follower forwards. Only the leader of `term` may run them.

    Each request is [request id, protocol, `tells_seq`, last write seq, milliseconds left, commands]. From cluster
    version 2 on, the list of its scripts may follow (scripts.py), then its database, and then the name and the
    rules of a restricted user whose commands may run scripts. From version 4 on, the fingerprint of a cluster user may
    follow those, which may then be empty. From version 5 on, so may a tag of queues/workers.py, which has two numbers
    from version 6 on. The follower sends no later request of the same session until this one is resolved."""

    term: int
    requests: list[list[Any]]


@dataclass(frozen=True, slots=True)
class LoggedForward(Forward):
    """A Forward for which the leader must log the outcome of every write (outcomes.py).

    Safety: this is a separate type because an older leader would ignore an extra field and run the requests anyway."""


@dataclass(frozen=True, slots=True)
class ForwardReplies:
    """The outcomes of forwarded requests, each as [request id, commands done, replies, last write seq].

    The sender will never run the remaining commands of these requests."""

    outcomes: list[list[Any]]


@dataclass(frozen=True, slots=True)
class ReplyPart:
    """The next part of a request's replies, which are too long for one frame. A ForwardReplies follows the last.

    It is sent only to members that support cluster version 3."""

    request_id: int
    data: bytes


@dataclass(frozen=True, slots=True)
class ForwardScripts:
    """Tells a follower about the scripts of a request. The request's connection must keep `sources`.

    `is_refused`: the leader lacks a source and ran no command. `is_flushed`: it ran SCRIPT FLUSH, so the connection
    must first drop its other scripts."""

    request_id: int
    is_refused: bool
    is_flushed: bool
    sources: list[bytes]


@dataclass(frozen=True, slots=True)
class Fence:
    """Asks the leader of `term` to run nothing more of the sender's requests up to `request_id`, and to log that."""

    term: int
    request_id: int
