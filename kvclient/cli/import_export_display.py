"""What an import or export prints: problems and a progress bar on standard error, and a closing summary."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, TextIO

from kvclient.cli.render import printable, quoted
from kvclient.migration.pieces import HASH, STREAM, ZSET, Batch, Entries, Large, Outcome, Problem, Report

KEY_BYTES_SHOWN = 200
REMEMBERED_MAX = 10_000
Items = Iterator[Batch | Large]
_COPY = {
    Outcome.COPIED: "copied",
    Outcome.ALREADY_COPIED: "already in the target",
    Outcome.EXPIRED: "expired or deleted meanwhile",
    Outcome.CONFLICT: "different in the target and left alone",
    Outcome.FAILED: "not copied",
}
_VERIFY = {
    Outcome.EQUAL: "equal",
    Outcome.EXPIRED: "expired or deleted meanwhile",
    Outcome.DIFFERENT: "different",
    Outcome.MISSING: "missing in the target",
    Outcome.EXTRA: "only in the target",
    Outcome.FAILED: "not compared",
}


class Display:
    """Holds the reports of the copy and of the comparison. Each is None until its phase starts."""

    def __init__(self) -> None:
        self.copy: Report | None = None
        self.verify: Report | None = None
        self.target_keys_before: int | None = None
        """The number of keys that a target server had before the copy, if that is known."""
        self.follow: dict[str, float] | None = None
        """The figures of --follow, once its last round has succeeded."""
        self.standby: dict[str, Any] | None = None
        """What an export's standby holds, once it is ready for an application."""
        self.has_failed = False
        """Whether a step without a report of its own had a problem."""
        self._shown: set[Problem | str] = set()

    def show(self, message: Problem | str) -> None:
        """Print a problem or a warning. The comparison does not repeat what the copy has said."""
        if message in self._shown:
            return
        if isinstance(message, str):
            self._shown.add(message)
            line = f"(warning) {message}"
        else:
            if len(self._shown) < REMEMBERED_MAX and len(message.key or b"") <= KEY_BYTES_SHOWN:
                self._shown.add(message)
            line = f"(error) {described(message)}"
        sys.stderr.write(printable(line) + "\n")

    def foresee(self, problem: Problem) -> None:
        """Warn of a failure that a later round of --follow may overcome."""
        if len(self._shown) < REMEMBERED_MAX:
            self.show(f"not copied so far: {described(problem)}")

    @property
    def has_problems(self) -> bool:
        return self.has_failed or any(report.has_problems for report in (self.copy, self.verify) if report)

    def summarize(self, file: TextIO, *, as_json: bool, is_complete: bool) -> None:
        phases = [("copy", self.copy, _COPY), ("verify", self.verify, _VERIFY)]
        unchecked = sorted({name for _, report, _ in phases if report for name in report.unchecked})
        if as_json:
            summary: dict[str, object] = {
                "ok": is_complete and not self.has_problems,
                "complete": is_complete and not any(report and report.lacks_input for _, report, _ in phases),
                "target_keys_before": self.target_keys_before,
                "unchecked": unchecked,
                "follow": self.follow,
                "libraries": {name: report and report.libraries for name, report, _ in phases},
            }
            if self.standby:
                summary["standby"] = self.standby
            for name, report, labels in phases:
                summary[name] = report and {outcome.value: report.counts[outcome] for outcome in labels}
            file.write(json.dumps(summary) + "\n")
            return
        for name, report, labels in phases:
            if report is not None:
                first = next(iter(labels))
                counts = [
                    f"{report.counts[o]:,} {text}" for o, text in labels.items() if report.counts[o] or o is first
                ]
                if report.libraries:
                    noun = "library" if report.libraries == 1 else "libraries"
                    counts.append(f"{report.libraries:,} function {noun} {labels[first]}")
                is_cut = report.lacks_input or (not is_complete and report is (self.verify or self.copy))
                is_cut = is_cut or (report is self.verify and bool(unchecked))
                file.write(f"{name.capitalize()}{' (incomplete)' if is_cut else ''}: {', '.join(counts)}.\n")
        if unchecked:
            file.write(f"Not checked: {', '.join(unchecked)}.\n")
        if self.follow:
            advice = " Point your applications at the cluster." if is_complete and not self.has_problems else ""
            file.write(f"The last round took {self.follow['last_round_seconds']:.1f} s.{advice}\n")
        if self.standby:
            advice = "" if self.has_problems else " It is ready, so point your applications at it."
            file.write(f"{_describe_standby(**self.standby)}{advice}\n")
        if self.target_keys_before:
            file.write(f"The target already had {keys_text(self.target_keys_before)}, and a copy deletes none.\n")
        if self.copy is not None and self.copy.counts[Outcome.CONFLICT]:
            file.write(
                "Delete the libraries that differ with FUNCTION DELETE, and load the source's with FUNCTION LOAD.\n"
                if self.follow
                else "For an exact copy, use an empty target. --replace overwrites the keys that differ, but keeps "
                "those that only the target has.\n"
            )


def _describe_standby(seq: int, current_ms: int, returned_jobs: int) -> str:
    until = f"seq {seq:,}"
    if current_ms:
        when = datetime.fromtimestamp(current_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        until += f", which includes all that it had acknowledged at {when}"
    jobs = f" Popped jobs that went back into their queues: {returned_jobs:,}." if returned_jobs else ""
    return f"The standby has the cluster's writes up to {until}.{jobs}"


def described(problem: Problem) -> str:
    place = [] if problem.db is None else [f"database {problem.db}"]
    if (key := problem.key) is not None:
        rest = f"... ({len(key):,} bytes)" if len(key) > KEY_BYTES_SHOWN else ""
        place.append(f"key {quoted(key[:KEY_BYTES_SHOWN])}{rest}")
    return f"{', '.join(place)}{': ' if place else ''}{problem.reason}"


def keys_text(count: int) -> str:
    return f"{count:,} key{'' if count == 1 else 's'}"


@contextmanager
def progress(label: str, total: int | None, items: Items) -> Iterator[Items]:
    """Show a progress bar while the items are consumed, if standard error is a terminal."""
    if not sys.stderr.isatty() or os.environ.get("TERM", "dumb") == "dumb":
        yield items
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    console = Console(file=sys.stderr, soft_wrap=True, markup=False, emoji=False, highlight=False)
    with Progress(*columns, console=console, transient=True, redirect_stdout=False, refresh_per_second=5) as bar:
        keys = bar.add_task(f"{label} keys", total=total)
        value = bar.add_task("", visible=False)

        def pieces(item: Large) -> Iterator[Any]:
            for number, piece in enumerate(item.pieces):
                if item.type != STREAM:
                    done = len(piece) // 2 if item.type in (HASH, ZSET) else len(piece)
                else:
                    done = len(piece.entries) if isinstance(piece, Entries) else 0
                bar.update(value, advance=done, visible=number > 2)
                yield piece

        def counted() -> Items:
            for item in items:
                if isinstance(item, Batch):
                    yield item
                    bar.advance(keys, len(item.keys))
                    continue
                bar.update(value, description=quoted(item.key[:30]), completed=0, total=item.length)
                yield item._replace(pieces=pieces(item))
                bar.update(value, visible=False)
                bar.advance(keys)

        yield counted()
