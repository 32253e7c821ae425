"""Check the import rules, and that the command table and the manual name only things that exist.

Imports that only the type checker sees count too.
"""

from __future__ import annotations

import ast
import importlib
import pkgutil
import re
from collections.abc import Iterable, Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import click
import pytest

import kvnode
from kvclient.cli.commands import main as kvclient_main
from kvclient.requests import READS
from kvnode.cli import main as kvnode_main
from kvnode.node.commands.table import COMMANDS
from kvnode.reply import CommandError
from kvnode.store.execution.spec import CommandSpec, Kind

ROOT = Path(__file__).parents[2]
MANUAL = [
    ROOT / "README.md",
    ROOT / "CONTRIBUTING.md",
    ROOT / "tests" / "README.md",
    *sorted((ROOT / "docs").rglob("*.md")),
]

# An import must point to a lower rank, or stay within its own package. Equal ranks know nothing of each other.
RANKS = {
    "__main__": 9,
    "cli": 8,
    "local": 7,
    "admin": 6,
    "runtime": 5,
    "node": 4,
    "config": 1,
    "access": 2,
    "net": 1,
    "raft": 1,
    "scripting": 1,
    "log": 1,
    "store": 1,
    "invariant": 0,
    "latencies": 0,
    "log_events": 0,
    "membership": -1,
    "packing": 0,
    "record_head": 0,
    "reply": 0,
    "versions": 0,
    "__init__": 0,
}
ASYNC_AND_SOCKETS = {"asyncio", "uvloop", "socket", "socketserver", "selectors", "select", "ssl"}
THREADS_AND_CLOCKS = {"threading", "_thread", "concurrent", "multiprocessing", "subprocess", "signal", "time"}
# The log may use threads and clocks, because its writer is a thread and it times each fsync.
FORBIDDEN = {
    "node": ASYNC_AND_SOCKETS | THREADS_AND_CLOCKS,
    "access": ASYNC_AND_SOCKETS | THREADS_AND_CLOCKS,
    "net": ASYNC_AND_SOCKETS | THREADS_AND_CLOCKS,
    "raft": ASYNC_AND_SOCKETS | THREADS_AND_CLOCKS,
    "store": ASYNC_AND_SOCKETS | THREADS_AND_CLOCKS,
    "scripting": ASYNC_AND_SOCKETS | THREADS_AND_CLOCKS,
    "log": ASYNC_AND_SOCKETS,
}


def imports(source: str) -> Iterator[str]:
    """Yield the full name of everything that is imported anywhere in `source`."""
    for statement in ast.walk(ast.parse(source)):
        if isinstance(statement, ast.Import):
            yield from (alias.name for alias in statement.names)
        elif isinstance(statement, ast.ImportFrom):
            assert statement.level == 0, "imports are absolute here"
            yield from (f"{statement.module}.{alias.name}" for alias in statement.names)
        elif isinstance(statement, ast.Call):
            name = ast.unparse(statement.func)
            is_redirect = ast.unparse(statement).startswith("import_module(MOVED[")  # See kvclient/moved_modules.py.
            is_command = ast.unparse(statement).startswith("import_module(f'kvnode.cli.")  # See kvnode/cli/__init__.py.
            assert is_redirect or is_command or not name.endswith(("__import__", "import_module")), (
                "a dynamic import cannot be checked"
            )


def part_of(name: str) -> str:
    """Return the package or top-level module that a dotted name belongs to. The default is kvnode/__init__.py."""
    second = name.split(".")[1] if "." in name else "__init__"
    return second if second in RANKS else "__init__"


def violations(part: str, source: str) -> list[str]:
    """Return the imports that a module of this part of kvnode must not have."""
    bad = []
    for name in imports(source):
        package = name.split(".")[0]
        is_upward = package == "kvnode" and part_of(name) != part and RANKS[part_of(name)] >= RANKS[part]
        is_random = part in FORBIDDEN and package == "random" and name != "random.Random"
        is_client = package == "kvclient" and part not in ("cli", "local", "admin")
        is_terminal = part != "cli" and (package in ("click", "rich") or name.startswith("kvclient.cli."))
        if is_upward or is_random or is_client or is_terminal or package in FORBIDDEN.get(part, ()):
            bad.append(name)
    return bad


EXPORTS = ROOT / "kvnode" / "__init__.py"
"""It imports the public names from `local` only on first use, which tests/cluster/local checks."""
MODULES = sorted({*(ROOT / "kvnode").rglob("*.py")} - {EXPORTS})


@pytest.mark.parametrize("path", MODULES, ids=lambda path: str(path.relative_to(ROOT)))
def test_imports_point_to_lower_layers(path: Path) -> None:
    part = path.relative_to(ROOT / "kvnode").parts[0].removesuffix(".py")
    assert part in RANKS, "a new part of kvnode needs a rank"
    assert violations(part, path.read_text(encoding="utf-8")) == []


@pytest.mark.parametrize("path", sorted((ROOT / "kvclient").rglob("*.py")), ids=lambda path: path.name)
def test_kvclient_does_not_import_kvnode(path: Path) -> None:
    assert [name for name in imports(path.read_text(encoding="utf-8")) if name.split(".")[0] == "kvnode"] == []


@pytest.mark.parametrize(
    ("part", "line"),
    [
        ("raft", "from kvnode.log.record import Record"),
        ("raft", "if TYPE_CHECKING:\n    from kvnode.node.node import Node"),
        ("raft", "from kvnode import log"),
        ("raft", "def f():\n    import kvnode.store"),
        ("raft", "from random import random"),
        ("net", "import asyncio.streams"),
        ("log", "from socket import create_connection"),
        ("store", "from kvnode.config.config import Config"),
        ("scripting", "from kvnode.store.keyspace import KeySpace"),
        ("node", "from time import monotonic"),
        ("node", "from kvnode.runtime.loop import Runtime"),
        ("invariant", "from kvnode.reply import Reply"),
        ("runtime", "from kvclient import KVClient"),
        ("admin", "import click"),
        ("admin", "from kvclient.cli.terminal import echo"),
    ],
)
def test_forbidden_import_is_detected(part: str, line: str) -> None:
    assert len(violations(part, line)) == 1


def graph(sources: dict[str, str]) -> dict[str, set[str]]:
    """Map each module to those that it imports. `sources` maps dotted names to source text."""
    found: dict[str, set[str]] = {}
    for module, source in sources.items():
        found[module] = set()
        for name in imports(source):
            while name and name not in sources:
                name = name.rpartition(".")[0]
            found[module] |= {name} - {"", module}
    return found


def dotted(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


@pytest.mark.parametrize("package", ["kvnode", "kvclient"])
def test_there_are_no_import_cycles(package: str) -> None:
    paths = {*(ROOT / package).rglob("*.py")} - {EXPORTS}
    TopologicalSorter(graph({dotted(path): path.read_text(encoding="utf-8") for path in paths})).prepare()


@pytest.mark.parametrize("package", ["kvnode", "kvclient"])
def test_no_file_is_long(package: str) -> None:
    """This is only a ceiling. Split a file when it has two jobs, whatever its length."""
    sizes = {str(path): len(path.read_text(encoding="utf-8").splitlines()) for path in (ROOT / package).rglob("*.py")}
    assert {path: size for path, size in sizes.items() if size > 700} == {}


def test_import_cycle_is_detected() -> None:
    sources = {"a.b": "if TYPE_CHECKING:\n    from a.c import C", "a.c": "from a import d", "a.d": "import a.b"}
    with pytest.raises(CycleError):
        TopologicalSorter(graph(sources)).prepare()


# The command table


def rows(commands: Iterable[CommandSpec] = COMMANDS) -> Iterator[CommandSpec]:
    for command in commands:
        yield command
        yield from rows(command.subcommands)


def is_documentation(row: CommandSpec) -> bool:
    return row.name.startswith("COMMAND") or row.name.endswith("|HELP")


def needs_subcommand(row: CommandSpec) -> bool:
    return bool(row.subcommands) and row.arity < -1


def test_exactly_the_session_commands_have_node_handlers() -> None:
    handlers = {row.name for row in rows() if row.answer is not None}
    session_rows = {row.name for row in rows() if row.kind is Kind.SESSION and not needs_subcommand(row)}
    elsewhere = {row.name for row in rows() if row.waits_for_replicas or row.controls_transaction} - {"UNWATCH"}
    assert handlers == session_rows - elsewhere


def test_a_command_that_runs_while_loading_needs_no_node() -> None:
    for row in rows():
        if row.answer is not None:
            assert not row.loading or row.answer.__annotations__["host"] == "Host", row.name


@pytest.mark.parametrize("row", [row for row in rows() if is_documentation(row)], ids=lambda row: row.name)
def test_command_and_help_replies_need_no_node(row: CommandSpec) -> None:
    of_another = [b"GET", b"key"] if row.name.startswith("COMMAND|GETKEYS") else []
    reply = row.answer(None, None, [*(part.encode() for part in row.name.split("|")), *of_another])
    assert reply
    assert not isinstance(reply, CommandError)


def test_every_data_command_has_a_store_handler() -> None:
    for row in rows():
        assert (row.evaluate is None) == (row.kind is Kind.SESSION), row.name


def test_client_retries_exactly_the_read_commands() -> None:
    kinds = {row.name.encode(): row.kind for row in COMMANDS}
    assert {name for name, kind in kinds.items() if kind is Kind.READ} <= READS
    assert {name for name in READS if kinds[name] is Kind.WRITE} == {b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO"}


# README and docs


def typed_lines() -> list[str]:
    """Return the lines of the manual's code blocks that begin with a prompt or with make."""
    text = "\n".join(path.read_text(encoding="utf-8") for path in MANUAL)
    blocks = re.findall(r"^```.*?\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    return [line for block in blocks for line in block.splitlines() if line.startswith(("$ ", "make "))]


def calls_of(program: str) -> list[list[str]]:
    """Return the arguments of each call of `program` in the manual."""
    pattern = re.compile(rf"(?:^|[\s/]){program} ([^|;#&>]*)")
    return [match[1].split() for line in typed_lines() for match in pattern.finditer(line)]


@pytest.mark.parametrize(("program", "group"), [("kvnode", kvnode_main), ("kvclient", kvclient_main)])
def test_commands_in_the_manual_exist(program: str, group: click.Group) -> None:
    calls = calls_of(program)
    assert calls
    for words in calls:
        known = {option for parameter in group.params for option in parameter.opts}
        position = next((n for n, word in enumerate(words) if word in group.commands), None)
        assert position is not None or words[0] in known, f"{program} {' '.join(words)}"
        if position is not None:
            command = group.commands[words[position]]
            command = getattr(command, "commands", {}).get("".join(words[position + 1 : position + 2]), command)
            known |= {option for parameter in command.params for option in parameter.opts}
        unknown = [word for word in words if word.startswith("--") and word.split("=")[0] not in known]
        assert not unknown, f"{program} {' '.join(words)}"


def test_make_targets_in_the_manual_exist() -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE))
    named = {words[0] for words in calls_of("make")}
    assert {"run", "test"} <= named
    assert named <= targets


def test_shell_commands_in_the_manual_exist() -> None:
    """Check the first word after each shell prompt. COMMANDS.md is generated from the command table."""
    text = "\n".join(path.read_text(encoding="utf-8") for path in MANUAL)
    typed = set(re.findall(r"^[\d.]+:\d+(?:\(TX\))?> ([A-Z]+)", text, re.MULTILINE))
    assert len(typed) > 5
    assert typed <= {command.name for command in COMMANDS}


@pytest.mark.parametrize(
    "path", [*MANUAL, ROOT / "CHANGELOG.md", *ROOT.glob("examples/*/README.md")], ids=lambda path: path.name
)
def test_relative_links_resolve(path: Path) -> None:
    for file, anchor in re.findall(r"\]\(([^):#\s]*)(?:#([^)]+))?\)", path.read_text(encoding="utf-8")):
        target = path.parent / file if file else path
        assert target.exists(), file
        if anchor:
            headings = re.findall(r"^#+ (.*)", target.read_text(encoding="utf-8"), re.MULTILINE)
            assert anchor in [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings], file


def test_the_architecture_page_lists_every_package() -> None:
    tree = (ROOT / "docs/internals/ARCHITECTURE.md").read_text(encoding="utf-8").split("```")[1]
    paths = [path for pattern in ("kv*/*/__init__.py", "kv*/node/*/__init__.py") for path in ROOT.glob(pattern)]
    assert [path for path in paths if f" {path.parent.name}/" not in tree] == []


def test_the_pages_that_the_source_names_exist() -> None:
    sources = [*ROOT.glob("kv*/**/*.py"), *(path for path in ROOT.glob("deploy/**/*") if path.is_file())]
    texts = [path.read_text(encoding="utf-8") for path in sources if path.suffix != ".pyc"]
    pages = {page for text in texts for page in re.findall(r"docs/[\w/]+\.md", text)}
    assert pages
    assert [page for page in pages if not (ROOT / page).exists()] == []


def test_the_folders_of_unit_tests_mirror_the_source() -> None:
    folders = {path.parent.relative_to(ROOT / "tests/unit") for path in ROOT.glob("tests/unit/**/test_*.py")}
    assert [each for each in folders if not (ROOT / "kvnode" / each).is_dir() and not (ROOT / each).is_dir()] == []


def test_the_tests_that_the_testing_page_names_exist() -> None:
    text = (ROOT / "docs/internals/TESTING.md").read_text(encoding="utf-8")
    names = re.findall(r"`(?:tests/)?(\w+/[\w/*.]+)`", text)
    assert names
    assert [name for name in names if not any(ROOT.glob(f"tests/{name}")) and not (ROOT / name).exists()] == []


@pytest.mark.parametrize("page", ["ARCHITECTURE", *(path.stem for path in ROOT.glob("docs/internals/design/*.md"))])
def test_files_and_functions_in_the_architecture_pages_exist(page: str) -> None:
    (path,) = (ROOT / "docs").rglob(f"{page}.md")
    text = path.read_text(encoding="utf-8")
    places = re.findall(r"`([a-z_/]+\.py)`(?: `(\w+)`)?", text)
    assert places
    for name, function in places:
        patterns = (name, f"kvnode/{name}", f"kvnode/**/{name}", f"kvclient/{name}")
        paths = [path for pattern in patterns for path in ROOT.glob(pattern)]
        assert paths, name
        assert not function or any(f"def {function}" in path.read_text(encoding="utf-8") for path in paths), (
            f"{name} {function}"
        )


def test_subclasses_of_compiled_classes_are_compiled() -> None:
    """An interpreted subclass of a compiled class fails, but only when it is instantiated."""
    compiled = compiled_modules()
    assert "kvnode.node.node" in compiled
    for found in pkgutil.walk_packages(kvnode.__path__, "kvnode."):
        if found.name in compiled or found.name.endswith("__main__"):
            continue
        for name, value in vars(importlib.import_module(found.name)).items():
            if isinstance(value, type) and value.__module__ == found.name:
                bases = {base.__module__ for base in value.__mro__[1:]}
                assert not bases & compiled, f"{found.name}.{name}"


def compiled_modules() -> set[str]:
    """Return the modules in COMPILED in setup.py."""
    tree = ast.parse((ROOT / "setup.py").read_text())
    table = next(
        ast.literal_eval(node.value)
        for node in tree.body
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name) and node.targets[0].id == "COMPILED"
    )
    paths = {f"{package}/{name}" for package, names in table.items() for name in names.split()}
    assert all((ROOT / f"{path}.py").is_file() for path in paths)
    return {path.replace("/", ".") for path in paths}
