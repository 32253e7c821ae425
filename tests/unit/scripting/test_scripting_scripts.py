"""Tests the script cache and the handling of scripts from well-known lock libraries."""

from __future__ import annotations

import hashlib
import time

import pytest
from redis.lock import Lock

from kvnode.reply import CommandError, Reply
from kvnode.scripting.known import recognise
from kvnode.scripting.scripts import TEXTS_MAX, Scripts
from tests.unit.scripting.commands import MIB, Commands, run

RELEASE, EXTEND, REACQUIRE = (
    text.encode() for text in (Lock.LUA_RELEASE_SCRIPT, Lock.LUA_EXTEND_SCRIPT, Lock.LUA_REACQUIRE_SCRIPT)
)
COPIED = b"""
if redis.call("GET",KEYS[1]) == ARGV[1] then  -- ours
    return redis.call("DEL",KEYS[1])
else
    return 0
end"""
RENEWED = (
    b"if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) else return 0 end"
)
SEVERAL = b"""
  local count = 0
  for i, key in ipairs(KEYS) do
    if redis.call("get", key) == ARGV[1] then
      redis.pcall("del", key)
      count = count + 1
    end
  end
  return count
"""
KNOWN = [RELEASE, EXTEND, REACQUIRE, COPIED, RENEWED, SEVERAL]


@pytest.fixture
def scripts() -> Scripts:
    return Scripts(10_000, 64 * MIB, time.process_time)


@pytest.fixture
def without_lupa(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.scripting.machine.lua51", None)


def test_a_script_is_kept_by_the_sha1_of_its_text(scripts: Scripts) -> None:
    sha = scripts.load(b"return 1")
    assert sha == hashlib.sha1(b"return 1").hexdigest().encode()
    assert scripts.load(b"return 1") == sha
    assert scripts.text_of(sha.upper()) == b"return 1"
    assert scripts.run(sha.upper(), [], [], Commands()) == 1
    scripts.flush()
    assert scripts.text_of(sha) is None
    with pytest.raises(CommandError) as caught:
        scripts.run(sha, [], [], Commands())
    assert caught.value.text == "NOSCRIPT No matching script. Please use EVAL."


def test_the_oldest_unused_script_goes_first(scripts: Scripts) -> None:
    first, second = scripts.load(b"return 'first'"), scripts.load(b"return 'second'")
    for number in range(TEXTS_MAX - 2):
        scripts.load(b"return %d" % number)
    scripts.run(first, [], [], Commands())
    scripts.load(b"return 'one too many'")
    assert scripts.text_of(first)
    assert not scripts.text_of(second)


def test_the_bytes_of_scripts_are_bounded(scripts: Scripts) -> None:
    shas = [scripts.load(b"return %d --" % number + b"x" * 900_000) for number in range(4)]
    assert [scripts.text_of(sha) is not None for sha in shas] == [False, False, True, True]
    with pytest.raises(CommandError, match="script is too long"):
        scripts.load(b"return 1 --" + b"x" * 2 * MIB)


def test_the_flags_of_the_first_line_are_there_for_the_node(scripts: Scripts) -> None:
    assert scripts.flags_of(scripts.load(b"#!lua flags=no-writes,allow-stale\nreturn 1")) == {
        b"no-writes",
        b"allow-stale",
    }
    assert scripts.flags_of(scripts.load(b"return 1")) == frozenset()


def outcome(
    scripts: Scripts, text: bytes, keys: list[bytes], args: list[bytes], holder: bytes | None
) -> tuple[Reply, ...]:
    call = Commands()
    if holder is not None:
        call.data[b"lock"] = holder
    try:
        reply = scripts.run(scripts.load(text), keys, args, call)
    except CommandError as error:
        reply = error.text
    return reply, [[words[0].lower(), *words[1:]] for words in call.asked], list(call.data)


@pytest.mark.parametrize("text", KNOWN)
@pytest.mark.parametrize("holder", [None, b"token", b"another"])
@pytest.mark.parametrize(
    "args", [[b"token", b"500", b"0"], [b"token", b"500", b"1"], [b"token"], [b"token", b"x", b"0"], []]
)
@pytest.mark.parametrize("keys", [[b"lock"], [b"lock", b"k"], []])
def test_known_scripts_do_what_their_texts_say(
    monkeypatch: pytest.MonkeyPatch, text: bytes, holder: bytes | None, args: list[bytes], keys: list[bytes]
) -> None:
    assert recognise(text) is not None
    known = outcome(Scripts(10_000, 16 * MIB, time.process_time), text, keys, args, holder)
    monkeypatch.setattr("kvnode.scripting.scripts.recognise", lambda _text: None)
    assert outcome(Scripts(10_000, 16 * MIB, time.process_time), text, keys, args, holder) == known


@pytest.mark.parametrize("text", KNOWN)
def test_known_scripts_fail_as_in_lua(monkeypatch: pytest.MonkeyPatch, text: bytes) -> None:
    """With the line of the command that failed."""

    def failures() -> list[str]:
        found = []
        for refused in (b"get", b"del", b"pexpire", b"pttl"):

            def call(words: list[bytes], refused: bytes = refused) -> Reply:
                if words[0].lower() == refused:
                    raise CommandError("WRONGTYPE it is")
                return b"token" if words[0].lower() == b"get" else 1

            scripts = Scripts(10_000, 16 * MIB, time.process_time)
            try:
                found.append(repr(scripts.run(scripts.load(text), [b"lock"], [b"token", b"5", b"0"], call)))
            except CommandError as error:
                found.append(error.text)
        return found

    known = failures()
    monkeypatch.setattr("kvnode.scripting.scripts.recognise", lambda _text: None)
    assert failures() == known


def test_shas_of_redis_py() -> None:
    shas = [hashlib.sha1(text).hexdigest() for text in (RELEASE, EXTEND, REACQUIRE)]
    assert shas == [
        "c3f8721cbb97f72bc19e972846bd7aaf91901658",
        "a4e8783852e6b949f9ef3a97212805108459a890",
        "1cac51482acf5858da00f6d685d68f886cd6b6b2",
    ]


def test_a_text_that_differs_in_a_word_is_not_known() -> None:
    assert recognise(COPIED.replace(b"return 0", b"return 1")) is None
    assert recognise(COPIED.replace(b"KEYS[1])", b"KEYS[1]'')")) is None
    assert recognise(COPIED.replace(b'"DEL"', b'"D EL"')) is None


@pytest.mark.usefixtures("without_lupa")
def test_without_lupa_only_known_scripts_run(scripts: Scripts) -> None:
    call = Commands()
    call.data[b"lock"] = b"token"
    assert scripts.run(scripts.load(RELEASE), [b"lock"], [b"token"], call) == 1
    with pytest.raises(CommandError) as caught:
        scripts.load(b"return 1")
    assert caught.value.text == "ERR EVAL needs the Python package lupa, which is not installed on this node"
    with pytest.raises(CommandError, match="needs the Python package lupa"):
        scripts.run(scripts.load(RELEASE), [], [], call)


def test_a_small_script_costs_microseconds(scripts: Scripts) -> None:
    """Four, on the machine where this was written, of which the command is a tenth."""
    sha, call = scripts.load(b"return redis.call('GET', KEYS[1])"), Commands()
    assert run("return 1", scripts=scripts) == 1
    rounds = []
    for _ in range(20):
        began = time.process_time()
        for _ in range(200):
            scripts.run(sha, [b"k"], [], call)
        rounds.append((time.process_time() - began) / 200)
    assert min(rounds) < 60e-6
