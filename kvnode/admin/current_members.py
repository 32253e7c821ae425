"""Finds a cluster's current members, starting from a member list or addresses that may be out of date."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from kvclient.identity import compare_identities, describe_strangers
from kvclient.requests import Fields
from kvnode.admin.connector import Connector
from kvnode.admin.errors import Denied, NoAnswer, OtherCluster
from kvnode.config.members import Member
from kvnode.diagnosis.members_view import MembersView, newest_view


def current_members(connector: Connector, given: Sequence[Member | str], timeout: float) -> MembersView | None:
    """Ask the given members or client addresses, and then the members that they name. Return None if none answers.

    The view has the listed addresses, never a tunnel's, and the connector learns how to reach them. Raises Denied if a
    node denies access and no other answers, and OtherCluster."""
    view, answers = survey(connector, given, timeout)
    pin_common_identity(connector, answers)
    return view


def pin_common_identity(connector: Connector, answers: Mapping[str, Fields]) -> Connector:
    """Given INFO raft by address, return a connector that is pinned to their cluster. Raises OtherCluster."""
    identity, foreign = compare_identities(answers, connector.cluster_identity)
    # Safety: A tool must not use whichever cluster answers first, or has the most addresses in an outdated list.
    if foreign:
        raise OtherCluster(describe_strangers(foreign))
    return connector.pinned_to(identity)


def ask_each(
    connector: Connector, addresses: Sequence[str], timeout: float, failed: Collection[str] = ()
) -> dict[str, Fields]:
    """Return INFO raft by address, from any cluster. A silent node has only the fields `problem` and `denied`.

    The members at the `failed` addresses are asked only through other nodes."""

    def ask(address: str) -> Fields:
        try:
            info = connector.indirect_info if address in failed else connector.pinned_to("").info
            return info(address, "raft", timeout)
        except Denied as error:
            return {"problem": error.reason, "denied": True}
        except NoAnswer as error:
            return {"problem": str(error), "denied": False}

    with ThreadPoolExecutor(len(addresses)) as pool:
        return dict(zip(addresses, pool.map(ask, addresses), strict=True))


def survey(
    connector: Connector, given: Sequence[Member | str], timeout: float
) -> tuple[MembersView | None, dict[str, Fields]]:
    """Like `current_members`, but also return the answers. The caller must report those of other clusters."""
    answers: dict[str, Fields] = {}
    view = None
    addresses = [each if isinstance(each, str) else each.client_address for each in given]
    while addresses:
        routed = set(connector.routes.ids)
        for at, fields in ask_each(connector, addresses, timeout, failed=answers).items():
            answers[at] = answers.get(at, fields) if "problem" in fields else fields
        _, foreign = compare_identities(answers, connector.cluster_identity)
        own = {at: fields for at, fields in answers.items() if at not in foreign}
        if (view := newest_view(list(own.values()))) is None:
            break
        connector.routes.learn(view, own)
        missing = [
            each.client_address for each in view.members if own.get(each.client_address, {}).get("node") != each.id
        ]
        addresses = [at for at in missing if at not in answers or (at in own and at not in routed)]
    if view is None and (denied := [at for at, fields in answers.items() if fields.get("denied")]):
        raise Denied(denied[0], str(answers[denied[0]]["problem"]))
    return view, answers
