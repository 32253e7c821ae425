"""Exit codes, options and helpers that the commands share."""

from __future__ import annotations

import os
import shlex
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from types import FrameType
from typing import NoReturn

import click

from kvclient.cli.terminal import echo
from kvnode.admin.errors import Failure
from kvnode.config.config import DEFAULT_CLUSTER
from kvnode.runtime.journal import with_priority

FAILED = 1
REFUSED = 2
INTERRUPTED = 130
"""The exit codes after a Failure, a Refusal and Ctrl-C."""


@cache
def warn(text: str) -> None:
    """Print a warning once, even if the configuration that causes it is loaded repeatedly."""
    echo(with_priority("warning", f"kvnode: warning: {text}"), err=True)


def echo_error(text: str) -> None:
    """Print why the command has failed."""
    echo(with_priority("error", text), err=True)


def ask_on_terminal(question: str, *, yes: bool = False) -> None:
    """Raise Failure unless the operator agrees. A script, which has no terminal, goes on."""
    if not yes and sys.stdin is not None and sys.stdin.isatty():
        # `click.confirm` would write to standard output.
        echo(f"{question} [y/N] ", nl=False, err=True)
        if sys.stdin.buffer.readline().strip().lower() not in (b"y", b"yes"):
            raise Failure("nothing was changed")


def exit_on_signal(number: int, frame: FrameType | None) -> NoReturn:
    """Exit with 128 plus the signal number. Unlike the default action, this handler unwinds the stack."""
    raise SystemExit(128 + number)


def ignore_sighup_as_service() -> None:
    """Without a controlling terminal, SIGHUP is a request to reload, which must not stop the process."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)


@contextmanager
def interruptible(message: str) -> Iterator[None]:
    """Let the block clean up after SIGTERM or Ctrl-C, then exit. `message` is printed after Ctrl-C."""
    previous = signal.signal(signal.SIGTERM, exit_on_signal)
    try:
        yield
    except KeyboardInterrupt:
        echo(f"kvnode: interrupted; {message}", err=True)
        sys.exit(INTERRUPTED)
    finally:
        signal.signal(signal.SIGTERM, previous)


def warn_if_not_owner(directory: Path) -> None:
    """Warn after writing to another user's directory, as with sudo, because that user's node cannot open the files."""
    with suppress(OSError):
        if (owner := directory.stat().st_uid) != os.geteuid():
            fix = f"chown -R {owner} {shlex.quote(str(directory))}"
            warn(f"the new files do not belong to the owner of {directory}. Before you start the node, run: {fix}")


config_option = click.option(
    "--config",
    "file",
    metavar="FILE",
    type=click.Path(path_type=Path, readable=False),
    help="Read settings from this TOML file. [env: KVNODE_CONFIG]",
)
cluster_option = click.option(
    "--cluster",
    metavar="MEMBERS",
    help="Comma-separated list of all members, each as ID=host:port[/peerport]. The peer port defaults to the client "
    f"port plus 10000. [default: {DEFAULT_CLUSTER}]",
)
