"""Summarize the skipped tests of several pytest runs: `python -m tests.skipped JUNIT_XML...`."""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from xml.etree import ElementTree

MODULES_SHOWN = 3


def read_skips(report: Path) -> Iterator[tuple[str, str]]:
    """Yield the reason and the module name of each skipped test."""
    for case in ElementTree.parse(report).iter("testcase"):
        skip = case.find("skipped")
        if skip is None or skip.get("type") == "pytest.xfail":
            continue
        reason = skip.attrib["message"]
        if reason == "collection skipped":  # A whole module was skipped. The text is a (path, line, reason) tuple.
            reason = ast.literal_eval(skip.text or "")[2].removeprefix("Skipped: ")
        module = case.attrib["classname"] or case.attrib["name"]
        yield reason, module.rpartition(".")[2]


def summarize(reports: Iterable[Path]) -> str:
    """Return one line per reason, with the number of tests and their modules."""
    by_reason: dict[str, list[str]] = defaultdict(list)
    for report in reports:
        for reason, module in read_skips(report):
            by_reason[reason].append(module)
    lines = ["Skipped tests:" if by_reason else "No tests were skipped."]
    for reason, modules in sorted(by_reason.items()):
        names = sorted(set(modules))
        more = f" and {len(names) - MODULES_SHOWN} more" if len(names) > MODULES_SHOWN else ""
        lines.append(f"{len(modules):6}  {reason} [{', '.join(names[:MODULES_SHOWN])}{more}]")
    return "\n".join(lines)


if __name__ == "__main__":
    print(summarize(map(Path, sys.argv[1:])))
