"""A store in S3, Google Cloud Storage or Azure Blob Storage. Importing this module needs the extra `archive`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cached_property
from typing import TypeVar

from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import AzureStore, GCSStore, S3Store

from kvclient.wire import in_background
from kvnode.admin.archive.stores.bucket_errors import explain, is_absent, is_timeout, is_unsupported
from kvnode.admin.archive.stores.services import SERVICES
from kvnode.admin.archive.stores.store import StoreFailure

T = TypeVar("T")
Client = S3Store | GCSStore | AzureStore

SILENCE_S = 10.0
"""A request fails if nothing arrives for this long. An upload gets no reply until it has ended."""
SLOW_UPLOAD_S = 600.0
"""The limit for an upload that needs longer, although the service responds. It allows 8 MiB at 14 KiB/s."""
SMALL_BYTES = 64 * 1024
"""An upload of this size never needs longer."""
_CLIENTS: dict[str, type[Client]] = {"s3": S3Store, "gs": GCSStore, "az": AzureStore}


class BucketStore:
    """A `Store`. It retries a request only briefly, so that the caller soon learns of an outage."""

    def __init__(self, scheme: str, bucket: str, prefix: str) -> None:
        self.location = f"{scheme}://{bucket}/{prefix}".rstrip("/")
        self._scheme, self._bucket, self._prefix = scheme, bucket, prefix
        self._service = SERVICES[scheme]
        self._service.prepare_environment()
        self._is_conditional = True
        self._is_uplink_slow = False
        with self._explained("open"):
            self._client = self._make_client(SILENCE_S)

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

    def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        start = f"{folder}/" if folder else ""

        def listed() -> Iterator[tuple[str, int]]:
            for page in self._client.list(folder, offset=start + after if after else None):
                for each in page:
                    name = each["path"][len(start) :]
                    if name > after and "/" not in name:
                        yield name, each["size"]

        return self._request("list", lambda: dict(sorted(listed())))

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
        self._is_uplink_slow = time.monotonic() - began > SILENCE_S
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
        return self._make_client(SLOW_UPLOAD_S)

    def _make_client(self, silence_s: float) -> Client:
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
