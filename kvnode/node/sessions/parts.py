"""The parts of a session's state. Each class names the module that has its rules. The permission state is in
clearance.py.

A new feature gets its own object: one in its own table by session, as in queues/receipts.py, or one here if the hot
path or the gate must see it. It counts its memory in `ClientMemory.shared`, and cleans up in `Services.on_input_end`,
in `Services.stop` and on RESET.
"""

from __future__ import annotations

from kvnode.access.permissions import Permissions
from kvnode.access.users import DEFAULT
from kvnode.net.requests import Requests
from kvnode.node.sessions.requests import RequestBatch, Unparsed


class ClientInfo:
    """Who is connected (commands/connection.py). An attempt shares that of its client."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.local_host = ""  # the IP address of this machine that the client connected to, if known
        self.is_sentinel = False  # the client connected to the Sentinel port
        self.name = b""
        self.library: dict[bytes, bytes] = {}
        self.follows_members = False  # the client has sent CLIENT MEMBERS
        self.uses_sentinel = False  # the client has sent a SENTINEL command


class Login:
    """The user that a session is logged in as (gate.py). An attempt shares that of its client."""

    def __init__(self) -> None:
        self.username = DEFAULT
        self.password_hash = ""  # empty if the client gave no password
        self.permissions: Permissions | None = None  # None until the client has authenticated
        self.fingerprint = b""  # that of a cluster user, as of the last check
        self.authenticate_by_ms = 0.0
        self.unauthenticated_bytes = 0


class Input:
    """What has been received, until it has passed the gate (clients.py and intake.py)."""

    def __init__(self, requests: Requests, now_ms: float) -> None:
        self.requests = requests
        self.heard_ms = now_ms  # when the client last sent data
        self.unparsed: Unparsed | None = None
        self.partial_bytes = 0  # the input that was parsed since a command was last completed
        self.queued_bytes = 0  # the input of the commands that have not run
        self.unchecked: list[RequestBatch] = []  # the commands that have not passed the gate yet
        self.is_paused = False  # the node is not reading from the client
        self.pipelines = False  # the client has sent commands before earlier ones were answered


class Output:
    """The flow of replies (sessions.py)."""

    def __init__(self) -> None:
        self.is_silent = self.skips_reply = False  # CLIENT REPLY OFF and SKIP
        self.pending_bytes = 0  # total size of the replies that are being held
        self.answered_turn = self.answered_bytes = 0  # the last turn that sent replies, and their total size
        self.kept_back: list[bytes] = []  # replies to send together with the next ones
        self.is_backed_up = False  # the client is not reading its replies
        self.backed_up_ms = 0.0  # when that last changed
        self.closes_when_unavailable = False
        self.is_turned_away = False  # the connection closes in place of its next reply (unavailable.py)
        self.has_lacked_space = False  # it has had an error for a full disk or for `maxmemory`


class Timeouts:
    """What decides when commands time out (deadlines.py), and when an idle client does (clients.py)."""

    def __init__(self, now_ms: float) -> None:
        self.patience_ms = 0.0  # how much longer than `request_timeout_ms` the commands may wait
        self.postponed_ms = 0.0  # the total time by which their deadlines have been postponed
        self.failed_ms = -1e18  # the deadline of the last command that got a temporary error
        self.served_ms = now_ms  # when a sweep last found that the client had been answered, or was waiting


class Subscriber:
    """A session's subscriptions (pubsub/).

    `names` has the channels, the patterns and the shard channels, oldest first."""

    def __init__(self) -> None:
        self.names: list[dict[bytes, None]] = [{}, {}, {}]
