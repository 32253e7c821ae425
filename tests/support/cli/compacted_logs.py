"""Deletes a log's first segment as compaction would, and reads the JSON output of `kvnode inspect-log`."""

from __future__ import annotations

import json
from pathlib import Path

from tests.support.cli.small_logs import inspect


def compact(directory: Path) -> Path:
    (first,) = directory.glob("*1.log")
    first.unlink()
    return directory


def objects(*arguments: object) -> list:
    return [json.loads(line) for line in inspect(*arguments, "--json").stdout.splitlines()]
