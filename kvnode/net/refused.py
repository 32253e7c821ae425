"""The placeholder for a request that must not run."""

from __future__ import annotations


class Refused(list[bytes]):
    """A request that exceeded a size limit or was denied. It looks like a command with an empty name.

    `text` is its error reply. `ends_transaction` is set for a denied EXEC, and `closes` if no more input is read."""

    def __init__(self, text: str, *, ends_transaction: bool = False, closes: bool = False) -> None:
        super().__init__((b"",))
        self.text = text
        self.ends_transaction = ends_transaction
        self.closes = closes
