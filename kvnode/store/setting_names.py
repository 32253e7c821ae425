"""The names in SETTING entries. From cluster version 4 on, a name can have a prefix that ends with a colon."""

from typing import Final

USER: Final = b"user:"
"""A user's name follows. The value holds the user's rules, with password hashes."""


def is_deletion(name: bytes, value: bytes) -> bool:
    """Safety: A name without a prefix keeps its empty value, because members compare checkpoints with release 0.4.0."""
    return not value and b":" in name
