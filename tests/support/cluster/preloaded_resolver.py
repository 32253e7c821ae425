"""Builds and controls the fake DNS resolver in preloaded_resolver.c."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster.harness import eventually


class PreloadedResolver:
    """Controls the DNS replies for every process that runs with `environment`."""

    def __init__(self, directory: Path) -> None:
        compiler = shutil.which("cc")
        if compiler is None:
            pytest.skip("there is no C compiler (cc) to build tests/support/cluster/preloaded_resolver.c with")
        library = directory / "names.so"
        flags = ["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror"]
        subprocess.run(
            [compiler, *flags, "-o", library, Path(__file__).with_name("preloaded_resolver.c"), "-ldl"], check=True
        )
        self._file = directory / "names"
        self._rules: dict[str, str] = {}
        self.environment = {"LD_PRELOAD": str(library), "NAMES": str(self._file)}

    def set(self, delay_ms: int, answer: str, *names: str) -> None:
        self._rules |= {name: f"{name} {delay_ms} {answer}\n" for name in names}
        written = self._file.with_suffix(".new")
        written.write_text("".join(self._rules.values()))
        written.replace(self._file)

    def wait_for(self, what: str, times: int) -> None:
        """Wait until the resolver has logged `what` another `times` times."""
        log = self._file.with_suffix(".log")
        before = log.read_text().count(what)
        eventually(lambda: log.read_text().count(what) >= before + times, f"{what}, {times} times")
