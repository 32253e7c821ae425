"""The errors of the tools. Each message is complete, and is meant for the operator.

- Failure
    - NotYet
    - Refusal
        - Denied
        - OtherCluster
- NoAnswer, which a tool handles or turns into one of the above

Code decides by an error's class or its `cause`, and never by its message.
"""

from __future__ import annotations

from kvclient.advice import Cause, Problem


class Failure(Exception):
    """The operation started and failed."""


class NotYet(Failure):
    """The operation met an obstacle that may pass, such as an election (cluster/retrying.py)."""


class Refusal(Failure):
    """The operation could not start, because its input is invalid or it would not be safe."""


class Denied(Refusal):
    """The node is running, but the credentials, the permissions or TLS do not fit. `reason` says what to do."""

    def __init__(self, address: str, reason: str, cause: Cause = Cause.NOT_ADMITTED) -> None:
        super().__init__(f"{address}: {reason}")
        self.reason, self.cause = reason, cause


class OtherCluster(Refusal):
    """An address leads to another cluster than the pinned one, or than the other addresses."""


class NoAnswer(Exception):
    """The node did not respond. The message is a short reason without the address."""

    @property
    def cause(self) -> Cause:
        return Problem.of(self).cause
