"""The gate's rules for Sentinel clients: the commands of the Sentinel port, and who may subscribe to events."""

from __future__ import annotations

from typing import Final

from kvnode.access.denials import CHANNEL, Denial
from kvnode.access.permissions import Permissions
from kvnode.node.sessions.session import Session
from kvnode.store.command_table import resolve
from kvnode.store.commands.publish import SENTINEL_CHANNELS
from kvnode.store.execution.spec import Command, CommandSpec

SENTINEL_PORT_COMMANDS: Final = frozenset(
    b"""ACL AUTH CLIENT COMMAND HELLO INFO PING PSUBSCRIBE PUNSUBSCRIBE QUIT RESET ROLE SENTINEL SUBSCRIBE
    UNSUBSCRIBE""".split()
)
_EVENT_NAMES: Final = {"SUBSCRIBE": SENTINEL_CHANNELS, "PSUBSCRIBE": SENTINEL_CHANNELS | {b"[-+]sdown", b"[-+]odown"}}
"""The names that match no channel of an application. The two patterns are those of node-redis."""
_LOOK_UP_LEADER: Final = [b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b""]


def denial_of(session: Session, permissions: Permissions, spec: CommandSpec, command: Command) -> Denial | None:
    """Check a command. A user who may look up the leader needs no channel rule for Sentinel's events.

    Most libraries hide a denied subscription, and then miss a failover."""
    denial = permissions.check(spec, command)
    if denial is None or denial.reason != CHANNEL or spec.name not in _EVENT_NAMES:
        return denial
    # Safety: The subscription must be unable to receive an application's messages. The Sentinel port has none.
    gets_only_events = session.info.is_sentinel or _EVENT_NAMES[spec.name].issuperset(command[1:])
    may_look_up = permissions.check(resolve(_LOOK_UP_LEADER), _LOOK_UP_LEADER) is None
    return None if gets_only_events and may_look_up else denial
