"""A script's text: what is refused before Lua compiles it, and where in it an error is."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from kvnode.reply import CommandAborted, CommandError

FLAGS: Final = frozenset({b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"})
CODE_MAX: Final = 1024 * 1024  # bytes, for which Lua takes a tenth of a second
NAMED_MAX: Final = 3
"""Parameters before `...`: for each that a call leaves out, Lua 5.1 writes a place past the end of its stack, where
there is room for this many (CVE-2014-5461)."""

# Safety: these patterns take linear time. Once one has matched an opening token, it succeeds and consumes everything
# that it scans, so that an unclosed construct is not scanned again from a later position.
_NO_CODE: Final = re.compile(
    rb"(?:--)?\[(=*)\[.*?(?:\]\1\]|\Z)|--[^\r\n]*|\"[^\"\\]*(?:\\.[^\"\\]*)*\"?|'[^'\\]*(?:\\.[^'\\]*)*'?", re.DOTALL
)
_FUNCTION: Final = re.compile(rb"\bfunction\b([\s\w.:]*)\(?([\w\s,]*)(\.\.\.)?")
_RETURN: Final = re.compile(rb"\breturn\b[^\n;(]*(\([^\n]*)?")


@dataclass(frozen=True, slots=True)
class Text:
    """`code` is what Lua gets, `flags` are those of the first line."""

    sha: bytes
    text: bytes
    code: bytes = b""
    flags: frozenset[bytes] = frozenset()

    @classmethod
    def checked(cls, sha: bytes, text: bytes) -> Text:
        """Raises CommandError where there is something wrong that Lua would not say."""
        code, flags = _without_shebang(text)
        if code.startswith(b"\x1b"):
            raise compile_error("loading bytecode is not allowed")
        if wrong := refusal(code):
            raise CommandAborted(compile_error(wrong).text)
        return cls(sha, text, code, flags)

    def blamed(self, message: str, line: int | None, source: str = "@user_script") -> CommandError:
        """The error as Redis 7.0 words it, with the script and the place."""
        place = f", on {source}:{line}" if line is not None else ""
        return CommandError(f"{message} script: {self.sha.decode()}{place}.")

    def lone_return(self) -> int | None:
        """The line with `return f(…)`, if there is only one: of such a call Lua keeps no place."""
        calls = [match.start() for match in _RETURN.finditer(self.text) if match[1]]
        return self.text.count(b"\n", 0, calls[0]) + 1 if len(calls) == 1 else None


def compile_error(message: str) -> CommandError:
    return CommandError(f"ERR Error compiling script (new function): {message}")


def refusal(code: bytes) -> str | None:
    """What is wrong with code that Lua 5.1 would compile and could not run safely."""
    if len(code) > CODE_MAX:
        return f"user_script: too long ({len(code)} bytes, the limit is {CODE_MAX})"
    if b"..." not in code:
        return None
    for name, parameters, dots in _FUNCTION.findall(_NO_CODE.sub(b" ", code)):
        if dots and parameters.count(b",") + name.count(b":") > NAMED_MAX:  # a method has `self`, too
            return f"user_script: more than {NAMED_MAX} named parameters before '...' are not supported"
    return None


def _without_shebang(text: bytes) -> tuple[bytes, frozenset[bytes]]:
    """`#!lua flags=…` in the first line, which stays, empty, so that the others keep their numbers."""
    if not text.startswith(b"#!"):
        return text, frozenset()
    line, end, code = text.partition(b"\n")
    if not end:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = line.split()
    found: set[bytes] = set()
    if engine != b"#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {engine.decode('utf-8', 'replace')}")
    for option in options:
        name, _, flags = option.partition(b"=")
        if name != b"flags":
            raise CommandError(f"ERR Unknown lua shebang option: {option.decode('utf-8', 'replace')}")
        found |= set(flags.split(b",")) - {b""}
    if unknown := found - FLAGS:
        raise CommandError(f"ERR Unexpected flag in script shebang: {min(unknown).decode('utf-8', 'replace')}")
    return end + code, frozenset(found)
