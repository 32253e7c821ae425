"""Prints the messages of a subscription, for the shell and the command line."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import NoReturn

from kvclient.client import KVClient
from kvclient.errors import CommandError
from kvclient.output import Output
from kvclient.streams import exit_if_output_closed

_PARAMETERS = {b"SUBSCRIBE": "channels", b"PSUBSCRIBE": "patterns", b"SSUBSCRIBE": "shard_channels"}
OUTPUT_CHECK_S = 0.5
"""How often an idle subscriber checks whether its output still has a reader."""


def listen(client: KVClient, command: Sequence[bytes], output: Output) -> NoReturn:
    """Run one of SUBSCRIBES, and print the confirmations and messages as arrays, like redis-cli.

    This ends only with an exception: KeyboardInterrupt, KVError, or SystemExit if the output is closed.
    """
    name, *names = command
    if not names:
        raise CommandError(f"ERR wrong number of arguments for '{name.decode().lower()}' command")
    with client.subscribe(**{_PARAMETERS[name.upper()]: names}) as subscription:
        for confirmation in subscription.confirmations:
            output.reply(confirmation)
        while True:
            sys.stdout.flush()
            exit_if_output_closed()
            if message := subscription.get(OUTPUT_CHECK_S):
                pattern = [] if message.pattern is None else [message.pattern]
                output.reply([message.kind.encode(), *pattern, message.channel, message.data])
