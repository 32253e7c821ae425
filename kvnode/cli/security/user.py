"""`kvnode user`: manage the users of a running cluster, or those in an ACL file."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from kvclient.cli.terminal import echo
from kvnode.admin.errors import Failure, Refusal
from kvnode.cli.common import config_option, interruptible, warn
from kvnode.cli.connecting import connection_options
from kvnode.cli.finding import find_cluster
from kvnode.cli.node_addresses import node_option
from kvnode.cli.progress import REPORTER
from kvnode.cli.security.user_input import (
    build_user,
    generate_password,
    grants_commands,
    parse_name,
    read_password,
    split_rules,
    with_password,
)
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
    return node_option("Use the cluster of this node. The default is KVCLIENT_NODES.")(config_option(command))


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
    option or a variable names that file, these commands edit it and contact no node. Copy the result to every node.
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
    from kvnode.admin.security.acl_guards import pending_password
    from kvnode.cli.security.user_target import Target, check_change, confirm_if_last_admin, existing, save

    if "-h" in (name, *rules):
        echo(click.get_current_context().get_help())
        return
    words, username = split_rules(rules), parse_name(name)
    target = Target(**options)
    if username == DEFAULT and target.node_password_file:
        raise Refusal("password_file already defines the default user, and a node refuses to have it in both places")
    given = read_password(new_password_file)
    with target.editing(may_be_missing=not keep_passwords) as acl:
        check_change(acl, username, given)
        pending = b"" if target.path else pending_password(save_password, acl, username)
        old = existing(acl, name) if keep_passwords else acl.users.get(username)
        if old is not None and not (replaces or keep_passwords or (pending and with_password(old, pending) == old)):
            raise Failure(
                f"the user {name} already exists in {acl}. Use --keep-passwords to change its rules, --replace to "
                "change its password too, or `kvnode user rotate` to change the password without downtime"
            )
        new = build_user(username, words, old)
        has_password_rule = bool(new.hashes) or not new.needs_password or (keep_passwords and b"resetpass" in words)
        if has_password_rule + keep_passwords + bool(given) > 1:
            raise Refusal("use only one of --password-file, --keep-passwords and a rule about passwords")
        generated = b""
        if keep_passwords and old is not None:
            new = replace(new, hashes=old.hashes, needs_password=old.needs_password)
        elif given or (new.is_on and not has_password_rule):
            generated = b"" if given else pending or generate_password()
            new = with_password(new, given or generated)
        if not (yes or target.node_password_file):
            confirm_if_last_admin(acl, username, new)
        save(acl, new, generated, save_password)
    say(f"{'Added' if old is None else 'Replaced'} the user {name} in {acl}: {summary(new)}")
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
    target.conclude(acl)


@user.command(epilog=EXIT_CODES, short_help="Change a user's password without downtime.")
@click.argument("name")
@_save_option
@_password_option
@click.option("--finish", is_flag=True, help="Remove all passwords except the one that was added last.")
@_target_options
def rotate(
    name: str,
    save_password: str | None,
    new_password_file: str | None,
    finish: bool,
    **options: Any,
) -> None:
    """Give a user another password, and save or print it. The old passwords stay valid.

    Once every client has the new password, run the command again with --finish. Nodes then close the
    connections that logged in with an old password.
    """
    from kvnode.admin.security.acl_guards import pending_password, refuse_unsaved_password
    from kvnode.cli.security.user_target import Target, check_change, existing, save

    if finish and new_password_file is not None:
        raise Refusal("--finish and --password-file are mutually exclusive")
    target = Target(**options)
    given = read_password(new_password_file)
    with target.editing() as acl:
        check_change(acl, os.fsencode(name), given)
        old = existing(acl, name)
        pending = b"" if target.path else pending_password(save_password, acl, old.name)
        generated = b"" if given or finish else pending or generate_password()
        if not old.needs_password or not old.hashes:
            raise Failure(f"the user {name} has no password to rotate; set one with `kvnode user add --replace`")
        if finish:
            refuse_unsaved_password(old)
        new = replace(old, hashes=old.hashes[-1:]) if finish else with_password(old, given or generated)
        save(acl, new, generated, save_password)
    if finish:
        say(f"The user {name} in {acl} now has only its newest password ({len(old.hashes) - 1} removed).")
    else:
        say(f"Added a password for the user {name} in {acl}.")
        arguments = shlex.join([name, "--finish", *target.options])
        say(f"When all clients use it, remove the old one with `kvnode user rotate {arguments}`.")
    target.conclude(acl)


@user.command(epilog=EXIT_CODES)
@click.argument("name")
@_yes_option
@_target_options
def remove(name: str, yes: bool, **options: Any) -> None:
    """Remove a user. Nodes then close its connections."""
    from kvnode.admin.security.cluster_acl import ClusterAcl
    from kvnode.cli.security.user_target import Target, confirm_if_last_admin, existing

    target = Target(**options)
    with target.editing() as acl:
        if isinstance(acl, ClusterAcl) and not acl.can_remove(os.fsencode(name)):
            acl.refuse_local(os.fsencode(name))
        username = existing(acl, name).name
        if not (yes or target.node_password_file):
            confirm_if_last_admin(acl, username, None)
        acl.write(username, None)
    if isinstance(acl, ClusterAcl):
        acl.refuse_local(username, "it can still log in there, although the cluster user was removed")
    say(f"Removed the user {name} from {acl}.")
    if name == "default" and not target.node_password_file:
        warn(
            "removing the default user reopens it: unless a node has a password, it starts with full access for "
            "anyone, and until it restarts it may refuse this file. To disable the user instead, run "
            "`kvnode user add default off`"
        )
    target.conclude(acl, warns=name != "default")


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
