"""The C bridge gives the same results as the Lua and Python code, and no script crashes it."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

from tests.bridge import building, fuzzing
from tests.support.forms import size

pytestmark = pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")

SCRIPT_TESTS = [
    "tests/unit/scripting",
    "tests/unit/node/commands/test_functions.py",
    "tests/unit/node/test_script_kill.py",
]
LOAD = "from tests.bridge import building; building.load()\n"


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    return building.build(tmp_path_factory.mktemp("plain"))


@pytest.fixture(scope="module")
def sanitized(tmp_path_factory):
    if building.sanitizer() is None:
        pytest.skip("needs AddressSanitizer")
    return building.build(tmp_path_factory.mktemp("sanitized"), is_sanitized=True)


def python(environment, *arguments):
    done = subprocess.run(
        [sys.executable, *arguments], cwd=fuzzing.ROOT, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout.strip()


def test_random_scripts_have_the_same_results_with_and_without_the_bridge(plain):
    assert fuzzing.run(plain, 0, size(8, 40, long=150)) == 0


def test_the_sanitizers_find_nothing_in_random_scripts(sanitized):
    assert fuzzing.run(sanitized, 10_000, size(3, 20, long=50)) == 0


def test_the_script_tests_pass_with_the_bridge(plain):
    selection = size(["-m", "not deferred"], [])
    python(plain, "-m", "pytest", "-p", "tests.bridge.building", "-p", "no:cacheprovider", *selection, *SCRIPT_TESTS)


def test_a_short_script_never_takes_the_slower_path(plain):
    """Otherwise the comparisons above could pass with a bridge that declines everything."""
    program = """
from kvnode.scripting import machine, values
from tests.support.scripting.commands import run
values.to_command = None
before, after = machine._SOURCES[b"guard.lua"].split(b"is_in_codec = true")
machine._SOURCES[b"guard.lua"] = before + b"error('the codec runs in Lua')" + after
print(run("redis.call('SET', KEYS[1], cmsgpack.pack({1.5})) "
          "return {cjson.encode(cmsgpack.unpack(redis.call('GET', KEYS[1])))}", b"key"))
"""
    assert python(plain, "-c", LOAD + program) == "[b'[1.5]']"


@pytest.mark.parametrize("library", ["lupa.lua54", "hiredis.hiredis"])
def test_scripts_run_without_the_bridge_if_lupa_lacks_its_symbols(plain, library):
    program = f"""
import os, kvnode.scripting, {library}
from kvnode.scripting import bridge
from tests.support.scripting.commands import run
kvnode.scripting.__path__.insert(0, os.environ["{building.VARIABLE}"])
bridge.lua51.__file__ = {library}.__file__
print(bridge.state(True), run("return cjson.encode({{redis.call('GET', 'k')}})"))
"""
    assert python(plain, "-c", program) == """unsupported b'["v"]'"""
