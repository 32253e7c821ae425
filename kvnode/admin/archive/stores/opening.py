"""Chooses the store for a location that the user typed. Errors do not repeat a URL, since it may contain a secret."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import unquote

from kvnode.admin.archive.stores.directory import DirectoryStore
from kvnode.admin.archive.stores.store import Store, StoreRefusal

_EXPECTED = "expected a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH"
_URL = re.compile(r"\s*([a-z][a-z0-9+.-]*:/|(s3|gs|az)(:|;?//))", re.IGNORECASE)


def is_url(text: str) -> bool:
    """A mistyped URL such as `s3:/bucket` counts too, so that it never becomes a directory on the local disk."""
    return _URL.match(text) is not None


def open_store(text: str) -> Store:
    """Raises StoreRefusal. The store itself is not contacted or changed."""
    if not text.strip():
        raise StoreRefusal(f"the location is empty; {_EXPECTED}")
    if not is_url(text):
        try:
            return DirectoryStore(Path(text).expanduser())
        except RuntimeError:
            raise StoreRefusal(f"cannot find the home directory in {text}") from None
    if not (url := re.fullmatch(r"([\w+.-]+)://(.*)", text.strip())):
        raise StoreRefusal(f"the location is not a valid URL; {_EXPECTED}")
    scheme, rest = url[1].lower(), url[2]
    if scheme == "file":
        if not rest.startswith(("/", "localhost/")):
            raise StoreRefusal("a file URL needs an absolute path, as in file:///mnt/archive")
        return DirectoryStore(Path(unquote(rest.removeprefix("localhost"))))
    advice = ". Put the address of an S3 server in AWS_ENDPOINT_URL" if scheme in ("http", "https") else ""
    raise StoreRefusal(f"{scheme}:// is not supported; {_EXPECTED}{advice}")
