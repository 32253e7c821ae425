"""One connection of a tool to a client port."""

from __future__ import annotations

from typing import TypeVar

from kvclient import NotApplied, Unknown, requests
from kvclient.advice import Problem
from kvclient.calls import redacted
from kvclient.cluster.node_info import NO_INFO, NodeInfo
from kvclient.errors import Refusal, from_reply
from kvclient.replies import ErrorReply
from kvclient.request_base import Request
from kvclient.wire import FAILURES, Link, pack, reason_of

T = TypeVar("T")


def info_request(sections: str) -> Request[NodeInfo]:
    """Return the request for the INFO sections that are named, with spaces between them."""
    request = requests.info(*sections.split())
    return Request(request.args, lambda reply: NodeInfo.of(request.decode(reply)))


class Connection:
    """An open connection to one node, on which the tool has logged in. Failures raise KVError.

    With `identifies`, it first asks which node has answered, and keeps that node's INFO raft in `info`.

    Safety: Unlike KVClient, it never reconnects, because a load balancer could then choose another node."""

    def __init__(self, link: Link, timeout: float, *, identifies: bool) -> None:
        self._link, self.info = link, NO_INFO
        try:
            self._open(timeout)
            if identifies:
                self.info = self.execute(info_request("raft"), timeout)
        except BaseException:
            self.close()
            raise

    def _open(self, timeout: float) -> None:
        try:
            problem = Problem.of(self._link.open().result(timeout))
        except TimeoutError:
            problem = Problem.of(self._link.why_late)
        if problem:
            kind = problem.error if isinstance(problem, Refusal) else NotApplied
            raise kind(problem, reason=problem.reason, advice=problem.advice)

    def execute(self, request: Request[T], timeout: float) -> T:
        try:
            reply = self._link.ask(pack(request.args), timeout)
        except FAILURES as failure:
            node, reason = self.info.node or self._link.node, reason_of(failure)
            if request.reads:
                raise NotApplied(reason) from None
            text = f"no reply from {node} ({reason}): the command may have been applied"
            raise Unknown(text, reason=f"no reply from {node}: {reason}") from None
        if isinstance(reply, ErrorReply):
            raise from_reply(redacted(request, reply))
        return request.decode(reply)

    def close(self) -> None:
        self._link.close()
