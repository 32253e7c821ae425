"""The environment variables of the object storage services. obstore reads them itself, but panics on some values."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass

from kvnode.admin.archive.stores.store import StoreRefusal

_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:(?P<port>\d{1,5}))?(/[\w./~-]*)?", re.ASCII)
_FORMATS = {
    "AWS_REGION": r"[\w.:-]+",
    "AWS_DEFAULT_REGION": r"[\w.:-]+",
    "AWS_ACCESS_KEY_ID": r"[ -~]+",
    "AWS_SESSION_TOKEN": r"[!-~]+",
    "AZURE_STORAGE_ACCOUNT_NAME": r"\w+",
}


@dataclass(frozen=True)
class Service:
    """An object storage service, such as S3, and the variables that configure it."""

    prefix: str
    credentials: str
    """The variables that a message recommends."""
    endpoints: tuple[str, ...]

    def prepare_environment(self) -> None:
        """Raises StoreRefusal. Empty variables and final newlines are dropped, as templates and Secrets leave them."""
        for name, value in self._variables().items():
            if not (value := value.strip()):
                del os.environ[name]
                continue
            os.environ[name] = value
            if name in self.endpoints:
                self._check_endpoint(name, value)
            elif name in _FORMATS and not re.fullmatch(_FORMATS[name], value, re.ASCII):
                raise StoreRefusal(f"{name} contains an invalid character")

    def allows_http(self) -> bool:
        return os.environ.get(f"{self.prefix}ALLOW_HTTP", "").strip().lower() in ("true", "1", "yes", "on")

    def redact(self, text: str) -> str:
        """Replace each secret with the name of its variable."""
        for name, value in sorted(self._variables().items(), key=lambda item: -len(item[1])):
            is_secret = re.search("KEY|SECRET|TOKEN", name) and not name.endswith("_FILE")
            if value and is_secret:
                text = re.sub(rf"(?<![a-zA-Z]){re.escape(value)}(?![a-zA-Z])", f"${name}", text)
        return text

    def _check_endpoint(self, name: str, value: str) -> None:
        if not (url := _ENDPOINT.fullmatch(value)) or int(url["port"] or 0) > 65535:
            raise StoreRefusal(f"{name} must have the form https://HOST[:PORT], without credentials or a query")
        if value.startswith("http:") and not self.allows_http():
            raise StoreRefusal(f"{name} is not encrypted. Use https://, or set {self.prefix}ALLOW_HTTP=true")

    def _variables(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if name.startswith(self.prefix)}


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
