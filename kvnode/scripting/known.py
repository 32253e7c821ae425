"""Scripts that lock libraries send, as Python: faster than Lua, and there where the package lupa is not.

A text is known by its words, whatever the spaces, quotes and comments between them: of the release of a lock there are
hundreds of copies that differ in nothing else.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from kvnode.reply import CommandError, Reply
from kvnode.scripting.texts import Text

Call = Callable[[list[bytes]], Reply]
BYTES_MAX: Final = 1_000
KEYS_MAX: Final = 100  # with more, a script may take long, and Lua sees to that

_WORDS: Final = re.compile(rb"--(?!\[)[^\r\n]*|'([a-zA-Z]+)'|\"([a-zA-Z]+)\"|(\w+|~=|==|[^\w\s])")


@contextmanager
def _pardoned() -> Iterator[None]:
    """As redis.pcall does, whose result nobody looks at."""
    try:
        yield
    except CommandError as error:
        if type(error) is not CommandError:
            raise


def _holds(keys: list[bytes], args: list[bytes], call: Call) -> bool:
    """Whether the lock is there, and its token is the caller's."""
    return call([b"get", keys[0]]) == args[0]


def _release(keys: list[bytes], args: list[bytes], call: Call) -> Reply:
    if not _holds(keys, args, call):
        return 0
    call([b"del", keys[0]])
    return 1


def _release_counted(keys: list[bytes], args: list[bytes], call: Call) -> Reply:
    return call([b"del", keys[0]]) if _holds(keys, args, call) else 0


def _release_all(keys: list[bytes], args: list[bytes], call: Call) -> Reply:
    count = 0
    for key in keys:
        if _holds([key], args, call):
            with _pardoned():
                call([b"del", key])
            count += 1
    return count


def _reacquire(keys: list[bytes], args: list[bytes], call: Call) -> Reply:
    if not _holds(keys, args, call):
        return 0
    call([b"pexpire", keys[0], args[1]])
    return 1


def _renew(keys: list[bytes], args: list[bytes], call: Call) -> Reply:
    return call([b"pexpire", keys[0], args[1]]) if _holds(keys, args, call) else 0


def _extend(keys: list[bytes], args: list[bytes], call: Call) -> Reply:
    if not _holds(keys, args, call):
        return 0
    left = call([b"pttl", keys[0]])
    if type(left) is not int or left < 0:
        return 0
    call([b"pexpire", keys[0], b"%d" % (int(args[1]) + left) if args[2] == b"0" else args[1]])
    return 1


@dataclass(frozen=True, slots=True)
class Known:
    """Such a script: as it is written, what it does, and how many arguments it has, of which the second is a time."""

    code: bytes
    does: Callable[[list[bytes], list[bytes], Call], Reply]
    args: int = 1

    def fits(self, keys: list[bytes], args: list[bytes]) -> bool:
        """Whether the call is as the library makes it; with any other, Lua finds what is wrong."""
        return (
            1 <= len(keys) <= KEYS_MAX
            and len(args) >= self.args
            and (self.args == 1 or (args[1].isdigit() and len(args[1]) < 16))
        )

    def run(self, script: Text, keys: list[bytes], args: list[bytes], call: Call) -> Reply:
        asked = b""

        def watched(words: list[bytes]) -> Reply:
            nonlocal asked
            asked = words[0]
            reply = call(words)
            if type(reply) is CommandError:
                raise reply
            return reply

        try:
            return self.does(keys, args, watched)
        except CommandError as error:
            if type(error) is not CommandError:
                raise
            line = script.text.count(b"\n", 0, script.text.lower().find(asked, script.text.find(b"redis.call"))) + 1
            raise script.blamed(error.text, line) from None


def _words(text: bytes) -> tuple[bytes, ...]:
    found = []
    for single, double, other in _WORDS.findall(text):
        if single or double:
            found.append(b"'" + (single or double).lower() + b"'")
        elif other:
            found.append(other)
    return tuple(found)


_BRANCH: Final = b"if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call(%b) else return 0 end"
_GUARD: Final = b"local token = redis.call('get', KEYS[1]) if not token or token ~= ARGV[1] then return 0 end "
_KNOWN: Final = {
    _words(known.code): known
    for known in (
        # redis-py: release, reacquire, extend
        Known(_GUARD + b"redis.call('del', KEYS[1]) return 1", _release),
        Known(_GUARD + b"redis.call('pexpire', KEYS[1], ARGV[2]) return 1", _reacquire, 2),
        Known(
            _GUARD + b"local expiration = redis.call('pttl', KEYS[1]) if not expiration then expiration = 0 end "
            b"if expiration < 0 then return 0 end local newttl = ARGV[2] "
            b'if ARGV[3] == "0" then newttl = ARGV[2] + expiration end '
            b"redis.call('pexpire', KEYS[1], newttl) return 1",
            _extend,
            3,
        ),
        # redlock-py, redlock-ng, pottery, node redlock up to 4, redsync, and what is copied from Redis's documentation
        Known(_BRANCH % b"'del', KEYS[1]", _release_counted),
        Known(_BRANCH % b"'pexpire', KEYS[1], ARGV[2]", _renew, 2),
        # node redlock 5
        Known(
            b"local count = 0 for i, key in ipairs(KEYS) do if redis.call('get', key) == ARGV[1] then "
            b"redis.pcall('del', key) count = count + 1 end end return count",
            _release_all,
        ),
    )
}


def recognise(text: bytes) -> Known | None:
    return _KNOWN.get(_words(text)) if len(text) <= BYTES_MAX else None
