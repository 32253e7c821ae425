"""`kvnode user`: manage the users of a running cluster, or those in an ACL file."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from kvclient.cli.terminal import echo
from kvnode.admin.errors import Refusal
from kvnode.cli.common import config_option, interruptible, warn
from kvnode.cli.connecting import connection_options
from kvnode.cli.finding import find_cluster
from kvnode.cli.node_addresses import node_option
from kvnode.cli.progress import REPORTER
from kvnode.cli.security.user_input import parse_name, read_password, split_rules
from kvnode.cli.security.user_output import (
    print_users,
    say,
    summary,
    warn_about_rules,
    warn_if_open,
    warn_of_lost_rules,
)
from kvnode.config.config import PASSWORD_VARIABLE

Command = Callable[..., Any]
EXIT_CODES = """\b
Exit codes:
  0  success
  1  the user exists or is missing, the change could not be saved, or you answered no
  2  invalid usage, rules, configuration or file, access was denied, or the change needs --yes
"""


def _cluster_options(command: Command) -> Command:
    command = connection_options(command)
    _login_option(command).opts.append("--login-password-file")
    text = "Use the cluster of this node. The default is KVNODE_CLUSTER, then KVCLIENT_NODES."
    return node_option(text)(config_option(command))


def _login_option(command: Any) -> Any:
    return next(option for option in command.__click_params__ if option.name == "password_file")


def _target_options(command: Command) -> Command:
    text = "Use this ACL file instead of a cluster. [env: KVNODE_ACL_FILE; default: acl_file in the config file]"
    return click.option("--acl-file", metavar="FILE", help=text)(_cluster_options(command))


def _password_option(command: Command) -> Command:
    """Unlike in the other tools, --password-file is the new password here."""
    _login_option(command).opts.remove("--password-file")
    text = "Read the new password from FILE (- for standard input) instead of generating it."
    return click.option("--password-file", "new_password_file", metavar="FILE", help=text)(command)


_save_option = click.option(
    "--save-password",
    metavar="FILE",
    help="Write the generated password to FILE instead of printing it, and only if the command succeeds. An existing "
    "FILE must hold a password of this user, which is kept as FILE.previous.",
)
_yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation if the change leaves no admin.")


@click.group(short_help="Add, remove and list users, and rotate their passwords.")
def user() -> None:
    """Manage users. Source operator/env.sh first, or pass --node.

    Cluster users are stored in the log, so a change holds at every node once the command succeeds.

    Local users, such as `admin` and `default`, are in each node's ACL file, and can log in without a quorum. If an
    option or a variable names that file, these commands edit it and change no node. Copy the result to every node.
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
@_target_options
def add(
    name: str,
    rules: tuple[str, ...],
    save_password: str | None,
    new_password_file: str | None,
    replaces: bool,
    keep_passwords: bool,
    yes: bool,
    **options: Any,
) -> None:
    """Add a user, and save or print its generated password.

    The password is shown only once, because only its SHA-256 is stored. RULES have Redis's ACL syntax; quote the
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
      kvnode user add default off --acl-file users.acl
    """
    from kvnode.access.users import DEFAULT
    from kvnode.admin.security.user_editor import PasswordOptions, refuse_second_default
    from kvnode.admin.security.user_rules import grants_commands
    from kvnode.cli.security.user_target import Target

    if "-h" in (name, *rules):
        echo(click.get_current_context().get_help())
        return
    words, username = split_rules(rules), parse_name(name)
    target = Target(**options)
    refuse_second_default(username, target.node_password_file)
    password = PasswordOptions(read_password(new_password_file), save_password)
    with target.editing(may_be_missing=not keep_passwords, yes=yes) as editor:
        old, new = editor.add(username, words, password, replaces=replaces, keep_passwords=keep_passwords)
    say(f"{'Added' if old is None else 'Replaced'} the user {name} in {editor.acl}: {summary(new)}")
    if old is None and not words:
        say("It may use all keys, channels and commands, except FLUSHALL, FLUSHDB, SWAPDB and the admin commands.")
    if old is not None and grants_commands(words):
        warn_of_lost_rules(old, new, words, target.options)
    if username == DEFAULT and PASSWORD_VARIABLE in os.environ:
        warn(f"a node that has {PASSWORD_VARIABLE} set refuses an ACL file that defines the default user")
    if new.is_on:
        warn_about_rules(new)
    elif b"off" not in words:
        warn("this user is disabled; add the rule `on` to enable it")
    target.conclude(editor.acl)


@user.command(epilog=EXIT_CODES, short_help="Change a user's password without downtime.")
@click.argument("name")
@_save_option
@_password_option
@click.option("--finish", is_flag=True, help="Remove all passwords except the one that was added last.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation if --finish disconnects clients.")
@_target_options
def rotate(
    name: str,
    save_password: str | None,
    new_password_file: str | None,
    finish: bool,
    yes: bool,
    **options: Any,
) -> None:
    """Give a user another password, and save or print it. The old passwords stay valid.

    Once every client has the new password, run the command again with --finish. Nodes then close the
    connections that logged in with an old password. The command names those clients first, and asks on a terminal.
    """
    from kvnode.admin.security.user_editor import PasswordOptions
    from kvnode.cli.security.user_target import Target

    if finish and new_password_file is not None:
        raise Refusal("--finish and --password-file are mutually exclusive")
    target = Target(**options)
    password = PasswordOptions(read_password(new_password_file), save_password)
    with target.editing(yes=yes) as editor:
        old = editor.rotate(os.fsencode(name), password, finish=finish)
    if finish:
        say(f"The user {name} in {editor.acl} now has only its newest password ({len(old.hashes) - 1} removed).")
    else:
        say(f"Added a password for the user {name} in {editor.acl}.")
        arguments = shlex.join([name, "--finish", *target.options])
        say(f"When all clients use it, remove the old one with `kvnode user rotate {arguments}`.")
    target.conclude(editor.acl)


@user.command(epilog=EXIT_CODES)
@click.argument("name")
@_yes_option
@_target_options
def remove(name: str, yes: bool, **options: Any) -> None:
    """Remove a user. Nodes then close its connections."""
    from kvnode.cli.security.user_target import Target

    target = Target(**options)
    with target.editing(yes=yes) as editor:
        editor.remove(os.fsencode(name))
    say(f"Removed the user {name} from {editor.acl}.")
    if name == "default" and not target.node_password_file:
        warn(
            "removing the default user reopens it: unless a node has a password, it starts with full access for "
            "anyone, and until it restarts it may refuse this file. To disable the user instead, run "
            "`kvnode user add default off`"
        )
    target.conclude(editor.acl, warns=name != "default")


@user.command("list", epilog=EXIT_CODES)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON array with one object per user.")
@_target_options
def list_users(as_json: bool, **options: Any) -> None:
    """List the users and their rules, without password hashes."""
    from kvnode.admin.security.cluster_acl import ClusterAcl
    from kvnode.cli.security.user_target import Target

    target = Target(**options)
    acl = target.read()
    if acl.users or as_json:
        print_users(list(acl.users.values()), acl.local_at if isinstance(acl, ClusterAcl) else None, as_json=as_json)
    else:
        say(f"{acl} defines no users.")
    warn_if_open(acl, target.node_password_file)


@user.command("import", epilog=EXIT_CODES, short_help="Move the users of an ACL file into the cluster.")
@click.argument("names", nargs=-1)
@click.option("--acl-file", metavar="FILE", help="The ACL file. [default: users.acl beside the CA file]")
@_cluster_options
def import_users(names: tuple[str, ...], acl_file: str | None, **options: Any) -> None:
    """Turn the users of an ACL file into cluster users. Their passwords, rules and connections stay.

    Without NAMES, this moves all users except `default`, `admin`, `metrics` and your own, because only local users can
    log in without a quorum. If the file is that of the nodes, the moved users are removed from it; copy it to them one
    last time. Another file, such as that of a Redis server, is not changed.
    """
    from kvnode.admin.security.cluster_acl import ClusterAcl
    from kvnode.admin.security.user_import import default_file, move_users

    with interruptible("run the command again to continue"):
        cluster = find_cluster(cluster=None, timeout=float("inf"), **options)
        path = Path(acl_file).expanduser() if acl_file else default_file(cluster.connector)
        for line in move_users(ClusterAcl(cluster, warn), path, list(map(parse_name, names)), REPORTER):
            say(line)
