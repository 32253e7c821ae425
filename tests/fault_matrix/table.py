"""Formats the fault matrix as a Markdown table."""

from __future__ import annotations

from tests.fault_matrix.rows import ROWS

HEADER = """# Fault matrix
Each row describes a network (N), process (P), disk (D) or clock (C) fault and the expected result. Test paths are
relative to `tests/`. `make test-fault-matrix` runs the tests in `tests/fault_matrix` at full length, and
`pytest tests/fault_matrix` runs shortened versions. See docs/internals/TESTING.md for the other suites.

| Row | Fault | Expected result | Tests |
| --- | --- | --- | --- |
"""


def render() -> str:
    """Return the table with its introduction."""
    lines = []
    for row in ROWS:
        tests = [f"`{test}`" for test in row.tests]
        if row.not_covered:
            tests.append(f"*Not covered:* {row.not_covered}")
        lines.append(f"| {row.id} | {row.fault} | {row.expected} | {'<br>'.join(tests)} |")
    return HEADER + "\n".join(lines) + "\n"
