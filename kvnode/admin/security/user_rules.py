"""Builds a user from the operator's rules and passwords."""

from __future__ import annotations

import secrets
from dataclasses import replace

from kvnode.access.rules import AclError, parse_permissions, parse_user
from kvnode.access.users import User, hash_password
from kvnode.admin.errors import Refusal

GENERATED_BYTES = 32
APPLICATION_RULES = b"~* &* +@all -@admin -flushall -flushdb -swapdb +role"
"""`-@dangerous` would also deny INFO and KEYS, which client libraries and job queues need."""


def grants_commands(rules: list[bytes]) -> bool:
    return any(rule.startswith((b"+", b"(")) or rule.lower() == b"allcommands" for rule in rules)


def build_user(name: bytes, rules: list[bytes], old: User | None) -> User:
    """Return the user that the rules describe. It has only the passwords that they name.

    Safety: What the rules leave out comes from the existing user if there is one, so that replacing a restricted user
    never grants it the defaults."""
    words = [rule.lower() for rule in rules]
    base = parse_permissions(APPLICATION_RULES) if old is None else old.permissions
    if grants_commands(rules):
        inherited = b""
    elif any(word.startswith((b"~", b"%", b"&")) or word in (b"allkeys", b"allchannels") for word in words):
        inherited = base.selectors[0].commands_text
    else:
        inherited = b"" if old is None and words == [b"off"] else base.text
    state = b"on" if old is None or old.is_on else b"off"
    try:
        parse_user(name, rules)  # An error then counts the rules as they were typed.
        return parse_user(name, [state, *inherited.split(), *rules])
    except AclError as error:
        raise Refusal(f"cannot add this user: {error}") from None


def generate_password() -> bytes:
    """Return a random password. Hex digits need no escaping in a URL or a shell."""
    return secrets.token_hex(GENERATED_BYTES).encode()


def with_password(old: User, password: bytes) -> User:
    """Add a password to a user.

    The new password goes last, even if the user has it already, because `rotate --finish` keeps the last one."""
    new = hash_password(password)
    return replace(old, hashes=(*(each for each in old.hashes if each != new), new))
