"""The recorded instruction counts that `make costs` enforces, and the tools that produced them."""

from __future__ import annotations

import json
import platform
import re
from importlib.metadata import distribution, version
from pathlib import Path

FILE = Path(__file__).with_suffix(".json")
TOLERANCE = 0.05


def installed_tools() -> dict[str, str]:
    """Describe what the counts of this interpreter's kvnode depend on, besides its source."""
    libraries = [file for file in distribution("kvnode").files or [] if "__mypyc" in file.name]
    compiler = re.search(rb"(GCC: |clang version )[ -~]+", libraries[0].read_binary()) if libraries else None
    return {
        "machine": " ".join([platform.machine(), *platform.libc_ver()]),
        "Python": f"{platform.python_version()} ({platform.python_compiler()})",
        "compiler": compiler[0].decode() if compiler else "unknown" if libraries else "none",
        **{package: version(package) for package in ("mypy", "lupa", "msgpack", "hiredis")},
    }


def platform_differences(tools: dict[str, str], file: Path = FILE) -> list[str]:
    """Describe the differences that no commit causes. The packages are locked, so an upgrade must meet the budgets."""
    recorded = json.loads(file.read_text())["tools"]
    names = [name for name in ("machine", "Python", "compiler") if tools.get(name) != recorded.get(name)]
    return [f"{name} {recorded.get(name)}, not {tools.get(name)}" for name in names]


def record(counts: dict[str, int], tools: dict[str, str], file: Path = FILE) -> None:
    """Update the budgets that the file lists. Raises ValueError if it would then mix the counts of different tools."""
    recorded = json.loads(file.read_text())
    if tools != recorded["tools"] and not recorded["budgets"].keys() <= counts.keys():
        raise ValueError("the budgets were recorded with other tools, so record all of them, without --only")
    budgets = {name: counts.get(name, budget) for name, budget in recorded["budgets"].items()}
    file.write_text(json.dumps({"tools": tools, "budgets": budgets}, indent=2) + "\n")


def compare(counts: dict[str, int], tools: dict[str, str], file: Path = FILE) -> tuple[list[str], bool]:
    """Return the lines of a report, and whether every count is within the tolerance of its budget."""
    recorded = json.loads(file.read_text())
    lines, has_passed = [f"{'':<34}{'budget':>10}{'count':>10}"], True
    for name, budget in recorded["budgets"].items():
        if name in counts:
            is_over = counts[name] > budget * (1 + TOLERANCE)
            has_passed &= not is_over
            change = f"{counts[name] / budget - 1:>+9.1%}{'  over budget' if is_over else ''}"
            lines.append(f"{name:<34}{budget:>10,}{counts[name]:>10,}{change}")
    if tools != recorded["tools"]:
        lines.append("The budgets were recorded with other tools, which can change the counts:")
        for name, tool in tools.items():
            if tool != recorded["tools"].get(name):
                lines.append(f"  {name}: {recorded['tools'].get(name)} then, {tool} now")
        lines.append("To judge a change, first run `make test-costs COSTS=--record` without the change.")
    return lines, has_passed
