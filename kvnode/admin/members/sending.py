"""Sends a MEMBER command to a voter that stays in the cluster."""

from __future__ import annotations

from kvclient import KVError, Unknown
from kvclient.requests import command
from kvnode.admin.cluster.connector import OutOfReach
from kvnode.admin.cluster.live_cluster import REQUEST_TIMEOUT_S, LeaderState, LiveCluster
from kvnode.admin.errors import NotYet, Refusal


def commit_change(cluster: LiveCluster, action: str, member: str) -> None:
    """Repeat MEMBER ADD, REPLACE or REMOVE until it is committed. Raises Failure."""
    cluster.retrier.commit(lambda: send_change(cluster, cluster.state(), action, member))


def send_change(cluster: LiveCluster, state: LeaderState, action: str, member: str) -> None:
    """Send the command once, as an attempt of `commit` or `try_commit`."""
    ids = [state.leader.node, *state.roster.voters]
    # A node that is removed stops before it can reply. A sole voter must start its own replacement.
    leaving = cluster.leaving if cluster.leaving and len(state.roster.voters) > 1 else member
    others = sorted((id for id in ids if id != leaving and id in state.addresses), key=state.down.__contains__)
    advice = f"this machine reaches no voter other than {leaving}; pass --node for a member that stays"
    if not others:
        raise NotYet(advice)
    try:
        request = command("MEMBER", *action.split(), member)
        cluster.connector.execute(state.addresses[others[0]], request, REQUEST_TIMEOUT_S, any_member=True, but=leaving)
    except KVError as error:
        if isinstance(error, OutOfReach) and cluster.connector.routes.reached() == {leaving}:
            raise Refusal(advice) from None
        if isinstance(error, Unknown) or error.code == "ERR":
            raise
        raise NotYet(error.text.removeprefix("TRYAGAIN ")) from None  # The reply says what the change waits for.
