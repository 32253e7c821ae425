"""Reads a source in a second thread, so that the source and the target work at the same time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from queue import Empty, Queue
from threading import Event, Thread
from typing import Any

from kvclient.migration.pieces import Batch, Large, Uncopyable

AHEAD = 2
"""How many batches or pieces may wait for the target."""
_END = object()


class _Stopped(Exception):
    """Ends the reading thread once its consumer has stopped."""


@contextmanager
def read_ahead(items: Iterator[Batch | Large]) -> Iterator[Iterator[Batch | Large]]:
    """Yield the same items. The source's exceptions are raised in the consumer, at the same position."""
    queue: Queue[Any] = Queue(AHEAD)
    is_stopped = Event()

    def put(message: object) -> None:
        queue.put(message)
        if is_stopped.is_set():
            raise _Stopped

    def produce() -> None:
        try:
            for item in items:
                is_unwanted = Event()
                put((item, is_unwanted))
                if isinstance(item, Large):
                    put(produce_pieces(item, is_unwanted))
            put(_END)
        except _Stopped:
            pass
        except BaseException as error:
            queue.put(error)

    def produce_pieces(item: Large, is_unwanted: Event) -> object:
        try:
            for piece in item.pieces:
                put(piece)
                if is_unwanted.is_set():
                    break
        except Uncopyable as error:
            return error
        return _END

    def messages() -> Iterator[Any]:
        while (message := queue.get()) is not _END:
            if isinstance(message, BaseException):
                raise message
            yield message

    def consume() -> Iterator[Batch | Large]:
        for item, is_unwanted in messages():
            if isinstance(item, Batch):
                yield item
                continue
            pieces = messages()
            yield item._replace(pieces=pieces)
            is_unwanted.set()
            with suppress(Uncopyable):
                for _ in pieces:
                    pass

    Thread(target=produce, daemon=True).start()
    try:
        yield consume()
    finally:
        is_stopped.set()
        with suppress(Empty):
            while True:
                queue.get_nowait()
