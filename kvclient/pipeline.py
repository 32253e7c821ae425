"""Transactions for the client library."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from inspect import isfunction
from typing import Any, Self

from kvclient import collection_requests, requests
from kvclient.errors import CommandError, from_result
from kvclient.replies import ErrorReply
from kvclient.request_base import ENDS_TRANSACTION, Request, note_signature

_METHODS = {
    name: make
    for module in (requests, collection_requests)
    for name, make in vars(module).items()
    if isfunction(make)
    and make.__module__ == module.__name__
    and str(make.__annotations__.get("return")).startswith("Request[")
}


class Pipeline:
    """Queues commands and sends them as one MULTI/EXEC transaction, which is committed as a single log entry.

    A pipeline has the same command methods as the client. Each returns the pipeline, so calls can be chained. Blocking
    commands do not wait in a transaction. The end of a `with` block discards the commands that were not executed.
    """

    def __init__(self, execute: Callable[[Request[list[Any]]], Any], transaction: bool = True) -> None:
        if not transaction:
            raise ValueError("a kvclient pipeline is always a transaction; omit transaction=False")
        self._execute = execute
        self._requests: list[Request[Any]] = []

    def __getattr__(self, name: str) -> Callable[..., Pipeline]:
        if name not in _METHODS:
            raise AttributeError(f"a pipeline has no method {name!r}")

        def add(*args: Any, **options: Any) -> Pipeline:
            try:
                request = _METHODS[name](*args, **options)
            except TypeError as error:
                note_signature(error, _METHODS[name])
                raise
            command = request.args[0].upper() if request.args else b""
            if command in ENDS_TRANSACTION:
                # Safety: later commands would run outside the transaction, and a retry could apply them twice.
                raise CommandError(f"ERR {command.decode()} is not allowed in a pipeline")
            self._requests.append(request)
            return self

        return add

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *_METHODS]

    def __len__(self) -> int:
        return len(self._requests)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._requests = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()

    def execute(self) -> Any:
        """Send the commands and return their results in a list. With AsyncKVClient, await the result.

        A command that fails while it executes has a CommandError in the list, and the others are applied. If this
        method raises CommandError or NotApplied, no write was applied. Unknown means that all or none were."""
        collected, self._requests = self._requests, []
        return self._execute(transaction(collected))


def transaction(collected: Sequence[Request[Any]]) -> Request[list[Any]]:
    queued = tuple(request.args for request in collected if request.args)

    def decode(replies: Any) -> list[Any]:
        if len(queued) < len(collected):
            received = iter(replies)
            replies = [next(received) if request.args else () for request in collected]
        return [
            from_result(reply) if isinstance(reply, ErrorReply) else request.decode(reply)
            for request, reply in zip(collected, replies, strict=True)
        ]

    return Request((b"EXEC",), decode, queued)
