"""Tells clusters apart by their identity, a random value that each new or restored cluster draws.

A client or tool that pins an identity uses no other cluster, whatever answers at its addresses.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from kvclient.errors import Refusal, WrongCluster
from kvclient.nodes import clean

IDENTITY_VARIABLE = "KVCLIENT_CLUSTER_IDENTITY"
_CHECK = "correct the address, or stop that node and check its data directory"


def choose_identity(given: str | None, environment: Mapping[str, str]) -> str:
    """Return the pinned identity, or "" if there is none. Raises ValueError."""
    identity = clean(environment.get(IDENTITY_VARIABLE, "") if given is None else given).lower()
    if identity and not re.fullmatch(r"[0-9a-f]{32}", identity):
        source = IDENTITY_VARIABLE if given is None else "the cluster identity"
        raise ValueError(f"{source}: expected the 32 hexadecimal digits of cluster_identity in INFO raft")
    return identity


def wrong_cluster(found: object, expected: object, at: str = "") -> Refusal:
    """Describe a node of another cluster. The `expected` identity was seen `at` another node, or else is pinned."""
    reason = f"belongs to another cluster: its identity is {found or 'not set'}, but "
    if at:
        return Refusal(f"{reason}that of {at} is {expected or 'not set'}", WrongCluster, _CHECK)
    advice = f"{_CHECK}. If you have restored the cluster, clear {IDENTITY_VARIABLE} or source env.sh again"
    advice += ", and check that every server was restored"
    return Refusal(f"{reason}{expected} is pinned", WrongCluster, advice)
