"""Reads and applies mutant patches, each of which removes one safety rule.

A file in patches/ has one paragraph that describes the bug and its consequence, then a blank line and a unified diff.
Line numbers are ignored. Instead, the old lines of each hunk, including context, must occur exactly once in the target
file. A patch therefore still applies when the code moves, and fails if the code is changed or duplicated.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

PATCHES = Path(__file__).parent / "patches"
_NEW_FILE = re.compile(r"\+\+\+ b/(\S+)")


class DoesNotApply(Exception):
    """The source no longer matches the patch."""


@dataclass(frozen=True, slots=True)
class Hunk:
    """Replaces `old` with `new` in the file `path`, which is relative to the repository root."""

    path: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Patch:
    """A parsed patch file. `id` (such as M05) and `name` come from the file name, and `why` is the description."""

    id: str
    name: str
    why: str
    hunks: tuple[Hunk, ...]

    @property
    def number(self) -> int:
        return int(self.id[1:])

    def changed(self, root: Path) -> dict[str, str]:
        """Return the patched text of each affected file. Raises DoesNotApply."""
        texts: dict[str, str] = {}
        for hunk in self.hunks:
            if hunk.path not in texts:
                if not (root / hunk.path).is_file():
                    raise DoesNotApply(f"{self.id}: {hunk.path} does not exist")
                texts[hunk.path] = (root / hunk.path).read_text()
            count = texts[hunk.path].count(hunk.old)
            if count != 1:
                raise DoesNotApply(f"{self.id}: expected 1 match in {hunk.path}, found {count}:\n{hunk.old}")
            texts[hunk.path] = texts[hunk.path].replace(hunk.old, hunk.new)
        return texts

    def apply(self, root: Path) -> None:
        """Patch the files under `root`. Raises DoesNotApply without changing any file."""
        for path, text in self.changed(root).items():
            (root / path).write_text(text)


def read_patches() -> dict[str, Patch]:
    """Return all patches, keyed by ID, in numeric order."""
    patches = map(read_patch, PATCHES.glob("*.patch"))
    return {patch.id: patch for patch in sorted(patches, key=lambda patch: patch.number)}


def read_patch(path: Path) -> Patch:
    why, _, diff = path.read_text().partition("\n\n")
    id, _, name = path.stem.partition("_")
    return Patch(id, name.replace("_", " "), " ".join(why.split()), tuple(_hunks(diff)))


def _hunks(diff: str) -> list[Hunk]:
    hunks: list[Hunk] = []
    target = ""
    for line in diff.splitlines(keepends=True):
        if line.startswith("--- "):
            continue
        if match := _NEW_FILE.match(line):
            target = match[1]
        elif line.startswith("@@"):
            hunks.append(Hunk(target, "", ""))
        elif line.startswith((" ", "-", "+")) and hunks:
            hunk = hunks[-1]
            old = hunk.old if line[0] == "+" else hunk.old + line[1:]
            new = hunk.new if line[0] == "-" else hunk.new + line[1:]
            hunks[-1] = Hunk(target, old, new)
        else:
            raise ValueError(f"invalid line in unified diff: {line!r}")
    return hunks
