"""Lets a reader outlast an outage of its bucket. Only the request that failed is repeated, so no work is lost."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import wait
from itertools import islice
from math import inf
from typing import TypeVar

from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.history.archive.stores.store import PAGE_OBJECTS, Store, StoreFailure, StoreUnreachable
from kvnode.admin.system import System

T = TypeVar("T")

PATIENCE_MINUTES = 5
"""How long one request is repeated."""
PAUSE_S = 1.0
SLOW_S = 5.0
"""The operator is told about a request that takes longer."""
REPEAT_S = 30.0
"""How often the operator is told that the reader still waits."""


class PatientStore:
    """A `Store` that repeats the requests of another one after a StoreFailure, and tells `note` that it waits.

    It does not wait for a service that has never replied, because its address is probably mistyped."""

    def __init__(self, store: Store, note: Callable[[str], None], system: System) -> None:
        self.location = store.location
        self._store, self._note, self._system = store, note, system
        self._has_replied = False
        self._noted_s: dict[str, float] = {}  # when each kind of wait was last reported
        self._noting = threading.Lock()

    def create(self, name: str, data: bytes) -> bool:
        return self._repeat(lambda: self._store.create(name, data))

    def read(self, name: str) -> bytes | None:
        return self._repeat(lambda: self._store.read(name))

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        listing = self._store.objects(folder, after)

        def next_page() -> list[tuple[str, int]]:
            nonlocal listing
            try:
                return list(islice(listing, PAGE_OBJECTS))
            except StoreFailure:
                # Safety: A listing that has failed yields nothing more, which would hide the newest objects.
                listing = self._store.objects(folder, after)
                raise

        while page := self._repeat(next_page):
            yield from page
            after = page[-1][0]

    def folders(self) -> list[str]:
        return self._repeat(self._store.folders)

    def delete(self, names: Sequence[str]) -> None:
        self._repeat(lambda: self._store.delete(names))

    def _repeat(self, request: Callable[[], T]) -> T:
        for _ in Retrier(self._system, 60 * PATIENCE_MINUTES, PAUSE_S).polls():
            try:
                return self._attempt(request)
            except StoreFailure as error:
                if isinstance(error, StoreUnreachable) and not self._has_replied:
                    raise
                self._has_replied, cause = True, str(error)
                self._report("failure", f"waiting for the bucket, for up to {PATIENCE_MINUTES} minutes: {cause}")
        raise StoreFailure(f"gave up after {PATIENCE_MINUTES} minutes: {cause}")

    def _attempt(self, request: Callable[[], T]) -> T:
        reply = self._system.in_background(request)
        if wait([reply], SLOW_S).not_done:
            self._report("delay", f"waiting for {self.location}, which is slow to reply")
        result = reply.result()
        self._has_replied = True
        return result

    def _report(self, kind: str, text: str) -> None:
        with self._noting:
            if (now_s := self._system.now_s()) >= self._noted_s.get(kind, -inf) + REPEAT_S:
                self._noted_s[kind] = now_s
                self._note(text)
