"""`kvnode start`: one node, in the foreground."""

from __future__ import annotations

import gc
import os
import signal
import sys
import warnings
from pathlib import Path
from typing import NoReturn

import click

from kvnode.cli.common import cluster_option, config_option, key_options, warn
from kvnode.config import Config, load


@click.command(short_help="Run one node.")
@click.option("--id", "id", metavar="ID", help="Which member of the cluster this node is.")
@click.option("--data", metavar="DIR", help="Where the log is; made where it is missing. [default: data/ID]")
@cluster_option
@config_option
@key_options
def start(file: Path | None, **options: str | None) -> None:
    """Run one node until SIGTERM or Ctrl-C.

    An option goes before the variable KVNODE_… of its name, and that before the file of --config.
    Sizes take KiB, MiB and GiB.
    """
    for number in (signal.SIGTERM, signal.SIGHUP):  # for process 1 the system would do nothing
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, lambda number, frame: os._exit(0))
    config = load(options, os.environ, file, warn)
    sys.stderr = sys.__stderr__ or sys.stderr  # the log counts the lines that cannot be written
    _serve(config)


def _serve(config: Config) -> NoReturn:
    # The event loop and all that hangs on it take a while to import, and --help should not. Looking for garbage among
    # what is imported would be a tenth of that.
    gc.disable()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", module="google_crc32c")  # what it has to say `serve` says, with what to do
        from kvnode.runtime.exit_codes import limit_of_machine
        from kvnode.runtime.opening import StartError
        from kvnode.runtime.operator_log import close_log
        from kvnode.runtime.serve import serve

    gc.enable()
    try:
        code = serve(config)
    except StartError as error:
        code = error.exit_code
        click.echo(f"kvnode: {error}", err=True)
    except (MemoryError, OSError, RuntimeError) as error:  # there is no log yet to say it in
        advice = limit_of_machine(error)
        if not advice:
            raise
        code = 1
        click.echo(f"kvnode: {advice}", err=True)
    close_log()
    os._exit(code)  # see `serve`
