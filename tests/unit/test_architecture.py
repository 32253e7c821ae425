"""Check the rules that .importlinter cannot express, and that the manual names only things that exist."""

from __future__ import annotations

import ast
import importlib
import pkgutil
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import click
import pytest

import kvnode
from kvclient.cli.commands import main as kvclient_main
from kvclient.requests import READS
from kvnode.cli import main as kvnode_main
from kvnode.net.requests import Requests
from kvnode.node.commands.table import COMMANDS
from kvnode.node.sessions.session import ClientSession
from kvnode.reply import CommandError
from kvnode.store.execution.spec import CommandSpec, Kind

ROOT = Path(__file__).parents[2]
MANUAL = [
    ROOT / "README.md",
    ROOT / "CONTRIBUTING.md",
    ROOT / "tests" / "README.md",
    *sorted((ROOT / "docs").rglob("*.md")),
]


def files_with(pattern: str, *folders: str) -> set[str]:
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    return {str(path.relative_to(ROOT)) for path in paths if re.search(pattern, path.read_text(encoding="utf-8"))}


def test_only_known_modules_import_dynamically() -> None:
    found = files_with(r"(__import__|import_module)\(", "kvnode", "kvclient")
    assert found == {"kvnode/cli/__init__.py", "kvclient/__init__.py", "kvclient/moved_modules.py"}


def test_the_state_machine_has_no_randomness_of_its_own() -> None:
    folders = [f"kvnode/{name}" for name in ("node", "access", "store", "raft", "log", "scripting", "net")]
    assert files_with(r"import random\b|from random import (?!Random\n)", *folders) == set()


@pytest.mark.parametrize(
    ("pattern", "owner"),
    [
        (r"raft\.read\(", "read_barriers.py"),
        (r"(?<!self)(?<!outputs)(?<!waiters)\.deadline_ms [+-]?= ", "sessions/deadlines.py"),
        (r"\._conditions|pending\._state", "sessions/session.py"),
        (r"\.(is_held|awaits_users|must_recheck|is_revoked)(, [\w.]+)* [|&]?= ", "sessions/clearance.py"),
    ],
)
def test_one_module_owns_each_part_of_a_requests_state(pattern: str, owner: str) -> None:
    assert files_with(pattern, "kvnode/node") == {f"kvnode/node/{owner}"}


def test_a_session_has_few_fields() -> None:
    """A feature keeps its state in its own object (kvnode/node/sessions/parts.py)."""
    assert len(vars(ClientSession(1, "", Requests(), 0))) <= 30


@pytest.mark.parametrize("package", ["kvnode", "kvclient"])
def test_no_file_is_long(package: str) -> None:
    """This is only a ceiling. Split a file when it has two jobs, whatever its length."""
    sizes = {str(path): len(path.read_text(encoding="utf-8").splitlines()) for path in (ROOT / package).rglob("*.py")}
    assert {path: size for path, size in sizes.items() if size > 700} == {}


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
    return [match[1].partition(" -- ")[0].split() for line in typed_lines() for match in pattern.finditer(line)]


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


def test_the_contents_list_every_page_of_the_guide_and_the_reference() -> None:
    listed = set(re.findall(r"\(((?:guide|reference)/\S+)\)", (ROOT / "docs/index.md").read_text(encoding="utf-8")))
    paths = [*ROOT.glob("docs/guide/*.md"), *ROOT.glob("docs/reference/*.md")]
    assert listed == {str(path.relative_to(ROOT / "docs")) for path in paths}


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
    places = re.findall(r"`([a-z_/]+\.py)`(?:\]\(\S+\))?(?: `(\w+)`)?", text)
    assert places
    for name, function in places:
        patterns = (name, f"kvnode/{name}", f"kvnode/**/{name}", f"kvclient/{name}")
        paths = [path for pattern in patterns for path in ROOT.glob(pattern)]
        assert paths, name
        assert not function or any(
            re.search(f"(def|class) {function}", path.read_text(encoding="utf-8")) for path in paths
        ), f"{name} {function}"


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


def test_docstrings_of_the_tools_do_not_open_with_a_caveat() -> None:
    """A docstring starts with the purpose of its subject."""
    found = [
        f"{path.relative_to(ROOT)}:{node.body[0].lineno}"
        for path in sorted((ROOT / "kvnode" / "admin").rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef))
        and (ast.get_docstring(node) or "").startswith(("Safety:", "Raises"))
    ]
    assert not found, "\n".join(found)
