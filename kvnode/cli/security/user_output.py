"""What `kvnode user` prints. Standard output has only the password or the list, so that scripts can capture it."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from kvclient.cli.terminal import echo, escaped
from kvnode.admin.errors import Refusal
from kvnode.cli.common import ask_on_terminal, warn, warn_if_not_owner
from kvnode.config.config import PASSWORD_VARIABLE

if TYPE_CHECKING:
    from kvnode.access.users import User
    from kvnode.admin.security.acl_guards import Acl

PASSWORD_RULES = (b"nopass", b"resetpass")


def say(text: str) -> None:
    echo(text, err=True)


class TerminalDialog:
    """The Dialog of the command line. With `yes`, it asks no question."""

    def __init__(self, *, yes: bool) -> None:
        self._yes = yes

    def confirm_loss_of_admin(self, problem: str) -> None:
        if self._yes:
            return
        if not sys.stdin.isatty():
            raise Refusal(f"{problem}. Add another admin first, or confirm with --yes")
        ask_on_terminal(f"kvnode: {problem}. Continue?")

    def confirm_disconnections(self, warnings: list[str]) -> None:
        for text in warnings:
            warn(text)
        ask_on_terminal("Remove the old passwords?", yes=self._yes)

    def show_password(self, password: bytes) -> None:
        echo(password.decode())

    def report_new_file(self, path: Path) -> None:
        say(f"Created the ACL file {path}. It has no other users.")
        warn_if_not_owner(path.parent)

    def say(self, text: str) -> None:
        say(text)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


def summary(user: User) -> str:
    count = len(user.hashes)
    passwords = f"{count} password{'' if count == 1 else 's'}" if user.needs_password else "nopass"
    return f"{'on' if user.is_on else 'off'}, {passwords}, {_text(user.permissions.text)}"


def print_users(users: Sequence[User], local_at: Callable[[bytes], list[str]] | None, *, as_json: bool) -> None:
    """`local_at` returns the members whose files define a user. It is None for the users of one file."""
    if as_json:
        objects = [_as_json(each) | ({"local_at": local_at(each.name)} if local_at else {}) for each in users]
        echo(json.dumps(objects, indent=2))
        return
    width = max(len(escaped(_text(each.name))) for each in users)
    for each in users:
        origin = f"{'local' if local_at(each.name) else 'cluster':9}" if local_at else ""
        echo(f"{escaped(_text(each.name)):{width}}  {origin}{summary(each)}")


def _as_json(user: User) -> dict[str, object]:
    return {
        "name": _text(user.name),
        "enabled": user.is_on,
        "nopass": not user.needs_password,
        "passwords": len(user.hashes),
        "rules": _text(user.permissions.text),
    }


def warn_of_lost_rules(old: User, new: User, rules: list[bytes], options: Sequence[str]) -> None:
    kept = {b"resetchannels", b"-@all", *_rules_of(new)}
    if lost := [rule for rule in _rules_of(old) if rule not in kept]:
        added = [rule for rule in rules if rule[:1] not in b"#!" and rule.lower() not in PASSWORD_RULES]
        arguments = [*map(_text, (old.name, old.permissions.text, b" ".join(added))), "--keep-passwords", *options]
        warn(
            f"a +rule or a selector replaces all rules, so this user no longer has: {_text(b' '.join(lost))}. To "
            f"extend its old rules instead, run `kvnode user add {shlex.join(arguments)}`"
        )


def _rules_of(user: User) -> list[bytes]:
    root, *others = user.permissions.selectors
    return [*root.text.split(), *(b"(%b)" % each.text for each in others)]


def warn_about_rules(new: User) -> None:
    kinds = {rule.lstrip(b"(")[:1] for rule in new.permissions.text.split()}
    if b"+" not in kinds:
        warn("this user may run no commands; add a rule such as +@read")
    elif not kinds & {b"~", b"%"}:
        say("This user may access no keys. If it needs to, add a pattern such as '~app:*'.")
    root = new.permissions.selectors[0]
    if b"+" in kinds and b"+" not in root.commands_text and (root.keys_text or root.channels_text):
        warn("the patterns outside the selectors allow no commands, as a selector cancels the defaults; add a +rule")
    if new.needs_password and not new.hashes:
        warn("this user has no password, so it cannot log in; set one with --replace")
    elif not new.needs_password:
        warn("anyone can log in as this user, because it has the nopass rule")


def warn_if_open(acl: Acl, node_password_file: str) -> None:
    default = acl.users.get(b"default")
    if default is not None and default.accepts(""):
        warn("the default user is open, so clients need no password; run `kvnode user add default off --replace`")
    elif default is None and not node_password_file:
        warn(
            f"unless the nodes have {PASSWORD_VARIABLE} or password_file, the default user is open and anyone has full "
            "access; when all clients log in, run `kvnode user add default off`"
        )
