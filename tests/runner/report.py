"""Formats the results of a run. `results` maps the name of each stage to its Results."""

from collections import Counter

from tests.runner.results import STATES


def problems(results):
    return [
        f"{state.upper()} {name}: {test}: {each.details[test]}"
        for name, each in results.items()
        for test, state in each.states.items()
        if state not in ("passed", "not run")
    ]


def progress(results):
    return "; ".join(
        f"{name}: {each.counts['passed']} of {len(each.states)} passed" for name, each in results.items() if each.states
    )


def table(results):
    """The times include all attempts. Stages overlap, so their elapsed times have no meaningful sum."""
    rows = [("stage", *STATES, "elapsed", "in tests", "CPU")]
    for name, each in results.items():
        counts = each.counts
        if not each.is_collected:
            counts["not run"] = "all"
        times = (each.elapsed_s, each.wall_s, each.cpu_s)
        rows.append((name, *(counts[state] for state in STATES), *map(duration, times)))
    counts = sum((each.counts for each in results.values()), Counter())
    times = (sum(each.wall_s for each in results.values()), sum(each.cpu_s for each in results.values()))
    rows.append(("total", *(counts[state] for state in STATES), "", *map(duration, times)))
    return [f"{name:15}" + "".join(f"{cell:>10}" for cell in cells) for name, *cells in rows]


def verdict(results):
    """Return a word for the outcome, and the exit code."""
    states = {state for each in results.values() for state in each.states.values()}
    if states & {"failed", "skipped"}:
        return "FAILED", 1
    if not states or not all(each.is_done for each in results.values()):
        return "INCOMPLETE", 1
    return ("FLAKY", 3) if "flaky" in states else ("PASSED", 0)


def duration(seconds):
    minutes, seconds = divmod(round(seconds), 60)
    return f"{minutes // 60}:{minutes % 60:02}:{seconds:02}"
