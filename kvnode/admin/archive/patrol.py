"""Notices lost runs. The log of a large archive is too long for one round, so each round lists another part."""

from __future__ import annotations

from kvnode.admin.history.archive.catalog import Catalog, MissingRange
from kvnode.admin.history.archive.folder import Folder
from kvnode.admin.history.archive.names import Base, Run


class Patrol:
    """Walks through a folder's log, and finds its holes.

    Makes two laps at once: over the whole log, and over the shorter part that the newest state needs."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._whole_seq = self._needed_seq = 0  # where each lap continues
        self._reported: set[MissingRange] = set()

    def next_windows(self, newest: Catalog) -> list[Catalog]:
        """List the next parts of the log before the window `newest`. Raises Failure."""
        if not newest.from_seq:
            return []
        windows = [self._folder.window(self._whole_seq)]
        self._whole_seq = _next_seq(windows[-1])
        if newest.bases and 0 < newest.bases[-1].seq < newest.from_seq:
            windows.append(self._folder.window(max(self._needed_seq, newest.bases[-1].seq)))
            self._needed_seq = _next_seq(windows[-1])
        return windows

    def last_before_loss(self, windows: list[Catalog], end_seq: int) -> Run | Base | None:
        """Return the object after which the state at `end_seq` lacks runs, if any. Older losses get a warning."""
        base = windows[0].bases[-1]
        for found in windows:
            for hole in found.holes():
                if hole.last_seq <= base.seq and not hole.was_skipped and hole not in self._reported:
                    self._reported.add(hole)
                    self._folder.warn(f"{self._folder.location}: {hole}, so some earlier times cannot be restored")
        for found in windows:
            if not found.log and found.from_seq:
                continue
            seq = found.listed_after(base.seq)
            expected_seq = min(end_seq, found.log[-1].last_seq) if found.has_more and found.log else end_seq
            if found.end_of_log_after(seq) < expected_seq:
                return runs[-1] if (runs := found.runs_after(seq)) else base
        return None


def _next_seq(window: Catalog) -> int:
    """Return where the next window starts. Consecutive windows share a run, so that no hole falls between them."""
    return max(window.log[-1].first_seq, window.from_seq + 1) if window.has_more and window.log else 0
