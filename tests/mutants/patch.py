"""Reads and applies mutant patches, each of which removes one safety rule.

A mutant's name is that of its file, patches/AREA/NAME.patch. The file has three parts, separated by blank lines:

    A description of the bug and its consequence.

    Test: test_scenarios.py::test_scenario[fig8]
    Seed: 1000004

    --- a/kvnode/raft/leader.py
    +++ b/kvnode/raft/leader.py
    @@
    -old line
    +new line

`Test` can be repeated, and at least one of the tests must fail. It omits the directory, so that test files can move.
`Seed` is optional. If it is present, the simulator must catch the mutant too, and tries that seed first.

Hunks have no line numbers. Instead, the old lines of each hunk, including context, must occur exactly once in the file.
Add only as much context as that takes, so that the patch survives changes to the code around it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.mutants.tree import ROOT

PATCHES = Path(__file__).parent / "patches"
PACKAGES = ("kvnode", "kvclient")
IN_PROCESS_TESTS = (
    "tests/crash/",
    "tests/raft/",
    "tests/simulation/",
    *(f"tests/unit/{package}/" for package in ("access", "log", "net", "node", "raft", "store")),
)
_FORMAT = re.compile(
    r"(?P<description>(?:.+\n)+)\n(?P<tests>(?:Test: .+::.+\n)+)(?:Seed: (?P<seed>\d+)\n)?\n(?P<diff>--- (?s:.+))"
)


class PatchError(Exception):
    """A patch is malformed, or no longer matches the source or the tests."""


@dataclass(frozen=True, slots=True)
class Hunk:
    """Replaces the lines `old` with `new` in the file `path`, which is relative to the repository root."""

    path: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Patch:
    """A parsed patch file. `test_names` are the tests as the header gives them, without their directories."""

    file: Path
    description: str
    test_names: tuple[str, ...]
    seed: int | None
    hunks: tuple[Hunk, ...]

    @property
    def name(self) -> str:
        return self.file.stem

    @property
    def tests(self) -> tuple[str, ...]:
        """The full pytest IDs of the tests. Raises PatchError."""
        return tuple(map(resolve_test, self.test_names))

    @property
    def is_in_process(self) -> bool:
        """Whether its tests give the same result on a busy machine. Raises PatchError."""
        return all(test.startswith(IN_PROCESS_TESTS) for test in self.tests)

    def changed(self, root: Path) -> dict[str, str]:
        """Return the patched text of each affected file. Raises PatchError."""
        texts: dict[str, str] = {}
        for hunk in self.hunks:
            if hunk.path not in texts:
                if hunk.path.partition("/")[0] not in PACKAGES or ".." in Path(hunk.path).parts:
                    raise PatchError(f"{hunk.path} is outside {' and '.join(PACKAGES)}")
                if not (root / hunk.path).is_file():
                    raise PatchError(f"{hunk.path} does not exist")
                texts[hunk.path] = (root / hunk.path).read_text()
            text = texts[hunk.path]
            starts = [match.start() for match in re.finditer(f"^(?={re.escape(hunk.old)})", text, re.MULTILINE)]
            if len(starts) != 1:
                raise PatchError(f"expected 1 match in {hunk.path}, found {len(starts)}:\n{hunk.old.rstrip()}")
            texts[hunk.path] = text[: starts[0]] + hunk.new + text[starts[0] + len(hunk.old) :]
        return texts

    def check(self) -> None:
        """Raise PatchError unless the patch applies, changes something, compiles and names tests that exist."""
        for path, text in self.changed(ROOT).items():
            if text == (ROOT / path).read_text():
                raise PatchError(f"{path} is not changed")
            if path.endswith(".py"):
                try:
                    compile(text, path, "exec", dont_inherit=True)
                except SyntaxError as error:
                    raise PatchError(f"the patched {path} does not compile: {error}") from None
        for name in self.test_names:
            resolve_test(name)

    def record_seed(self, seed: int) -> None:
        """Add or replace the seed in the patch file."""
        description, header, diff = self.file.read_text().split("\n\n", 2)
        tests = header.partition("\nSeed: ")[0]
        self.file.write_text(f"{description}\n\n{tests}\nSeed: {seed}\n\n{diff}")


def read_patches(directory: Path = PATCHES) -> dict[str, Patch]:
    """Return all patches by name, sorted by area and name. Raises PatchError."""
    patches: dict[str, Patch] = {}
    for file in sorted(directory.rglob("*.patch")):
        if file.stem in patches:
            raise PatchError(f"{file} has the same name as {patches[file.stem].file}")
        patches[file.stem] = read_patch(file)
    return patches


def read_patch(file: Path) -> Patch:
    """Parse one patch file. Raises PatchError."""
    parts = _FORMAT.fullmatch(file.read_text())
    if parts is None:
        raise PatchError(f"{file}: expected a description, `Test:` lines and a diff, separated by blank lines")
    tests = tuple(line.removeprefix("Test: ") for line in parts["tests"].splitlines())
    seed = int(parts["seed"]) if parts["seed"] else None
    return Patch(file, " ".join(parts["description"].split()), tests, seed, _hunks(file, parts["diff"]))


def _hunks(file: Path, diff: str) -> tuple[Hunk, ...]:
    hunks: list[Hunk] = []
    target = ""
    for line in diff.splitlines():
        if line.startswith("--- a/"):
            continue
        if line.startswith("+++ b/"):
            target = line.removeprefix("+++ b/")
        elif line.startswith("@@"):
            hunks.append(Hunk(target, "", ""))
        elif line[:1] in ("", " ", "-", "+") and hunks:  # Editors strip the space from an empty context line.
            hunk, text = hunks[-1], line[1:] + "\n"
            old = hunk.old if line.startswith("+") else hunk.old + text
            new = hunk.new if line.startswith("-") else hunk.new + text
            hunks[-1] = Hunk(target, old, new)
        else:
            raise PatchError(f"{file}: invalid line in the diff: {line!r}")
    if not hunks:
        raise PatchError(f"{file}: the diff has no hunk")
    return tuple(hunks)


def resolve_test(name: str) -> str:
    """Return the full pytest ID for `FILE::FUNCTION[PARAMETER]`. Raises PatchError.

    This searches the source, because collecting the tests is slow. Parameters are therefore checked only for Raft
    scenarios, where they name files.
    """
    file, _, test = name.partition("::")
    function, _, parameter = test.removesuffix("]").partition("[")
    paths = [path for path in _test_files() if path.endswith(f"/{file}")]
    paths = [path for path in paths if f"def {function}(" in (ROOT / path).read_text()]
    if len(paths) > 1:
        raise PatchError(f"{name} is in {' and '.join(paths)}; add the directory")
    if not paths or (function == "test_scenario" and not any((ROOT / paths[0]).parent.rglob(f"{parameter}.txt"))):
        raise PatchError(f"there is no test {name}")
    return f"{paths[0]}::{test}"


@cache
def _test_files() -> list[str]:
    return sorted(path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py"))
