"""Tests that every command has help, and that usage errors print one line and exit with code 2."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from kvnode import __version__
from kvnode.cli import TOPICS as COMMAND_TOPICS
from kvnode.cli import main
from kvnode.config.cache_settings import CACHE_SETTINGS
from kvnode.config.config import SETTINGS, WITHOUT_EFFECT
from kvnode.config.topics import TOPICS

DOCS = Path(__file__).parents[3] / "docs"
DOCUMENT = "".join(path.read_text("utf-8") for path in sorted(DOCS.glob("*/*.md")))


def commands(command: click.Command, path: str = "kvnode") -> Iterator[tuple[str, click.Command]]:
    yield path, command
    if isinstance(command, click.Group):
        for name, child in command.commands.items():
            yield from commands(child, f"{path} {name}")


@pytest.mark.parametrize(("path", "command"), list(commands(main)))
def test_every_command_and_option_has_help_and_is_documented(path: str, command: click.Command) -> None:
    assert command.help
    assert path in DOCUMENT
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            assert parameter.help, f"{path} {parameter.opts}"
            assert parameter.help.rstrip().endswith((".", "]")), f"{path} {parameter.opts}"


USED = [name for name, key in SETTINGS.items() if key.metadata["summary"] != WITHOUT_EFFECT]


def test_each_command_and_each_setting_has_one_topic() -> None:
    assert sorted(name for names in COMMAND_TOPICS.values() for name in names) == sorted(main.commands)
    assert sorted(name for names in TOPICS.values() for name in names) == sorted(USED)


def test_the_help_of_start_describes_rare_settings_only_on_request() -> None:
    short, full = (CliRunner().invoke(main, ["start", flag]).output for flag in ("--help", "--help-all"))
    assert len(short.splitlines()) < 90
    assert "--heartbeat-ms MS" not in short
    assert "--heartbeat-ms MS" in full


def test_obsolete_settings_are_accepted_but_hidden() -> None:
    help_ = CliRunner().invoke(main, ["start", "--help"]).output
    for name in SETTINGS.keys() - set(USED):
        option = f"--{name.replace('_', '-')}"
        assert option not in help_ + DOCUMENT
        assert f"`{name}`" not in DOCUMENT
        done = CliRunner().invoke(main, ["start", option, "no number"])
        assert f"{option}: 'no number'" in done.stderr


@pytest.mark.parametrize("name", USED)
def test_every_setting_is_an_option(name: str) -> None:
    is_offered = f"--{name.replace('_', '-')}" in CliRunner().invoke(main, ["start", "--help"]).output
    assert is_offered == (name not in CACHE_SETTINGS), "only the log declares a cache"


def test_version() -> None:
    assert CliRunner().invoke(main, ["--version"]).output == f"kvnode {__version__} (pure Python)\n"
    assert f'\nversion = "{__version__}"\n' in (Path(__file__).parents[3] / "pyproject.toml").read_text()


@pytest.mark.parametrize("command", ["start", "cluster", "status"])
def test_a_bad_configuration_is_one_line_and_exit_code_2(command: str, tmp_path: Path) -> None:
    result = CliRunner().invoke(main, [command, "--cluster", "A=h,A=h:1", "--config", str(tmp_path / "none")])
    assert result.exit_code == 2
    assert result.stderr.startswith("kvnode: bad configuration: cannot read the config file")
    assert "member A: 'h' has no port" in result.stderr
    assert result.stderr.count("\n") == 1


def test_an_unusable_data_directory_is_one_line_and_exit_code_2(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    result = CliRunner().invoke(main, ["cluster", "--data", str(tmp_path / "file")])
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1)
    assert "file" in result.stderr


@pytest.mark.system
def test_the_command_line_imports_no_heavy_library() -> None:
    code = (
        "import kvnode.cli, sys; list(kvnode.cli.main.commands.values());"
        "print(sorted({'rich', 'redis', 'msgpack', 'uvloop'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.system
def test_a_node_does_not_import_rich_but_leaves_it_importable() -> None:
    code = (
        "import kvnode.runtime.serve, sys; print(sorted({'rich.console', 'redis'} & set(sys.modules)));"
        "import rich.console; print(rich.console.Console.__name__)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\nConsole\n"
