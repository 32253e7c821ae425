"""A session's permission state, which says whether its commands may pass the gate (gate.py) and whether they may start.

The first half concerns the input that has not passed the gate:

    OPEN ------------------hold------------------> HELD --release--> OPEN
      |                                             ^
      +--await_users--> AWAITING ------end_wait-----+

OPEN      Commands are checked as they arrive.
HELD      Input stays unchecked until all checked commands are answered. One of those may change the user or close the
          connection, or many have been denied.
AWAITING  Input is held, and the next command cannot be decided until the cluster users are current. Only
          cluster/cluster_users.py ends this wait.

The second half concerns the commands that have passed it. The halves are independent.

    VALID --require_recheck--> OUTDATED --end_recheck--> VALID
      |                           |
      +----------revoke-----------+--> REVOKED

VALID     The commands may start.
OUTDATED  The user has changed, and one of them may now be denied. Nothing starts until the commands in flight are
          answered or requeued, and the queue has been checked again (`Sessions.recheck`).
REVOKED   The session has lost its credentials, or the right to something that cannot be requeued, such as a
          subscription. Nothing starts any more, and the connection closes.
"""

from __future__ import annotations


class Clearance:
    """The permission state of one session. Only its methods change the fields, which the hot path reads directly."""

    def __init__(self) -> None:
        self.is_held = False  # HELD or AWAITING
        self.awaits_users = False  # AWAITING
        self.must_recheck = False  # OUTDATED or REVOKED
        self.is_revoked = False  # REVOKED

    # Input that has not passed the gate

    def hold(self) -> None:
        self.is_held = True

    def await_users(self) -> None:
        self.is_held = self.awaits_users = True

    def end_wait(self) -> None:
        self.awaits_users = False

    def release(self) -> None:
        """Let input pass again, unless it awaits the cluster users."""
        self.is_held = self.awaits_users

    # Commands that have passed the gate

    def require_recheck(self) -> None:
        self.must_recheck = True

    def end_recheck(self) -> None:
        """Let commands start again, unless the session is revoked."""
        self.must_recheck = self.is_revoked

    def revoke(self) -> None:
        self.must_recheck = self.is_revoked = True
