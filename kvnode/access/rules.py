"""Reads and writes Redis's ACL syntax.

Rules name commands, so kvnode.node.commands.table must have been imported before any are parsed.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Sequence
from dataclasses import replace
from hashlib import blake2b
from typing import Final

from kvnode.access.permissions import UNRESTRICTED, Permissions
from kvnode.access.selector_rules import RuleError, SelectorBuilder
from kvnode.access.users import User, hash_password
from kvnode.store.execution.arguments import printable

FILE_BYTES_MAX: Final = 1024 * 1024
SELECTORS_MAX: Final = 10_000
"""The most users and selectors in a file, together. It bounds the time that a reload takes."""

_HASH: Final = re.compile(rb"[0-9a-f]{64}")
_LISTED: Final = re.compile(rb'(?:\d+\)\s*)?"(user .*)"|\d+\)\s*(user .*)')
"""A line of ACL LIST as redis-cli prints it."""
_ESCAPE: Final = re.compile(rb'\\(?:x([0-9a-f]{2})|(["\\]))')
_INVISIBLE: Final = re.compile(rb"\x00|\xc2\xa0|\xe2\x80[\x80-\x8b\xa8\xa9\xaf]|\xe3\x80\x80|\xef\xbb\xbf")
"""NUL, and characters that look like a space or like nothing. They would silently join two rules into one."""
_INVISIBLE_ERROR: Final = "there is a NUL, a non-breaking space or another invisible character; use plain spaces"
_TOO_MANY: Final = f"too many users and selectors, the limit is {SELECTORS_MAX}"
_PASSWORD_MARKERS: Final = (b">", b"<", b"#", b"!")
_LOGIN_KEYWORDS: Final = frozenset((b"on", b"off", b"nopass", b"resetpass"))
_PAYLOAD_KEYWORDS: Final = frozenset((b"sanitize-payload", b"skip-sanitize-payload"))
"""These have no effect, because RESTORE always validates its payload."""


class AclError(ValueError):
    """The users cannot be loaded. The message names the cause and never contains a password."""


def parse_users(data: bytes) -> dict[bytes, User]:
    """Parse an ACL file, which need not define the default user. Raises AclError with the number of the line."""
    if len(data) > FILE_BYTES_MAX:
        raise AclError(f"the file is too large, the limit is {FILE_BYTES_MAX} bytes")
    users: dict[bytes, User] = {}
    line_numbers: dict[bytes, int] = {}
    selectors = 0
    shared = {UNRESTRICTED.text: UNRESTRICTED}
    for number, line in enumerate(as_utf8(data).splitlines(), 1):
        words = words_of(line)
        if not words:
            continue
        if _INVISIBLE.search(b" ".join(words)):
            raise AclError(f"line {number}: {_INVISIBLE_ERROR}")
        if words[0].lower() != b"user" or len(words) < 2:
            raise AclError(f"line {number}: a line must have the form `user NAME RULE ...`, with all rules on one line")
        name = words[1]
        if name in users:
            raise AclError(f"line {number}: this user is already defined on line {line_numbers[name]}")
        try:
            _check_name(name)
        except AclError as error:
            raise AclError(f"line {number}: {error}") from None
        users[name] = _read_user(name, words[2:], f"line {number}, word", 3, shared)
        line_numbers[name] = number
        selectors += len(users[name].permissions.selectors)
        if selectors > SELECTORS_MAX:
            raise AclError(f"line {number}: {_TOO_MANY}")
    return users


def parse_user(name: bytes, rules: Sequence[bytes]) -> User:
    """Parse one user's rules. A selector may be one word or several. Raises AclError with the number of the rule."""
    return _read_user(name, _checked_words(name, rules), "rule", 1, {})


def change_rules(name: bytes, before: bytes, rules: Sequence[bytes]) -> bytes:
    """Apply `rules` to a user whose `rules_of` are `before`, and return the result in that form. Raises AclError."""
    words = _checked_words(name, rules)
    earlier = [] if b"reset" in words[:1] else before.split()
    return rules_of(_read_user(name, earlier + words, "rule", 1 - len(earlier), {}, quotes=True))


def parse_cluster_user(name: bytes, rules: bytes) -> User:
    """Parse the result of `rules_of`. Raises AclError."""
    fingerprint = blake2b(b"%b %b" % (name, rules), digest_size=8).digest()
    return replace(_read_user(name, rules.split(), "rule", 1, {}, quotes=True), fingerprint=fingerprint)


def with_hashed_password(rule: bytes) -> bytes:
    """Return an equivalent rule that has a hash in place of any password."""
    marker = {b">": b"#", b"<": b"!"}.get(rule[:1])
    return marker + hash_password(rule[1:]).encode() if marker and len(rule) > 1 else rule


def without_hashes(rules: bytes) -> bytes:
    return b" ".join([b"#(hidden)" if word.startswith(b"#") else word for word in rules.split()])


def _checked_words(name: bytes, rules: Sequence[bytes]) -> list[bytes]:
    if name.split() != [name] or _INVISIBLE.search(name):
        raise AclError("a user name must not be empty or contain spaces or invisible characters")
    _check_name(name)
    words = [word for rule in rules for word in (rule.split() if rule.startswith(b"(") else [rule])]
    for number, word in enumerate(words, 1):
        if not word.startswith((b">", b"<")) and (word.split() != [word] or _INVISIBLE.search(word)):
            raise AclError(f"rule {number}: a rule must not be empty or contain spaces or invisible characters")
    return words


def parse_permissions(text: bytes) -> Permissions:
    """Parse `Permissions.text`. Raises AclError."""
    return _read_user(b"", text.split(), "rule", 1, {}).permissions


def describe(user: User) -> bytes:
    """Return the user's line as ACL LIST shows it."""
    return b"user %b %b" % (user.name, rules_of(user))


def rules_of(user: User) -> bytes:
    passwords = [f"#{each}".encode() for each in user.hashes] if user.needs_password else [b"nopass"]
    return b" ".join([b"on" if user.is_on else b"off", *passwords, user.permissions.text])


def as_utf8(data: bytes) -> bytes:
    """Remove a file's byte-order mark. Windows PowerShell writes UTF-16, which is converted. Raises AclError."""
    if not data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return data.removeprefix(BOM_UTF8)
    try:
        return data.decode("utf-16").encode()
    except UnicodeError:
        pass  # The exception holds the file's contents, so it must not become the context of ours.
    raise AclError("the file starts like UTF-16 but is not valid; save it as UTF-8")


def words_of(line: bytes) -> list[bytes]:
    """Split a line of an ACL file. A blank line or a comment has no words."""
    line = line.strip()
    if line.startswith(b"#"):
        return []
    listed = _LISTED.fullmatch(line)
    if listed is not None:
        line = listed[2] or _ESCAPE.sub(lambda escape: escape[2] or bytes([int(escape[1], 16)]), listed[1])
    return line.split()


def _check_name(name: bytes) -> None:
    if name.startswith(b">"):
        raise AclError("the user name is missing before the password")
    if name.startswith((b'"', b"'")):  # Otherwise `user "default" off` would leave the default user open.
        raise AclError("an ACL file has no quoting, unlike redis.conf; remove the quotes around the user name")


def _read_user(
    name: bytes, words: list[bytes], place: str, first: int, shared: dict[bytes, Permissions], *, quotes: bool = False
) -> User:
    """Errors start with `place` and the word's number, counted from `first`. `shared` holds permissions by text.

    With `quotes`, they also show a word about commands, keys or channels. Any other word could be a password."""
    builder = _UserBuilder()
    for number, word in enumerate(words, first):
        try:
            builder.apply(word)
        except RuleError as error:
            shown = f" ({printable(word)})" if quotes and word[:1] in b"+-~%&" else ""
            raise AclError(f"{place} {number}{shown}: {error}") from None
    if builder.open_selector is not None:
        raise AclError(f"{place} {first + len(words) - 1}: a selector lacks its closing parenthesis")
    permissions = Permissions([selector.build() for selector in builder.selectors])
    permissions = shared.setdefault(permissions.text, permissions)
    return User(name, builder.is_on, builder.needs_password, tuple(builder.hashes), permissions)


class _UserBuilder:
    """Applies rules in order, starting from a user who is off and has no password and no permissions."""

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self.is_on = False
        self.needs_password = True
        self.hashes: dict[str, None] = {}
        self.selectors = [SelectorBuilder()]
        self.open_selector: SelectorBuilder | None = None

    def apply(self, word: bytes) -> None:
        """Raises RuleError."""
        marker = word[:1]
        if self.open_selector is not None:
            self._apply_to_selector(self.open_selector, word)
        elif marker in b"+-~%&":
            self.selectors[0].apply(word)
        elif marker in _PASSWORD_MARKERS:
            self._apply_password(marker, word[1:])
        elif marker == b"(":
            if len(self.selectors) == SELECTORS_MAX:
                raise RuleError(_TOO_MANY)
            self.open_selector = SelectorBuilder()
            self.selectors.append(self.open_selector)
            self._apply_to_selector(self.open_selector, word[1:])
        else:
            self._apply_keyword(word.lower())

    def _apply_keyword(self, keyword: bytes) -> None:
        if keyword in (b"on", b"off"):
            self.is_on = keyword == b"on"
        elif keyword in (b"nopass", b"resetpass"):
            self.needs_password = keyword == b"resetpass"
            self.hashes.clear()
        elif keyword == b"reset":
            self._reset()
        elif keyword == b"clearselectors":
            del self.selectors[1:]
        elif keyword not in _PAYLOAD_KEYWORDS:
            self.selectors[0].apply(keyword)

    def _apply_password(self, marker: bytes, value: bytes) -> None:
        if marker in (b">", b"<"):
            if not value:
                raise RuleError("the password is empty; write it directly after > or <, or use nopass")
            password_hash = hash_password(value)
        elif _HASH.fullmatch(value):
            password_hash = value.decode()
        else:
            raise RuleError("a password hash has 64 lower-case hex digits, and a comment needs a line of its own")
        if marker in (b">", b"#"):
            self.hashes[password_hash] = None
            self.needs_password = True
        elif password_hash in self.hashes:
            del self.hashes[password_hash]
        else:
            raise RuleError("the user does not have the password that this rule removes")

    def _apply_to_selector(self, selector: SelectorBuilder, word: bytes) -> None:
        if word.endswith(b")"):
            word, self.open_selector = word[:-1], None
        if word.startswith(b"(") or word.endswith(b")"):
            raise RuleError("selectors cannot be nested, and a pattern in a selector cannot end with a parenthesis")
        if word.startswith(_PASSWORD_MARKERS) or word.lower() in _LOGIN_KEYWORDS:
            raise RuleError("a selector holds only rules about commands, keys and channels")
        if word:
            selector.apply(word)
