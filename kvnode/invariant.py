"""Invariant checks. A violated invariant is a bug, and it stops the node with a readable message."""


class InvariantError(Exception):
    """An internal invariant was violated, so the node's state can no longer be trusted."""


def invariant(condition: object, message: str) -> None:
    """Raise InvariantError with `message` unless `condition` is true. Unlike `assert`, this also runs under -O."""
    if not condition:
        raise InvariantError(message)
