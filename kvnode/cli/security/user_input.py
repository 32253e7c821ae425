"""Reads the name, the rules and the password that `kvnode user` is given."""

from __future__ import annotations

import os
import sys

import click

from kvnode.admin.errors import Refusal
from kvnode.cli.common import warn
from kvnode.config.parsing import PASSWORD_BYTES_MAX, decode_file, parse_password

SHORT_PASSWORD_BYTES = 16


def parse_name(text: str) -> bytes:
    if text.startswith("-"):
        raise Refusal("the user's name must come before the rules, and cannot begin with '-'")
    if text.startswith((">", "<", "~", "%", "&", "+", "/", "#", "(")):
        raise Refusal("the user's name must come before the rules, and cannot look like a rule")
    if not text or not text.isprintable() or " " in text:
        raise Refusal("a user's name must not be empty, and cannot contain spaces or control characters")
    return text.encode()


def split_rules(arguments: tuple[str, ...]) -> list[bytes]:
    """An argument may hold several rules. Safety: No error repeats a word that could be a password."""
    if not all(argument.strip() for argument in arguments):
        raise Refusal("a rule is empty; check for a shell variable that is not set")
    rules = [rule for argument in arguments for rule in os.fsencode(argument).split()]
    for rule in rules:
        if rule.startswith((b">", b"<")):
            raise Refusal(
                "a password on the command line ends up in the shell's history, so treat this one as exposed. Leave it "
                "out to get a generated password, or use --password-file"
            )
        if rule.startswith(b"--"):
            option = os.fsdecode(rule.partition(b"=")[0])
            raise Refusal(f"there is no option {option}; see `kvnode user add --help`")
        if rule.startswith(b"/"):
            raise Refusal("a rule is a path, so the shell has probably expanded a `~`; quote patterns, as in '~app:*'")
    for argument in arguments:
        if argument.startswith("~") and "*" not in argument and os.path.lexists(argument):
            raise Refusal(
                f"{argument} is a file in this directory, so the shell has probably expanded a `*`; quote patterns, as "
                "in '~*'. If you do mean this key, run the command in another directory"
            )
    return rules


def read_password(source: str | None) -> bytes:
    """Return b"" if there is no source. No error names the source, which may be a password typed by mistake."""
    if source is None:
        return b""
    try:
        if source == "-" and sys.stdin.isatty():
            text = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
        else:
            with click.open_file(source, "rb") as stream:
                text = decode_file(stream.read(16 * PASSWORD_BYTES_MAX))
        password = parse_password(text)
    except OSError as error:
        raise Refusal(f"cannot read the password file: {error.strerror}") from None
    except ValueError as error:
        raise Refusal(f"cannot use the password file: {error}") from None
    if len(password) < SHORT_PASSWORD_BYTES:
        warn("this password is short, so anyone who can read its hash can probably guess it")
    return password
