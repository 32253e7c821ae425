"""`kvnode checkpoint`: create a checkpoint on every member and compare their digests."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import click

from kvclient import KVError
from kvclient.cli.terminal import echo
from kvclient.diagnosis import size
from kvclient.requests import command
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Failure, NoAnswer
from kvnode.cli.cluster.ask_members import ask_members, members_option
from kvnode.cli.cluster.status_verdict import check_usable
from kvnode.cli.common import INTERRUPTED, cluster_option, config_option
from kvnode.cli.connecting import Connect, connection_options
from kvnode.cli.progress import StatusLine

REQUEST_TIMEOUT_S = 5.0
POLL_S = 0.2
START_TIMEOUT_S = 30.0
"""How long to wait for a member to start its checkpoint."""


@click.command(short_help="Create a checkpoint on every member and compare them.")
@cluster_option
@config_option
@members_option
@connection_options
def checkpoint(connect: Connect, cluster: str | None, file: Path | None, nodes: tuple[str, ...]) -> None:
    """Create a checkpoint (snapshot) on every member and compare the digests.

    The checkpoint covers all writes so far. The command waits until every member has finished. After Ctrl-C, the
    members continue in the background.

    \b
    Exit codes:
      0    all members have the same checkpoint
      1    the digests differ, or a member failed or did not respond
      2    invalid usage or configuration, or access was denied
      130  interrupted by Ctrl-C
    """
    connector, statuses, _ = ask_members(connect, cluster, file, nodes, REQUEST_TIMEOUT_S)
    check_usable(statuses)
    alive = {member["id"]: member["address"] for member in statuses if member["alive"]}
    silent = [member for member in statuses if not member["alive"]]
    for member in silent:
        echo(f"kvnode: {member['id']} at {member['address']}: {member['problem']}", err=True)
    if not alive:
        raise Failure("no member is available")
    seq = max(member["last_seq"] for member in statuses if member["alive"])
    try:
        contact = max(statuses, key=lambda member: (member["alive"], member.get("role") == "leader"))
        _request_checkpoint(connector, contact["address"])
        made = _wait_for_all(connector, alive, seq)
    except KeyboardInterrupt:
        echo("kvnode: interrupted; the members continue in the background", err=True)
        sys.exit(INTERRUPTED)
    width = max(map(len, made))
    for id, fields in made.items():
        bytes_ = size(int(fields["checkpoint_bytes"]))
        echo(f"{id:{width}}  seq {fields['checkpoint_seq']}  digest {fields['checkpoint_digest']}  {bytes_}")
    if len({fields["checkpoint_digest"] for fields in made.values()}) > 1:
        raise Failure("the digests differ: these members do not all have the same data")
    sys.exit(1 if silent else 0)


def _request_checkpoint(connector: Connector, address: str) -> None:
    try:
        connector.execute(address, command("BGSAVE"), REQUEST_TIMEOUT_S, any_member=True)
    except KVError as error:
        raise Failure(error.text) from None


def _wait_for_all(connector: Connector, addresses: dict[str, str], seq: int) -> dict[str, dict[str, str | int]]:
    """Wait until the members' newest checkpoints have one seq, at or after `seq`. Return their INFO fields by id."""
    with StatusLine() as line:
        while True:
            made = {}
            for number, (id, address) in enumerate(addresses.items(), 1):
                text = f"waiting for the checkpoint of {id}, member {number} of {len(addresses)}"
                made[id] = _wait_for(connector, id, address, seq, partial(line.show, text))
            seqs = {int(fields["checkpoint_seq"]) for fields in made.values()}
            if len(seqs) == 1:
                return made
            seq = max(seqs)  # A newer checkpoint has begun.


def _wait_for(
    connector: Connector, id: str, address: str, seq: int, on_poll: Callable[[], None]
) -> dict[str, str | int]:
    """Wait until the node has a checkpoint at or after `seq`, and return its INFO fields."""
    at_work_s = time.monotonic()
    while True:
        on_poll()
        try:
            fields = connector.info(address, "raft persistence", REQUEST_TIMEOUT_S)
        except NoAnswer as error:
            raise Failure(f"{id} at {address}: {error}") from None
        if "checkpoint_seq" not in fields:
            raise Failure(f"{id} runs an earlier version that does not support checkpoints")
        if int(fields["checkpoint_seq"]) >= seq:
            return fields
        if fields.get("rdb_last_bgsave_status") == "err":
            raise Failure(f"{id} failed to write the checkpoint and will retry; see its server log")
        if int(fields["checkpoint_in_progress"]):
            at_work_s = time.monotonic()
        elif time.monotonic() - at_work_s > START_TIMEOUT_S:
            raise Failure(f"{id} did not start a checkpoint within {START_TIMEOUT_S:.0f} s; check `kvnode status`")
        time.sleep(POLL_S)
