"""Compiles the C bridge alone, which takes a second, and lets the source tree import it.

As a pytest plugin (`-p tests.bridge.building`), this makes all tests of that run use the bridge.
"""

from __future__ import annotations

import os
import subprocess
import sysconfig
from pathlib import Path

import kvnode.scripting
from kvnode.scripting import bridge

SOURCE = Path(kvnode.scripting.__file__).parent / "c"
VARIABLE = "TEST_BRIDGE_DIRECTORY"
WARNINGS = ["-Wall", "-Werror"]
SANITIZERS = ["-g", "-fsanitize=address,undefined,float-cast-overflow", "-fno-sanitize-recover=all"]


def build(directory: Path, *, is_sanitized: bool = False, source: Path = SOURCE) -> dict[str, str]:
    """Return the environment of a process that calls `load`."""
    options = ["-O1", *SANITIZERS] if is_sanitized else ["-O2"]
    options += ["-shared", "-fPIC", "-fvisibility=hidden", f"-I{sysconfig.get_path('include')}", *WARNINGS]
    subprocess.run(["cc", *options, *sorted(source.glob("*.c")), "-o", directory / "_bridge.so"], check=True)
    environment = os.environ | {VARIABLE: str(directory)}
    if is_sanitized:  # Python does not free everything when it exits, so the fuzzer looks for leaks itself.
        environment |= {"LD_PRELOAD": str(sanitizer()), "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}
    return environment


def sanitizer() -> Path | None:
    """Return the library of AddressSanitizer, if it is installed."""
    path = Path(subprocess.check_output(["cc", "-print-file-name=libasan.so"], text=True).strip())
    return path if path.is_absolute() else None


def load() -> None:
    kvnode.scripting.__path__.insert(0, os.environ[VARIABLE])
    assert bridge.state(True) == "on", bridge.state(True)


def pytest_configure() -> None:
    load()
