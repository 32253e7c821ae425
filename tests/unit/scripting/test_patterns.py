"""patterns.lua gives the same results as Lua's own matcher."""

from __future__ import annotations

import pytest

from tests.support.forms import size
from tests.support.scripting.commands import run
from tests.support.scripting.fuzzing import pattern_differences


@pytest.mark.parametrize("seed", range(size(1, 2, long=10)))
def test_fuzzed_patterns_match_lua(seed: int) -> None:
    assert list(pattern_differences(seed)) == []


def test_a_literal_dollar_matches_in_a_long_subject() -> None:
    assert run("return (string.rep('${a} ', 500):gsub('${(%w+)}', {a = 'b'}))") == b"b " * 500


@pytest.mark.parametrize("needle", ["[", "%", "(", "[" * 2_000], ids=["bracket", "percent", "parenthesis", "long"])
@pytest.mark.parametrize("offset", [37, 100_000])
def test_a_plain_search_does_not_parse_its_needle(needle: str, offset: int) -> None:
    assert run(f"return string.find(string.rep('x', {offset}) .. '{needle}', '{needle}', 1, true)") == offset + 1
