"""A store in S3, Google Cloud Storage or Azure Blob Storage. Importing this module needs the extra `archive`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cached_property
from itertools import chain
from typing import TypeVar

from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import AzureStore, GCSStore, S3Store

from kvclient.wire import in_background
from kvnode.admin.archive.stores.bucket_errors import explain, is_absent, is_timeout, is_unsupported
from kvnode.admin.archive.stores.services import Service
from kvnode.admin.archive.stores.store import StoreFailure

T = TypeVar("T")
Client = S3Store | GCSStore | AzureStore

PAGE_OBJECTS = 1000
"""The most that S3 lists in one reply."""
SLOW_UPLOAD_S = 600.0
"""An upload gets no reply until it has ended. If the service responds, it may take this long: 8 MiB at 14 KiB/s."""
SMALL_BYTES = 64 * 1024
"""An upload of this size never needs more than the ordinary timeout."""
_CLIENTS: dict[str, type[Client]] = {"s3": S3Store, "gs": GCSStore, "az": AzureStore}


class BucketStore:
    """A `Store`. It retries a request only briefly, so that the caller soon learns of an outage."""

    def __init__(self, scheme: str, bucket: str, prefix: str, service: Service, timeout_s: float) -> None:
        self.location = f"{scheme}://{bucket}/{prefix}".rstrip("/")
        self._scheme, self._bucket, self._prefix = scheme, bucket, prefix
        self._service = service
        self._timeout_s = timeout_s
        self._lists_in_order = True
        self._is_conditional = True
        self._is_uplink_slow = False
        with self._explained("open"):
            self._client = self._make_client(timeout_s)

    def create(self, name: str, data: bytes) -> bool:
        return self._request("write to", lambda: self._create(name, data))

    def read(self, name: str) -> bytes | None:
        def get() -> bytes | None:
            try:
                return bytes(self._client.get(name).bytes())
            except FileNotFoundError as error:
                if is_absent(error):
                    return None
                raise

        return self._request(f"read {name} in", get)

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        pages = self._pages(folder, after)
        for page in pages:
            if not self._lists_in_order or page != sorted(page):  # S3's directory buckets list in any order.
                page[:] = sorted(chain(page, *pages))
            if page[0][0] <= after:
                self._lists_in_order = False
                raise StoreFailure(f"cannot list {self.location}: the service returned its pages out of order")
            yield from page
            after = page[-1][0]

    def folders(self) -> list[str]:
        return self._request("list", lambda: sorted(self._client.list_with_delimiter()["common_prefixes"]))

    def delete(self, names: Sequence[str]) -> None:
        def delete() -> None:
            try:
                self._client.delete(list(names))
            except FileNotFoundError:  # Google and Azure stop at an absent object.
                for name in names:
                    with suppress(FileNotFoundError):
                        self._client.delete(name)

        self._request("delete from", delete)

    def _pages(self, folder: str, after: str) -> Iterator[list[tuple[str, int]]]:
        start = f"{folder}/" if folder else ""
        with self._explained("list"):
            stream = self._client.list(folder, offset=start + after if after else None, chunk_size=PAGE_OBJECTS)
        while listed := self._request("list", lambda: next(stream, None)):
            found = ((each["path"][len(start) :], each["size"]) for each in listed)
            if page := [(name, size) for name, size in found if name > after and "/" not in name]:
                yield page

    def _create(self, name: str, data: bytes) -> bool:
        is_large = len(data) > SMALL_BYTES
        if not (is_large and self._is_uplink_slow):
            try:
                return self._put(self._client, name, data)
            except BaseError as error:
                if not (is_large and is_timeout(error)):
                    raise
        if self._exists(name):  # This fails if the service is frozen.
            return False
        began = time.monotonic()
        is_new = self._put(self._patient_client, name, data)
        self._is_uplink_slow = time.monotonic() - began > self._timeout_s
        return is_new

    def _put(self, client: Client, name: str, data: bytes) -> bool:
        if self._is_conditional:
            try:
                client.put(name, data, mode="create")
                return True
            except AlreadyExistsError:
                # Safety: obstore also raises this for a conflict with another request, which may then fail.
                if self._exists(name):
                    return False
                raise StoreFailure(f"cannot write to {self.location}: another request for {name} interfered") from None
            except (BaseError, NotImplementedError) as error:
                if not is_unsupported(error):
                    raise
                self._is_conditional = False
        if self._exists(name):
            return False
        client.put(name, data, use_multipart=False)
        return True

    def _exists(self, name: str) -> bool:
        with suppress(FileNotFoundError):
            self._client.head(name)
            return True
        return False

    @cached_property
    def _patient_client(self) -> Client:
        return self._make_client(max(SLOW_UPLOAD_S, self._timeout_s))

    def _make_client(self, silence_s: float) -> Client:
        with self._service.as_environment():
            return _CLIENTS[self._scheme](
                self._bucket,
                prefix=self._prefix or None,
                client_options={  # With any option, obstore ignores those in the environment.
                    "allow_http": self._service.allows_http(),
                    "read_timeout": timedelta(seconds=silence_s),
                    "timeout": timedelta(hours=1),
                },
                retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=2)},
            )

    def _request(self, action: str, work: Callable[[], T]) -> T:
        """obstore does not return for a signal, so it runs in another thread."""
        with self._explained(action):
            return in_background(work).result()

    @contextmanager
    def _explained(self, action: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            error.__traceback__ = None  # Its cycle would keep the data of each failed upload in memory.
            kind, cause = explain(error, self._service)
            raise kind(f"cannot {action} {self.location}: {cause}") from None
