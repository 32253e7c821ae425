"""Compares today's interface (describe.py) with those that record.py saved for the releases."""

import json
from functools import cache
from pathlib import Path

from tests.support.releases import COMMITS


def recording(version):
    return Path(__file__).with_name(f"{version}.jsonl")


@cache
def released():
    """Return (version, kind, name, properties) for everything that a release had."""
    return [(each, *json.loads(line)) for each in COMMITS for line in recording(each).read_text().splitlines()]


def incompatibility(key, old, new):
    """Return how a changed property can break a caller, or "" if it cannot."""
    if key in ("min", "max"):  # None means that there is no bound.
        is_kept = new is None or (old is not None and (new <= old if key == "min" else new >= old))
    elif key == "positional" and new is not None:
        is_kept = new[: len(old)] == old
    elif key == "choices" and new is None:  # A function parses the value now, and a separate test tries it.
        is_kept = True
    elif key == "required":
        added = [name for name in new or () if set(name.split("|")).isdisjoint("|".join(old).split("|"))]
        return f"now requires {', '.join(added)}" if added else ""
    elif isinstance(old, list):
        lost = [name for name in old if name not in (new or ())]
        return f"lost {', '.join(lost)} from its {key}" if lost else ""
    else:
        is_kept = new == old
    return "" if is_kept else f"changed {key} from {old!r} to {new!r}"


def breaks(current):
    """Return {message: first release affected} for the kinds that `current` describes."""
    found = {}
    for version, kind, name, properties in released():
        if kind not in current:
            continue
        now = current[kind].get(name)
        changes = (
            ["was removed"]
            if now is None
            else [incompatibility(key, old, now.get(key)) for key, old in properties.items()]
        )
        for change in filter(None, changes):
            found.setdefault(f"{kind} `{name}` {change}", version)
    return found
