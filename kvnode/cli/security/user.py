"""`kvnode user`: manage the users in an ACL file."""

from __future__ import annotations

import json
import os
import secrets
import shlex
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.decorators import FC

from kvclient.cli.terminal import echo, escaped
from kvnode.admin.errors import Failure, Refusal
from kvnode.cli.common import config_option, warn, warn_if_not_owner
from kvnode.config.config import PASSWORD_VARIABLE, load_access_files
from kvnode.config.parsing import PASSWORD_BYTES_MAX, decode_file, parse_password

if TYPE_CHECKING:
    from kvnode.access.users import User
    from kvnode.admin.security.acl_file import AclFile

GENERATED_BYTES = 32
SHORT_PASSWORD_BYTES = 16
APPLICATION_RULES = b"~* &* +@all -@admin -flushall -flushdb -swapdb +role"
"""`-@dangerous` would also deny INFO and KEYS, which client libraries and job queues need."""
PASSWORD_RULES = (b"nopass", b"resetpass")
EXIT_CODES = """\b
Exit codes:
  0  success
  1  the user exists or is missing, a file could not be written, or you answered no
  2  invalid usage, rules, configuration or file, or the change needs --yes
"""


def _file_options(command: FC) -> FC:
    text = "The ACL file. [env: KVNODE_ACL_FILE; default: acl_file in the config file]"
    return click.option("--acl-file", metavar="FILE", help=text)(config_option(command))


_password_option = click.option(
    "--password-file",
    metavar="FILE",
    help="Read the password from FILE (- for standard input) instead of generating it.",
)
_save_option = click.option(
    "--save-password",
    metavar="FILE",
    help="Write the generated password to FILE instead of printing it, and only if the command succeeds. An existing "
    "FILE must hold a password of this user, which is kept as FILE.previous.",
)
_yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation if the change leaves no admin.")


@click.group(short_help="Add, remove and list the users in an ACL file.")
def user() -> None:
    """Manage the users in an ACL file.

    Each node has its own ACL file, and reloads it within two seconds of a change. These commands edit one file and
    contact no node, so copy the result to every node, or repeat the command there with --password-file.
    """


# With a short option such as -h, click would take it out of a rule such as -flushall.
@user.command(epilog=EXIT_CODES, context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]})
@click.argument("name")
@click.argument("rules", nargs=-1)
@_save_option
@_password_option
@click.option("--replace", "replaces", is_flag=True, help="Replace the rules and the passwords of an existing user.")
@click.option("--keep-passwords", is_flag=True, help="Replace (not extend) the rules of an existing user.")
@_yes_option
@_file_options
def add(
    name: str,
    rules: tuple[str, ...],
    save_password: str | None,
    password_file: str | None,
    replaces: bool,
    keep_passwords: bool,
    yes: bool,
    acl_file: str | None,
    file: Path | None,
) -> None:
    """Add a user, and save or print its generated password.

    The password is shown only once, because the file stores only its SHA-256. RULES have Redis's ACL syntax; quote the
    ones with ~, &, *, | or #.

    Without RULES, the user suits an application: it may use all keys and channels, and all commands except FLUSHALL,
    FLUSHDB, SWAPDB and the admin commands. Patterns replace its keys and channels, and a -rule denies more. For an
    existing user, its current rules take the place of these defaults.

    With a +rule or a (selector), the user gets only what RULES grant, and none of the default or current rules. To
    grant an existing user more, repeat its rules from `kvnode user list`, followed by the new ones.

    \b
    Examples:
      kvnode user add app --save-password app.password
      kvnode user add shop '~shop:*' '&shop:*' -keys
      kvnode user add admin '~*' '&*' +@all
      kvnode user add shop '~shop:*' +@read --keep-passwords
      kvnode user add default off
    """
    from kvnode.access.users import DEFAULT
    from kvnode.admin.security.acl_file import editing

    if "-h" in (name, *rules):
        echo(click.get_current_context().get_help())
        return
    words, username = _split_rules(rules), _parse_name(name)
    path, node_password_file = _paths(acl_file, file)
    if username == DEFAULT and node_password_file:
        raise Refusal("password_file already defines the default user, and a node refuses to have it in both places")
    given = _read_password(password_file)
    with editing(path, may_be_missing=not keep_passwords) as acl:
        old = _existing(acl, name) if keep_passwords else acl.users.get(username)
        if old is not None and not (replaces or keep_passwords):
            raise Failure(
                f"the user {name} already exists in {path}. Use --keep-passwords to change its rules, --replace to "
                "change its password too, or `kvnode user rotate` to change the password without downtime"
            )
        new = _build_user(username, words, old)
        has_password_rule = bool(new.hashes) or not new.needs_password or (keep_passwords and b"resetpass" in words)
        if has_password_rule + keep_passwords + bool(given) > 1:
            raise Refusal("use only one of --password-file, --keep-passwords and a rule about passwords")
        generated = b""
        if keep_passwords and old is not None:
            new = replace(new, hashes=old.hashes, needs_password=old.needs_password)
        elif given or (new.is_on and not has_password_rule):
            generated = b"" if given else _generate_password()
            new = _with_password(new, given or generated)
        if not (yes or node_password_file):
            _confirm_if_last_admin(acl, username, new)
        _save(acl, new, generated, save_password)
    _say(f"{'Added' if old is None else 'Replaced'} the user {name} in {path}: {_summary(new)}")
    if old is None and not words:
        _say("It may use all keys, channels and commands, except FLUSHALL, FLUSHDB, SWAPDB and the admin commands.")
    if old is not None and _grants_commands(words):
        _warn_of_lost_rules(old, new, words, path)
    if username == DEFAULT and PASSWORD_VARIABLE in os.environ:
        warn(f"a node that has {PASSWORD_VARIABLE} set refuses an ACL file that defines the default user")
    if new.is_on:
        _warn_about_rules(new)
    elif b"off" not in words:
        warn("this user is disabled; add the rule `on` to enable it")
    _conclude(acl, node_password_file)


@user.command(epilog=EXIT_CODES, short_help="Change a user's password without downtime.")
@click.argument("name")
@_save_option
@_password_option
@click.option("--finish", is_flag=True, help="Remove all passwords except the one that was added last.")
@_file_options
def rotate(
    name: str,
    save_password: str | None,
    password_file: str | None,
    finish: bool,
    acl_file: str | None,
    file: Path | None,
) -> None:
    """Give a user another password, and save or print it. The old passwords stay valid.

    Once every node has the file and every client has the new password, run the command again with --finish. Nodes then
    close the connections that logged in with an old password.
    """
    from kvnode.admin.security.acl_file import editing

    if finish and password_file is not None:
        raise Refusal("--finish and --password-file are mutually exclusive")
    path, node_password_file = _paths(acl_file, file)
    given = _read_password(password_file)
    generated = b"" if given or finish else _generate_password()
    with editing(path) as acl:
        old = _existing(acl, name)
        if not old.needs_password or not old.hashes:
            raise Failure(f"the user {name} has no password to rotate; set one with `kvnode user add --replace`")
        new = replace(old, hashes=old.hashes[-1:]) if finish else _with_password(old, given or generated)
        _save(acl, new, generated, save_password)
    if finish:
        _say(f"The user {name} in {path} now has only its newest password ({len(old.hashes) - 1} removed).")
    else:
        _say(f"Added a password for the user {name} in {path}.")
        _say(f"When all clients use it, remove the old one with `kvnode user rotate {shlex.quote(name)} --finish`.")
    _conclude(acl, node_password_file)


@user.command(epilog=EXIT_CODES)
@click.argument("name")
@_yes_option
@_file_options
def remove(name: str, yes: bool, acl_file: str | None, file: Path | None) -> None:
    """Remove a user. Nodes then close its connections."""
    from kvnode.admin.security.acl_file import editing

    path, node_password_file = _paths(acl_file, file)
    with editing(path) as acl:
        username = _existing(acl, name).name
        if not (yes or node_password_file):
            _confirm_if_last_admin(acl, username, None)
        acl.write(username, None)
    _say(f"Removed the user {name} from {path}.")
    if name == "default" and not node_password_file:
        warn(
            "removing the default user reopens it: unless a node has a password, it starts with full access for "
            "anyone, and until it restarts it may refuse this file. To disable the user instead, run "
            "`kvnode user add default off`"
        )
    _conclude(acl, node_password_file, warns=name != "default")


@user.command("list", epilog=EXIT_CODES)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON array with one object per user.")
@_file_options
def list_users(as_json: bool, acl_file: str | None, file: Path | None) -> None:
    """List the users and their rules, without password hashes."""
    from kvnode.admin.security.acl_file import AclFile

    path, node_password_file = _paths(acl_file, file)
    acl = AclFile(path)
    users = list(acl.users.values())
    if as_json:
        echo(json.dumps([_as_json(each) for each in users], indent=2))
    elif users:
        width = max(len(escaped(_text(each.name))) for each in users)
        echo("\n".join(f"{escaped(_text(each.name)):{width}}  {_summary(each)}" for each in users))
    else:
        _say(f"{path} defines no users.")
    _warn_if_open(acl, node_password_file)


def _paths(acl_file: str | None, file: Path | None) -> tuple[Path, str]:
    """Return the ACL file, and the node's password file or ""."""
    if acl_file is not None and not acl_file.strip():
        raise Refusal("--acl-file is empty")
    paths = load_access_files({**os.environ, **({"KVNODE_ACL_FILE": acl_file} if acl_file else {})}, file)
    if not paths["acl_file"]:
        raise Refusal("no ACL file is set; use --acl-file, KVNODE_ACL_FILE, or --config with a file that sets acl_file")
    return Path(paths["acl_file"]), paths["password_file"]


def _existing(acl: AclFile, name: str) -> User:
    found = acl.users.get(os.fsencode(name))
    if found is None:
        raise Failure(f"there is no user {name} in {acl.path}")
    return found


def _confirm_if_last_admin(acl: AclFile, name: bytes, new: User | None) -> None:
    """Ask before a change that leaves no admin. Raises Failure unless the answer is yes."""
    from kvnode.admin.security.acl_guards import why_last_admin

    problem = why_last_admin(acl, name, new)
    if not problem:
        return
    if not sys.stdin.isatty():
        raise Refusal(f"{problem}. Add another admin first, or confirm with --yes")
    # `click.confirm` would write to standard output, which is reserved for the password.
    echo(f"kvnode: {problem}. Continue? [y/N] ", nl=False, err=True)
    if sys.stdin.buffer.readline().strip().lower() not in (b"y", b"yes"):
        raise Failure("nothing was changed")


# Names and rules


def _parse_name(text: str) -> bytes:
    if text.startswith("-"):
        raise Refusal("the user's name must come before the rules, and cannot begin with '-'")
    if text.startswith((">", "<", "~", "%", "&", "+", "/", "#", "(")):
        raise Refusal("the user's name must come before the rules, and cannot look like a rule")
    if not text or not text.isprintable() or " " in text:
        raise Refusal("a user's name must not be empty, and cannot contain spaces or control characters")
    return text.encode()


def _split_rules(arguments: tuple[str, ...]) -> list[bytes]:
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


def _grants_commands(rules: list[bytes]) -> bool:
    return any(rule.startswith((b"+", b"(")) or rule.lower() == b"allcommands" for rule in rules)


def _build_user(name: bytes, rules: list[bytes], old: User | None) -> User:
    """Return the user that the rules describe. It has only the passwords that they name.

    Safety: What the rules leave out comes from the existing user if there is one, so that replacing a restricted user
    never grants it the defaults."""
    from kvnode.access.rules import AclError, parse_permissions, parse_user

    words = [rule.lower() for rule in rules]
    base = parse_permissions(APPLICATION_RULES) if old is None else old.permissions
    if _grants_commands(rules):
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


# Passwords


def _generate_password() -> bytes:
    """Hex digits need no escaping in a URL or a shell."""
    return secrets.token_hex(GENERATED_BYTES).encode()


def _read_password(source: str | None) -> bytes:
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


def _with_password(old: User, password: bytes) -> User:
    """The new password goes last, even if the user has it already, because `rotate --finish` keeps the last one."""
    from kvnode.access.users import hash_password

    new = hash_password(password)
    return replace(old, hashes=(*(each for each in old.hashes if each != new), new))


def _save(acl: AclFile, new: User, generated: bytes, save_password: str | None) -> None:
    from kvnode.access.rules import describe
    from kvnode.admin.security.acl_guards import PasswordFile

    if save_password is not None and not generated:
        raise Refusal("this command generates no password, so --save-password has nothing to save")
    target = None if save_password is None else PasswordFile(save_password, acl, new)
    acl.write(new.name, describe(new))
    if acl.is_new:
        _say(f"Created the ACL file {acl.path}. It has no other users.")
        warn_if_not_owner(acl.path.parent)
    try:
        if target is not None:
            target.write(generated)
        elif generated:
            echo(generated.decode())
    except BaseException:  # Nobody has the password.
        acl.revert()
        _say(f"The change to {acl.path} was rolled back.")
        raise
    if target is not None:
        _say(target.describe())


# Output. Standard output has only the password or the list, so that scripts can capture it.


def _say(text: str) -> None:
    echo(text, err=True)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


def _summary(user: User) -> str:
    count = len(user.hashes)
    passwords = f"{count} password{'' if count == 1 else 's'}" if user.needs_password else "nopass"
    return f"{'on' if user.is_on else 'off'}, {passwords}, {_text(user.permissions.text)}"


def _as_json(user: User) -> dict[str, object]:
    return {
        "name": _text(user.name),
        "enabled": user.is_on,
        "nopass": not user.needs_password,
        "passwords": len(user.hashes),
        "rules": _text(user.permissions.text),
    }


def _warn_of_lost_rules(old: User, new: User, rules: list[bytes], path: Path) -> None:
    kept = {b"resetchannels", b"-@all", *_rules_of(new)}
    if lost := [rule for rule in _rules_of(old) if rule not in kept]:
        added = [rule for rule in rules if rule[:1] not in b"#!" and rule.lower() not in PASSWORD_RULES]
        arguments = shlex.join(map(_text, (old.name, old.permissions.text, b" ".join(added))))
        warn(
            f"a +rule or a selector replaces all rules, so this user no longer has: {_text(b' '.join(lost))}. To "
            f"extend its old rules instead, run `kvnode user add {arguments} --keep-passwords --acl-file "
            f"{shlex.quote(str(path))}`"
        )


def _rules_of(user: User) -> list[bytes]:
    root, *others = user.permissions.selectors
    return [*root.text.split(), *(b"(%b)" % each.text for each in others)]


def _warn_about_rules(new: User) -> None:
    kinds = {rule.lstrip(b"(")[:1] for rule in new.permissions.text.split()}
    if b"+" not in kinds:
        warn("this user may run no commands; add a rule such as +@read")
    elif not kinds & {b"~", b"%"}:
        _say("This user may access no keys. If it needs to, add a pattern such as '~app:*'.")
    root = new.permissions.selectors[0]
    if b"+" in kinds and b"+" not in root.commands_text and (root.keys_text or root.channels_text):
        warn("the patterns outside the selectors allow no commands, as a selector cancels the defaults; add a +rule")
    if new.needs_password and not new.hashes:
        warn("this user has no password, so it cannot log in; set one with --replace")
    elif not new.needs_password:
        warn("anyone can log in as this user, because it has the nopass rule")


def _warn_if_open(acl: AclFile, node_password_file: str) -> None:
    default = acl.users.get(b"default")
    if default is not None and default.accepts(""):
        warn("the default user is open, so clients need no password; run `kvnode user add default off --replace`")
    elif default is None and not node_password_file:
        warn(
            f"unless the nodes have {PASSWORD_VARIABLE} or password_file, the default user is open and anyone has full "
            "access; when all clients log in, run `kvnode user add default off`"
        )


def _conclude(acl: AclFile, node_password_file: str, *, warns: bool = True) -> None:
    _say("Every node needs this change. Copy the file to the others; each reloads it within two seconds.")
    if warns:
        _warn_if_open(acl, node_password_file)
