"""Formats a failure report: the seed, the commit, the options, the shrunk fault list and the end of the trace."""

from __future__ import annotations

import subprocess

from tests.simulation.options import Options
from tests.simulation.run import Result, rerun, shrink

TRACE_LINES_SHOWN = 40


def describe(result: Result) -> str:
    """Return the report for a failed run. This reruns the seed to shrink its fault list."""
    shorter = shrink(result.options, result.faults)
    lines = [
        f"\nseed {result.options.full_seed} of {revision()}: {result.violation}",
        f"  options: {result.options}",
        f"  faults ({len(result.faults)}, shrunk to {len(shorter)}): {', '.join(map(str, shorter))}",
        *(f"  {line}" for line in rerun(result.options, shorter).trace[-TRACE_LINES_SHOWN:]),
        f"  {how_to_reproduce(result.options)}",
    ]
    return "\n".join(lines)


def how_to_reproduce(options: Options) -> str:
    flags = " ".join(f"--{'' if is_on else 'no-'}{name}" for name, is_on in options.workloads.items())
    return f"to reproduce: python -m tests.simulation --seed {options.full_seed} {flags} --trace"


def revision() -> str:
    """Return the Git revision, if known. A seed reproduces a run only with the same code."""
    command = ["git", "describe", "--always", "--dirty"]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return "an unknown commit"
