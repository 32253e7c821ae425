"""Prints the messages of a subscription or the lines of MONITOR, for the shell and the command line."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from math import inf
from typing import Any, NoReturn

from kvclient.cli.output import Output
from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.terminal import echo
from kvclient.client import KVClient
from kvclient.errors import CommandError, SubscriptionLost
from kvclient.replies import Status
from kvclient.subscription import Message, Subscription
from kvclient.wire import Link, finish

_PARAMETERS = {b"SUBSCRIBE": "channels", b"PSUBSCRIBE": "patterns", b"SSUBSCRIBE": "shard_channels"}
OUTPUT_CHECK_S = 0.5
"""How often an idle subscriber checks whether its output still has a reader."""


def listen(client: KVClient, command: Sequence[bytes], output: Output) -> NoReturn:
    """Run one of STREAMS, and print the confirmations and messages like redis-cli.

    This ends only with an exception: KeyboardInterrupt, KVError, or SystemExit if the output is closed.
    """
    name, *names = command
    if name.upper() == b"MONITOR" and not names:
        _monitor(client, output)
    if not names or name.upper() == b"MONITOR":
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


class _Monitor(Subscription):
    """A connection in MONITOR mode. It relies on TCP keepalive, because its own PINGs would appear in the stream."""

    def __init__(self, link: Link, node_s: float) -> None:
        super().__init__(link, inf)

    def _record(self, reply: Any) -> None:
        if self.confirmations:
            self._messages.append(Message("monitor", b"", reply))
        else:
            self.confirmations.append([reply])


def _monitor(client: KVClient, output: Output) -> NoReturn:
    with finish(client._open_stream(_Monitor, [(b"MONITOR",)])) as monitor:
        echo(f"showing the commands of the clients of {monitor.node}; other nodes are not included", err=True)
        output.reply(Status(b"OK"))
        try:
            while True:
                if (message := monitor.get(0)) is None:
                    sys.stdout.flush()
                    exit_if_output_closed()
                    message = monitor.get(OUTPUT_CHECK_S)
                if message is not None:
                    output.reply(Status(message.data))
        except SubscriptionLost:
            why = "the node stopped, the user lost its permission, or this client fell behind"
            raise SubscriptionLost(f"MONITOR lost its connection to {monitor.node}: {why}") from None
