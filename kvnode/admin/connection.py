"""One connection of a tool to a client port."""

from __future__ import annotations

import ssl
from typing import TypeVar

from kvclient import NotApplied, Timeouts, Unknown, requests
from kvclient.advice import Problem
from kvclient.calls import redacted
from kvclient.credentials import Credentials
from kvclient.errors import Refusal, from_reply
from kvclient.nodes import parse_node
from kvclient.replies import ErrorReply
from kvclient.request_base import Request
from kvclient.wire import FAILURES, Link, pack, reason_of

T = TypeVar("T")


class Connection:
    """`fields` is the INFO raft of the node that answers, and `node` is its id. Failures raise KVError.

    Safety: Unlike KVClient, it never reconnects, because a load balancer could then choose another node."""

    def __init__(self, address: str, credentials: Credentials, tls: ssl.SSLContext | None, timeout: float) -> None:
        self._link = Link(parse_node(address), Timeouts(timeout, timeout, timeout), credentials, tls)
        try:
            self._open(timeout)
            self.fields = self.execute(requests.info("raft"), timeout)
        except BaseException:
            self.close()
            raise
        self.node = str(self.fields.get("node", ""))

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
            if request.reads:
                raise NotApplied(reason_of(failure)) from None
            text = f"no reply from {self.node} ({reason_of(failure)}): the command may have been applied"
            raise Unknown(text, reason=f"no reply from {self.node}: {reason_of(failure)}") from None
        if isinstance(reply, ErrorReply):
            raise from_reply(redacted(request, reply))
        return request.decode(reply)

    def close(self) -> None:
        self._link.close()
