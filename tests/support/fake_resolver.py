"""A fake DNS resolver. It replaces getaddrinfo so that no query leaves the process."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

real_getaddrinfo = socket.getaddrinfo


class FakeResolver:
    """A replacement for getaddrinfo. A lookup blocks until the test provides the host's addresses or an error."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self._answered: list[str] = []
        self._answers: dict[str, tuple[str, ...] | Exception] = {}
        self._changed = threading.Condition()
        self._is_over = False

    def answer(self, host: str, *addresses: str, error: Exception | None = None) -> None:
        with self._changed:
            self._answers[host] = error or addresses
            self._changed.notify_all()

    def answer_once(self, host: str, *addresses: str) -> None:
        """Answer only the pending lookup. Later lookups block again."""
        self.answer(host, *addresses)
        with self._changed:
            assert self._changed.wait_for(lambda: host in self._answered, 10), f"{host}: no lookup is pending"
        self.stop_answering(host)

    def stop_answering(self, host: str) -> None:
        with self._changed:
            del self._answers[host]

    def wait_until_asked(self, host: str, times: int = 1) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: self.asked.count(host) >= times, 10), f"{host}: {self.asked}"

    def close(self) -> None:
        with self._changed:
            self._is_over = True
            self._changed.notify_all()

    def getaddrinfo(self, host: str, port: Any, *arguments: Any, flags: int = 0, **options: Any) -> list[Any]:
        host.encode("idna")  # This raises for an invalid hostname, as the real function does.
        try:
            return real_getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            if flags & socket.AI_NUMERICHOST:
                raise
        with self._changed:
            self.asked.append(host)
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_over or host in self._answers)
            answer = self._answers.get(host, socket.gaierror(socket.EAI_AGAIN, "the test is over"))
            self._answered.append(host)
            self._changed.notify_all()
        if isinstance(answer, Exception):
            raise type(answer)(*answer.args)  # Raise a copy, because a traceback keeps its callers alive.
        return [entry for address in answer for entry in self.getaddrinfo(address, port)]


@contextmanager
def fake_resolver() -> Iterator[FakeResolver]:
    names = FakeResolver()
    with patch.object(socket, "getaddrinfo", names.getaddrinfo):
        try:
            yield names
        finally:
            names.close()
