"""Both `kvclient --help` and the shell's `help` arrange the commands in groups."""

import re

import pytest
from click.testing import CliRunner

from kvclient.cli.command_table import OWN_COMMANDS, describe_group, overview, parse
from kvclient.cli.commands import main
from tests.support.small_cluster import led_by


@pytest.fixture(scope="module")
def table():
    client = led_by("A").client("A")
    client.ask("HELLO 3")
    return OWN_COMMANDS | parse(client.ask("COMMAND DOCS"))


def test_the_command_line_lists_each_command_under_one_topic():
    sections = re.findall(r"(?m)^(\w.*):\n((?:  \w.*\n)+)", CliRunner().invoke(main, ["--help"]).stdout)
    topics = {title: [line.split()[0] for line in rows.splitlines()] for title, rows in sections}
    assert [name for names in topics.values() for name in names] == list(main.commands)
    assert topics["Nodes"] == ["ping", "info", "status", "monitor"]


def test_the_shells_overview_fits_a_screen_and_leads_to_every_command(table):
    lines = list(overview(table))
    assert 10 < len(lines) <= 20
    assert max(map(len, lines)) < 80
    listed = [row.split()[0] for line in lines for row in describe_group(table, line.split()[0])]
    assert sorted(listed) == sorted(table)


@pytest.mark.parametrize("topic", ["@sorted-set", "@sorted_set", "Sorted Set"])
def test_a_group_can_be_spelled_in_several_ways(table, topic):
    assert "ZADD" in "".join(describe_group(table, topic))


@pytest.mark.parametrize("names", [[], ["GET"], ["set", "k", "v"], *([name] for name in main.commands)], ids=" ".join)
def test_the_help_command_prints_what_the_option_prints(names):
    result = CliRunner().invoke(main, ["help", *names])
    assert (result.exit_code, result.stdout) == (0, CliRunner().invoke(main, [*names, "--help"]).stdout)


def test_help_for_an_unknown_command_is_a_usage_error():
    result = CliRunner().invoke(main, ["help", "gte"])
    assert result.exit_code == 2
    assert "No such command 'gte'; did you mean get?" in result.stderr


@pytest.mark.parametrize(
    ("words", "hint"), [("SET k v EX 10", "`kvclient raw`"), ("get k -p 6379", "before the command")]
)
def test_the_syntax_of_redis_cli_gets_a_hint(words, hint):
    result = CliRunner().invoke(main, words)
    assert (result.exit_code, hint in result.stderr) == (2, True)
