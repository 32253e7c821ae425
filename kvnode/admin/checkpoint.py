"""Makes every member create a checkpoint at the same seq, for `kvnode checkpoint`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from kvclient import KVError
from kvclient.cluster.node_info import NodeInfo
from kvclient.cluster.view import Answer, ClusterView
from kvclient.requests import command
from kvnode.admin.cluster.connector import Connector
from kvnode.admin.cluster.retrying import Retrier
from kvnode.admin.errors import Failure, NoAnswer, Refusal

REQUEST_TIMEOUT_S = 5.0
START_TIMEOUT_S = 30.0
"""How long to wait for a member to start its checkpoint."""


def create_checkpoints(
    connector: Connector, view: ClusterView, show: Callable[[str], None]
) -> tuple[list[NodeInfo], list[str]]:
    """Wait until each member that is up has failed, or has the same checkpoint with all writes so far.

    Return the INFO of those that have it, and the problems of the others. `show` is told repeatedly what the command
    is waiting for. Raises Failure."""
    if view.best_informed is None:
        raise Failure("no member is available")
    try:
        connector.execute(view.best_informed.address, command("BGSAVE"), REQUEST_TIMEOUT_S, any_member=True)
    except KVError as error:
        raise Failure(error.text) from None
    members, seq = {each.id: each for each in view.up}, max(node.last_seq for node in view.nodes)
    problems: dict[str, str] = {}
    while True:
        made = []
        for number, member in enumerate(members.values(), 1):
            if member.id in problems:
                continue
            text = f"waiting for the checkpoint of {member.id}, member {number} of {len(members)}"
            try:
                made.append(_wait_for(connector, member, seq, partial(show, text)))
            except Refusal:
                raise
            except Failure as error:
                problems[member.id] = str(error)
        seqs = {node.checkpoint_seq or 0 for node in made}
        if len(seqs) <= 1:
            return made, list(problems.values())
        seq = max(seqs)  # A newer checkpoint has begun.


def require_same_data(made: Sequence[NodeInfo]) -> None:
    if len({node.checkpoint_digest for node in made}) > 1:
        raise Failure("the digests differ: these members do not all have the same data")


def _wait_for(connector: Connector, member: Answer, seq: int, on_poll: Callable[[], None]) -> NodeInfo:
    """Wait until the member has a checkpoint at or after `seq`."""
    system, id = connector.system, member.id
    at_work_s = system.now_s()
    for _ in Retrier(system).polls():
        on_poll()
        try:
            node = connector.info(member.address, "raft persistence", REQUEST_TIMEOUT_S)
        except NoAnswer as error:
            raise Failure(f"{id} at {member.address}: {error}") from None
        if node.checkpoint_seq is None:
            raise Failure(f"{id} runs an earlier version that does not support checkpoints")
        if node.checkpoint_seq >= seq:
            return node
        if node.rdb_last_bgsave_status == "err":
            raise Failure(f"{id} failed to write the checkpoint and will retry; see its server log")
        if node.checkpoint_in_progress:
            at_work_s = system.now_s()
        elif system.now_s() - at_work_s > START_TIMEOUT_S:
            break
    raise Failure(f"{id} did not start a checkpoint within {START_TIMEOUT_S:.0f} s; check `kvnode status`")
