"""Sends a single command to a kvnode or Redis server."""

from __future__ import annotations

from kvclient import KVClient, KVError, Timeouts

HOST = "127.0.0.1"
TIMEOUT_S = 5.0

__all__ = ["KVError", "ask"]


def ask(port: int, command: str, *more: str) -> str:
    """Return the reply as text, or raise KVError. `command` is split at spaces; the arguments in `more` are not."""
    with KVClient(f"{HOST}:{port}", timeouts=Timeouts(TIMEOUT_S, TIMEOUT_S, TIMEOUT_S)) as client:
        reply = client.command(*command.split(), *more)
    return reply.decode() if isinstance(reply, bytes) else str(reply)
