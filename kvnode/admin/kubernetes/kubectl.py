"""Runs kubectl with the user's current context."""

from __future__ import annotations

import json
import subprocess
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import IO, Any

from kvnode.admin.errors import Failure, Refusal


@dataclass(frozen=True, slots=True)
class Kubectl:
    """Runs kubectl in one namespace."""

    namespace: str

    def run(self, *words: str, stdin: bytes | IO[bytes] = b"") -> str:
        """Return the output. Raises Failure."""
        source: dict[str, Any] = {"input" if isinstance(stdin, bytes) else "stdin": stdin}
        try:
            done = subprocess.run(["kubectl", "-n", self.namespace, *words], capture_output=True, check=False, **source)
        except OSError as error:
            raise Refusal(f"cannot run kubectl: {error.strerror}") from None
        if done.returncode:
            raise Failure(f"`kubectl {' '.join(words)}` failed: {done.stderr.decode(errors='replace').strip()}")
        return str(done.stdout.decode(errors="replace"))

    def get(self, kind: str, name: str) -> Any:
        """Return the object, or {} if it does not exist."""
        return json.loads(self.run("get", kind, name, "--ignore-not-found", "--output=json") or "{}")

    def write_secret(self, name: str, data: Mapping[str, bytes], version: str) -> str:
        """Create or replace a Secret, and return its new version.

        This fails unless the Secret still has `version`, which is "" for a new one."""
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": name, "resourceVersion": version},
            "data": {key: b64encode(value).decode() for key, value in data.items()},
        }
        words = "replace" if version else "create", "-f", "-", "--output=jsonpath={.metadata.resourceVersion}"
        return self.run(*words, stdin=json.dumps(secret).encode())
