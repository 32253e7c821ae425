"""A store in S3, Google Cloud Storage or Azure Blob Storage. Importing this module needs the extra `archive`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cache
from itertools import chain
from typing import Any, TypeVar

from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import AzureStore, GCSStore, S3Store

from kvclient.wire import in_background
from kvnode.admin.history.archive.stores.bucket_errors import (
    explain,
    is_absent,
    is_disconnection,
    is_timeout,
    is_unsupported,
    needs_checksum,
)
from kvnode.admin.history.archive.stores.services import Service
from kvnode.admin.history.archive.stores.store import PAGE_OBJECTS, StoreFailure, StoreRefusal, StrayKey

T = TypeVar("T")
Client = S3Store | GCSStore | AzureStore

SLOW_UPLOAD_S = 600.0
"""An upload gets no reply until it has ended. If the service responds, it may take this long: 8 MiB at 14 KiB/s."""
SMALL_BYTES = 64 * 1024
"""An upload of this size never needs more than the ordinary timeout."""
AFTER_SLASH = "0"
"""The character after `/`. A listing that starts here skips the stray keys `/x`, `./x` and `../x` of its folder."""
_CLIENTS: dict[str, type[Client]] = {"s3": S3Store, "gs": GCSStore, "az": AzureStore}


class BucketStore:
    """A `Store` in a bucket. It retries a request only briefly, so that the caller soon learns of an outage."""

    def __init__(self, scheme: str, bucket: str, prefix: str, service: Service, timeout_s: float) -> None:
        self.location = f"{scheme}://{bucket}/{prefix}".rstrip("/")
        self._scheme, self._bucket, self._prefix = scheme, bucket, prefix
        self._service = service
        self._timeout_s = timeout_s
        self._client_with = cache(self._make_client)
        self._sends_checksums = False
        self._is_conditional = True
        self._is_uplink_slow = False
        with self._explained("open"):
            self._client = self._client_with(timeout_s, checksums=False)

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
            if page != sorted(page):  # S3's directory buckets list in any order.
                page[:] = sorted(chain(page, *pages))
            if page[0][0] <= after:
                raise StoreRefusal(f"cannot list {self.location}: the service returned its pages out of order")
            yield from page
            after = page[-1][0]

    def folders(self) -> list[str]:
        with suppress(StrayKey):
            return self._request("list", lambda: sorted(self._client.list_with_delimiter()["common_prefixes"]))
        return self._request("list", self._folders_after_stray_keys)

    def delete(self, names: Sequence[str]) -> None:
        def delete() -> None:
            try:
                self._client.delete(list(names))
            except FileNotFoundError:  # Google and Azure stop at an absent object.
                for name in names:
                    with suppress(FileNotFoundError):
                        self._client.delete(name)

        self._request("delete from", delete)

    # Listings

    def _pages(self, folder: str, after: str) -> Iterator[list[tuple[str, int]]]:
        start = f"{folder}/" if folder else ""
        with self._explained("list"):
            stream = self._client.list(folder, offset=start + after if after else None, chunk_size=PAGE_OBJECTS)
        may_skip = after < AFTER_SLASH
        try:
            while listed := self._request("list", lambda: next(stream, None)):
                found = ((each["path"][len(start) :], each["size"]) for each in listed)
                if page := [(name, size) for name, size in found if name > after and "/" not in name]:
                    may_skip = False
                    yield page
        except StrayKey:
            if not may_skip:  # Safety: The page that obstore has discarded may have objects of the archive.
                raise
            yield from self._pages(folder, AFTER_SLASH)

    def _folders_after_stray_keys(self) -> list[str]:
        """List the folders of a bucket that has stray keys.

        Only a listing of objects can start at an offset, so this jumps from each page to the next folder."""
        folders, offset = set(), AFTER_SLASH
        while listed := next(self._client.list(offset=offset, chunk_size=PAGE_OBJECTS), None):
            for each in listed:
                offset, slash, _ = each["path"].partition("/")
                if slash:
                    folders.add(offset)
                    offset += AFTER_SLASH
            if len(listed) < PAGE_OBJECTS:
                break
        return sorted(folders)

    # Uploads

    def _create(self, name: str, data: bytes) -> bool:
        is_large = len(data) > SMALL_BYTES
        if not (is_large and self._is_uplink_slow):
            try:
                return self._upload(name, data, self._timeout_s)
            except BaseError as error:
                if not (is_large and is_timeout(error)):
                    raise
        if self._exists(name):  # This fails if the service is frozen.
            return False
        began = time.monotonic()
        is_new = self._upload(name, data, max(SLOW_UPLOAD_S, self._timeout_s))
        self._is_uplink_slow = time.monotonic() - began > self._timeout_s
        return is_new

    def _upload(self, name: str, data: bytes, silence_s: float) -> bool:
        """Upload one object.

        Object Lock requires a checksum header, which some services reject. It is sent once it proves necessary."""
        checksums = self._sends_checksums
        try:
            return self._put(self._client_with(silence_s, checksums=checksums), name, data)
        except BaseError as error:
            if checksums or self._scheme != "s3":
                raise
            if needs_checksum(error):
                return self._try_checksum(name, data, silence_s)
            if len(data) > SMALL_BYTES and is_disconnection(error):  # A refusal in mid-upload can get lost.
                with suppress(BaseError):
                    return self._try_checksum(name, data, silence_s)
            raise

    def _try_checksum(self, name: str, data: bytes, silence_s: float) -> bool:
        if is_new := self._put(self._client_with(silence_s, checksums=True), name, data):
            self._sends_checksums = True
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
        if self._exists(name):
            return False
        client.put(name, data, use_multipart=False)
        self._is_conditional = False  # Only now is it certain which header the service has rejected.
        return True

    def _exists(self, name: str) -> bool:
        with suppress(FileNotFoundError):
            self._client.head(name)
            return True
        return False

    # Requests

    def _make_client(self, silence_s: float, *, checksums: bool) -> Client:
        config: Any = {"checksum_algorithm": "SHA256"} if checksums else None
        with self._service.as_environment():
            return _CLIENTS[self._scheme](
                self._bucket,
                prefix=self._prefix or None,
                config=config,
                client_options={  # With any option, obstore ignores those in the environment.
                    "allow_http": self._service.allows_http(),
                    "read_timeout": timedelta(seconds=silence_s),
                    "timeout": timedelta(hours=1),
                },
                retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=2)},
            )

    def _request(self, action: str, work: Callable[[], T]) -> T:
        """Make one request, and translate its errors.

        obstore does not return for a signal, so it runs in another thread."""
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
