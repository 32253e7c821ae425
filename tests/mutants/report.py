"""Formats mutation test results as Markdown."""

from __future__ import annotations

from collections.abc import Iterable

from tests.mutants.trial import Verdict
from tests.simulation.report import revision

HEAD = """| Mutant | Description | Caught by | Test time (s) | Simulator | Simulator time (s) |
| --- | --- | --- | ---: | --- | ---: |
"""


def render(verdicts: Iterable[Verdict]) -> str:
    """Return a summary line, the results table and the list of surviving mutants."""
    rows = sorted(verdicts, key=lambda verdict: verdict.patch.number)
    caught = [verdict for verdict in rows if verdict.test]
    simulated = [verdict for verdict in rows if verdict.seeds]
    lines = [f"At revision {revision()}, the tests caught {len(caught)} of {len(rows)} mutants"]
    if simulated:
        lines[0] += f". The simulator caught {sum(bool(each.violation) for each in simulated)} of {len(simulated)}"
    lines[0] += "."
    lines += ["", HEAD + "\n".join(map(_row, rows)), ""]
    survivors = [verdict for verdict in rows if verdict.survives]
    if survivors:
        lines += ["Survivors (each indicates a missing test):", "", *(f"- {verdict}" for verdict in survivors), ""]
    instead = [verdict for verdict in rows if verdict.row.instead_of]
    if instead:
        lines += ["Substitutes for rules about features that kvnode does not have:", ""]
        lines += [f"- {verdict.patch.id} replaces a rule about {verdict.row.instead_of}" for verdict in instead]
        lines += [""]
    return "\n".join(lines)


def _row(verdict: Verdict) -> str:
    patch = verdict.patch
    caught = f"`{verdict.test.removeprefix('tests/')}`" if verdict.test else "**survived**"
    simulator, seeds_s = "not run", ""
    if verdict.row.unseen is not None:
        simulator = f"skipped: {verdict.row.unseen}"
    elif verdict.seeds:
        seeds_s = f"{verdict.seeds_s:.1f}"
        simulator = f"seed {verdict.seed}: {_first_line(verdict.violation)}" if verdict.violation else ""
        simulator = simulator or f"**not caught in {verdict.seeds} seeds**"
    cells = (f"{patch.id} {patch.name}", patch.why, caught, f"{verdict.tests_s:.1f}", simulator, seeds_s)
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


def _first_line(text: str | None, characters_max: int = 60) -> str:
    line = (text or "").splitlines()[0]
    return line if len(line) <= characters_max else line[: characters_max - 1].rstrip() + "…"
