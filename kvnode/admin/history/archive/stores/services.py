"""The environment variables of the object storage services. obstore reads them itself, but panics on some values."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from kvnode.admin.history.archive.stores.store import StoreRefusal

_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:(?P<port>\d{1,5}))?(/[\w./~-]*)?", re.ASCII)
_FORMATS = {
    "AWS_REGION": r"[\w.:-]+",
    "AWS_DEFAULT_REGION": r"[\w.:-]+",
    "AWS_ACCESS_KEY_ID": r"[ -~]+",
    "AWS_SESSION_TOKEN": r"[!-~]+",
    "AZURE_STORAGE_ACCOUNT_NAME": r"\w+",
}
_TLS_VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR")
_ENVIRONMENT_LOCK = threading.Lock()


@dataclass(frozen=True)
class Service:
    """An object storage service, such as S3, and the variables that configure it."""

    prefix: str
    credentials: str
    """The variables that a message recommends."""
    endpoints: tuple[str, ...]
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)

    def configured(self, environment: Mapping[str, str]) -> Service:
        """Return the service with its variables from `environment`. Raises StoreRefusal.

        Empty variables and final newlines are dropped, as templates and Secrets leave them."""
        variables = {name: value.strip() for name, value in environment.items() if self._reads(name) and value.strip()}
        service = replace(self, variables=variables)
        for name, value in variables.items():
            if name in self.endpoints:
                service._check_endpoint(name, value)
            elif name in _FORMATS and not re.fullmatch(_FORMATS[name], value, re.ASCII):
                raise StoreRefusal(f"{name} contains an invalid character")
        return service

    @contextmanager
    def as_environment(self) -> Iterator[None]:
        """Replace the process's variables for a moment, because obstore always reads those when it makes a client."""
        with _ENVIRONMENT_LOCK:
            original = {name: value for name, value in os.environ.items() if self._reads(name)}
            try:
                self._export(self.variables)
                yield
            finally:
                self._export(original)

    def allows_http(self) -> bool:
        return self.variables.get(f"{self.prefix}ALLOW_HTTP", "").lower() in ("true", "1", "yes", "on")

    def redact(self, text: str) -> str:
        """Replace each secret with the name of its variable."""
        for name, value in sorted(self.variables.items(), key=lambda item: -len(item[1])):
            is_secret = re.search("KEY|SECRET|TOKEN", name) and not name.endswith("_FILE")
            if is_secret:
                text = re.sub(rf"(?<![a-zA-Z]){re.escape(value)}(?![a-zA-Z])", f"${name}", text)
        return text

    def _check_endpoint(self, name: str, value: str) -> None:
        if not (url := _ENDPOINT.fullmatch(value)) or int(url["port"] or 0) > 65535:
            raise StoreRefusal(f"{name} must have the form https://HOST[:PORT], without credentials or a query")
        if value.startswith("http:") and not self.allows_http():
            raise StoreRefusal(f"{name} is not encrypted. Use https://, or set {self.prefix}ALLOW_HTTP=true")

    def _reads(self, name: str) -> bool:
        return name.startswith(self.prefix) or name in _TLS_VARIABLES

    def _export(self, variables: Mapping[str, str]) -> None:
        for name in [name for name in os.environ if self._reads(name) and name not in variables]:
            del os.environ[name]
        os.environ.update(variables.items() - os.environ.items())


SERVICES = {
    "s3": Service(
        "AWS_",
        "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"),
    ),
    "gs": Service("GOOGLE_", "GOOGLE_APPLICATION_CREDENTIALS", ("GOOGLE_BASE_URL",)),
    "az": Service(
        "AZURE_",
        "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
        ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
    ),
}
"""By the scheme of their URLs."""
