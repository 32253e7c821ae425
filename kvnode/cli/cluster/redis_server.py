"""`kvnode redis-server`: run one node from Redis's own arguments."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn

import click

from kvclient.cli.terminal import echo
from kvnode import log_events
from kvnode.cli.cluster.start import exit_at_signals, run_node
from kvnode.cli.common import warn
from kvnode.config.config import Config
from kvnode.versions import RELEASE

if TYPE_CHECKING:
    from kvnode.node.node import Node

_ARGUMENTS_VARIABLE = "_KVNODE_ARGUMENTS"


@click.command(
    "redis-server",
    short_help="Run one node from Redis's arguments.",
    context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]},
)
@click.argument("arguments", metavar="[FILE] [--FLAG VALUE]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def redis_server(before_serving: Callable[[Config], None] | None, arguments: Sequence[str]) -> None:
    """Run one node in place of Redis, from its redis.conf and flags.

    \b
      kvnode redis-server --requirepass secret --maxmemory 256mb
      kvnode redis-server /etc/redis/redis.conf --port 6380

    The data is in kvnode-data, below --dir or the working directory. The first start imports the dump.rdb or
    append-only file that Redis has left there, and does not change it. That needs redis-server or valkey-server on
    PATH. Only the first start applies --maxmemory-policy and --notify-keyspace-events; later, use CONFIG SET.

    Without a password, which can also be in REDIS_PASSWORD, only clients on this machine are served, unless you pass
    `--protected-mode no`. A directive without a meaning here is ignored and logged. One that needs a missing feature
    is an error. The options and exit codes of `kvnode start` apply too, except for --data and --config.
    """
    exit_at_signals()
    from kvnode.local.redis_server.arguments import has_secret, read_arguments

    if list(arguments) in (["-v"], ["--version"], ["-h"]):
        echo(click.get_current_context().get_help() if arguments[0] == "-h" else f"kvnode {RELEASE}")
        return
    if has_secret(arguments):
        _hide(arguments)
    from kvnode.local.redis_server.founding import differences, prepare_data
    from kvnode.local.redis_server.plan import make_plan

    arguments = json.loads(os.environ.pop(_ARGUMENTS_VARIABLE, "[]")) or arguments
    plan = make_plan(read_arguments(arguments, os.environ), os.environ, warn)
    for remark in plan.remarks:
        _say(remark)
    prepare_data(plan, _say)
    if before_serving is not None:  # The container image gives up root here.
        before_serving(plan.config)

    def on_serving(node: Node, logger: Any) -> bool:
        if not node.status.replication_info().is_serving:  # Until then, its settings may be outdated.
            return False
        for fields in differences(plan, node.applier.keyspace.settings):
            logger.warning(log_events.FLAG_IGNORED, **fields)
        place = f"port {plan.config.me.client_port}, with the data in {plan.config.data.absolute()}"
        with suppress(OSError):  # Scripts and Testcontainers wait for Redis's words on standard output.
            os.write(1, os.fsencode(f"Ready to accept connections on {place}\n"))
        return True

    run_node(plan.config, plan.load, plan.environment, on_serving, users=plan.users)


def _say(text: str) -> None:
    echo(f"kvnode: {text}", err=True)


def _hide(arguments: Sequence[str]) -> NoReturn:
    """Start again with the arguments in a variable, because every user of the machine can read a command line."""
    command = sys.orig_argv[: len(sys.orig_argv) - len(sys.argv) + sys.argv.index(arguments[0], 1)]
    os.execve(sys.executable, command, {**os.environ, _ARGUMENTS_VARIABLE: json.dumps(arguments)})
