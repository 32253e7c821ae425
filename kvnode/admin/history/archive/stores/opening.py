"""Chooses the store for a location that the user typed. Errors do not repeat a URL, since it may contain a secret."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import unquote

from kvnode.admin.history.archive.stores.directory import DirectoryStore
from kvnode.admin.history.archive.stores.services import SERVICES
from kvnode.admin.history.archive.stores.store import TIMEOUT_VARIABLE, Store, StoreRefusal

TIMEOUT_S = 30.0
"""A request to a bucket fails if nothing arrives for this long."""
TIMEOUT_S_MAX = 3600
_EXPECTED = "expected a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH"
_URL = re.compile(r"\s*([\w+.@-]+:/|(s3|gs|az)(:|;?//))", re.IGNORECASE)


def is_url(text: str) -> bool:
    """Whether a location is meant as a URL.

    A mistyped URL such as `s3:/bucket` counts too, so that it never becomes a directory on the local disk."""
    return _URL.match(text) is not None


def open_store(text: str, variables: Mapping[str, str] | None = None, *, timeout_s: float = TIMEOUT_S) -> Store:
    """Return the store at a location. Raises StoreRefusal. The store itself is not contacted or changed.

    `variables` replaces the environment. `timeout_s` applies unless the operator has set TIMEOUT_VARIABLE there."""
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
    if scheme in SERVICES:
        return _open_bucket(scheme, rest, os.environ if variables is None else variables, timeout_s)
    advice = ". Put the address of an S3 server in AWS_ENDPOINT_URL" if scheme in ("http", "https") else ""
    raise StoreRefusal(f"{scheme}:// is not supported; {_EXPECTED}{advice}")


def _open_bucket(scheme: str, rest: str, variables: Mapping[str, str], timeout_s: float) -> Store:
    service = SERVICES[scheme]
    bucket, *folders = rest.split("/")
    if re.search("[@?#&;]", rest):
        raise StoreRefusal(f"the URL must not contain credentials or options. Set {service.credentials}")
    if not re.fullmatch(r"\w[\w.-]*", bucket, re.ASCII):
        raise StoreRefusal(f"expected a bucket's name after {scheme}://. A server belongs in {service.endpoints[0]}")
    if {".", ".."} & {*folders} or not rest.isprintable():
        raise StoreRefusal("the URL must not contain `.` or `..` as a folder, or a control character")
    try:
        from kvnode.admin.history.archive.stores.bucket import BucketStore
    except ImportError:
        install = f"{sys.executable} -m pip install 'obstore>=0.12.1'"
        raise StoreRefusal(f"{scheme}:// needs kvnode's extra `archive`. To add it, run: {install}") from None
    prefix = "/".join(filter(None, folders))
    return BucketStore(scheme, bucket, prefix, service.configured(variables), _timeout_s(variables) or timeout_s)


def _timeout_s(variables: Mapping[str, str]) -> float | None:
    if not (text := variables.get(TIMEOUT_VARIABLE, "").strip()):
        return None
    if not (number := re.fullmatch(r"(\d+(\.\d+)?)s?", text)) or not 0 < float(number[1]) <= TIMEOUT_S_MAX:
        raise StoreRefusal(f"{TIMEOUT_VARIABLE} must be a number of seconds, above 0 and at most {TIMEOUT_S_MAX}")
    return float(number[1])
