"""Tests the script cache."""

from __future__ import annotations

import hashlib

import pytest
from redis.lock import Lock

from kvnode.reply import CommandError
from kvnode.scripting.scripts import Scripts
from tests.support.scripting.commands import MIB, Commands, scripts_with

RELEASE, EXTEND = Lock.LUA_RELEASE_SCRIPT.encode(), Lock.LUA_EXTEND_SCRIPT.encode()


@pytest.fixture
def scripts() -> Scripts:
    return scripts_with(64 * MIB)


def test_a_script_is_cached_by_the_sha1_of_its_source(scripts: Scripts) -> None:
    sha = scripts.load(b"return 1")
    assert sha == hashlib.sha1(b"return 1").hexdigest().encode()
    assert scripts.load(b"return 1") == sha
    assert scripts.source_of(sha.upper()) == b"return 1"
    assert scripts.run(sha.upper(), [], [], Commands()) == 1
    scripts.flush()
    assert scripts.source_of(sha) is None
    with pytest.raises(CommandError) as caught:
        scripts.run(sha, [], [], Commands())
    assert caught.value.text == "NOSCRIPT No matching script. Please use EVAL."


def test_the_least_recently_used_script_is_evicted_first(scripts: Scripts, monkeypatch) -> None:
    monkeypatch.setattr("kvnode.scripting.scripts.SCRIPTS_MAX", 10)
    first, second = scripts.load(b"return 'first'"), scripts.load(b"return 'second'")
    for number in range(8):
        scripts.load(b"return %d" % number)
    scripts.run(first, [], [], Commands())
    scripts.load(b"return 'one too many'")
    assert scripts.source_of(first)
    assert not scripts.source_of(second)


def test_the_total_size_of_cached_scripts_is_limited(scripts: Scripts) -> None:
    shas = [scripts.load(b"return %d --" % number + b"x" * 900_000) for number in range(4)]
    assert [scripts.source_of(sha) is not None for sha in shas] == [False, False, True, True]
    with pytest.raises(CommandError, match="script is too long"):
        scripts.load(b"return 1 --" + b"x" * 2 * MIB)


def test_shebang_flags_are_available_to_the_caller(scripts: Scripts) -> None:
    assert scripts.flags_of(scripts.load(b"#!lua flags=no-writes,allow-stale\nreturn 1")) == {
        b"no-writes",
        b"allow-stale",
    }
    assert scripts.flags_of(scripts.load(b"return 1")) == frozenset()


def test_the_lock_scripts_of_redis_py_work(scripts: Scripts) -> None:
    call = Commands()
    call.data[b"lock"] = b"token"
    assert scripts.run(scripts.load(EXTEND), [b"lock"], [b"token", b"500", b"0"], call) == 1
    assert call.received[-1] == [b"pexpire", b"lock", b"1500"]
    assert scripts.run(scripts.load(RELEASE), [b"lock"], [b"another"], call) == 0
    assert b"lock" in call.data
    assert scripts.run(scripts.load(RELEASE), [b"lock"], [b"token"], call) == 1
    assert b"lock" not in call.data
