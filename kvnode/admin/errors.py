"""The errors of the tools. Each message is complete, and is meant for the operator.

- Failure
    - Refusal
        - Denied
        - OtherCluster
- NoAnswer, which a tool handles or turns into one of the above
"""

from __future__ import annotations


class Failure(Exception):
    """The operation started and failed."""


class Refusal(Failure):
    """The operation could not start, because its input is invalid or it would not be safe."""


class Denied(Refusal):
    """The node is running, but the credentials, the permissions or TLS do not fit. `reason` says what to do."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"{address}: {reason}")
        self.reason = reason


class OtherCluster(Refusal):
    """An address leads to another cluster than the pinned one, or than the other addresses."""


class NoAnswer(Exception):
    """The node did not respond. The message gives a short reason."""
