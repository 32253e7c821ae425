"""One side of a copy that is a server or a cluster: logging in, retrying at another node, and what kind it is."""

from __future__ import annotations

import re
import secrets
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Self, TypeVar

from kvclient.advice import (
    CERTIFICATE_OR_PORT,
    OMIT_TLS,
    SEND_CERTIFICATE,
    TRUST_CA,
    TRY_CERTIFICATE,
    USE_TLS,
    USE_TLS_OPTIONS,
    Problem,
)
from kvclient.credentials import ANONYMOUS
from kvclient.discovery import Discovery
from kvclient.errors import Refusal, WrongCluster
from kvclient.identity import wrong_cluster
from kvclient.migration.pieces import MigrationError, Uncopyable
from kvclient.migration.servers.connection import Connection, Endpoint, ReplyTooLarge
from kvclient.nodes import Node, parse_nodes
from kvclient.redaction import without_echo
from kvclient.replies import ErrorReply
from kvclient.requests import parse_info
from kvclient.tls import explain
from kvclient.wire import FAILURES, INTRODUCTION, Link, pack, reason_of

T = TypeVar("T")
REMOTE_PASSWORD_VARIABLE = "KVCLIENT_REMOTE_PASSWORD"
REMOTE_ADVICE = {
    USE_TLS: "use a rediss:// URL",
    USE_TLS_OPTIONS: "use options such as --remote-ca-file",
    OMIT_TLS: "use a redis:// URL",
    TRUST_CA: "pass --remote-ca-file",
    SEND_CERTIFICATE: "pass --remote-cert-file and --remote-key-file",
    CERTIFICATE_OR_PORT: "pass --remote-cert-file and --remote-key-file",
    TRY_CERTIFICATE: "if it requires a client certificate, pass --remote-cert-file and --remote-key-file",
}
"""The client's advice, in terms of the options for the other server."""
WINDOW_MAX = 4000
"""The most commands in one pipeline. kvnode gives a whole pipeline one `request_timeout_ms`."""
PATIENCE = 3
"""An operation is retried for this many times the timeout of a call, so for 30 s by default."""
PAUSE_S = 0.1
COUNTS_LAG_S = 0.5
"""Ample time for the members of a cluster to tell each other their subscriber counts."""
_CLUSTER_ADVICE = "with a --node that is running, once `kvnode status` shows a leader and a quorum"
AWAIT_STABILITY = "wait until the Redis Cluster is stable"
_DISCARDED = "EXECABORT Transaction discarded because of: "
_TRANSIENT = ("CLUSTERDOWN ", "UNKNOWN ", "LOADING ", "BUSY ", "TRYAGAIN ", "MASTERDOWN ")
_FATAL = {
    "OOM": "is out of memory; raise its maxmemory or free some memory",
    "MISCONF": "cannot write to its disk; free some disk space",
    "READONLY": "is a read-only replica; name its primary",
    "NOREPLICAS": "refuses writes",
    "NOAUTH": "no longer accepts the login",
    "MOVED": f"no longer serves a slot, which has moved or failed over; {AWAIT_STABILITY}",
    "ASK": f"is moving a slot to another primary; {AWAIT_STABILITY}",
}


class Interrupted(Exception):
    """An exchange failed in a way that a retry may cure. Any of its commands may have been applied, or be later."""


class Rejected(Uncopyable):
    """The server sent the error `reply`."""

    def __init__(self, text: str, reply: ErrorReply) -> None:
        super().__init__(text)
        self.reply = reply


class NoDatabase(Rejected):
    """SELECT failed."""


class RequestTooLarge(Rejected):
    """The server has closed the connection after its reply. Earlier commands of the pipeline were applied."""


class Server:
    """A connection that moves to another address when it fails. Creating it raises MigrationError.

    `info` holds the fields of INFO, and is empty if the user may not run that command. `hello` then holds those
    of HELLO. `logins` counts the connections so far. With a `cluster_identity`, no other cluster is used.
    A node of a Redis Cluster is refused unless `may_be_shard` is set, because it holds only a part of the keys.
    """

    def __init__(self, endpoint: Endpoint, cluster_identity: str = "", *, may_be_shard: bool = False) -> None:
        self._pinned = cluster_identity
        self.name = endpoint.name
        self.endpoint = endpoint
        self.info: dict[str, Any] = {}
        self.hello: dict[str, str] = {}
        self.logins = 0
        self._has_kvnode_commands = False
        self._unidentified: set[Node | str] = set()
        self._addresses = list(endpoint.addresses)
        self._connection: Connection | None = None
        self._discovery: Discovery | None = None
        self._member_link: Link | None = None  # receives the member lists, which RESP2 cannot carry
        self._window = WINDOW_MAX
        self._hides_restarts = False  # a remote server gives no INFO, so a restart would go unnoticed
        try:
            self._connect()
        except Interrupted as error:
            raise MigrationError(f"cannot connect to {self.name}: {error}") from None
        try:
            self._check_kind(may_be_shard)
            if self.is_kvnode:
                self._prefer_leader()
                self._discover_members()
            self._clock_offset_ms = self._read_clock_offset()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. The next command opens a new one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
        link, self._member_link = self._member_link, None
        if link is not None:
            link.is_open()  # This reads the member lists that have arrived.
            link.close()

    def detach(self) -> Connection:
        """Return a new connection that is logged in. The caller closes it."""
        self.close()
        connection, self._connection = self.retry(self._connect), None
        return connection

    @property
    def selected_db(self) -> int:
        return 0 if self._connection is None else self._connection.db

    @property
    def is_kvnode(self) -> bool:
        return "kvnode_version" in self.info or self._has_kvnode_commands

    @property
    def version(self) -> str:
        return str(self.info.get("redis_version") or self.hello.get("version", ""))

    @property
    def mode(self) -> str:
        return str(self.info.get("redis_mode") or self.info.get("server_mode") or self.hello.get("mode", ""))

    @property
    def is_shard(self) -> bool:
        """kvnode reports cluster mode with `cluster_protocol`, but still serves all keys and databases at any node."""
        return self.mode == "cluster" and not self.is_kvnode

    @property
    def may_have_switched(self) -> bool:
        """Whether several addresses were used, and INFO has not shown that they belong to one cluster."""
        return len(self._unidentified) > 1

    @property
    def has_clock(self) -> bool:
        """Whether the server has told its time. Otherwise `now_ms` uses this machine's clock."""
        return self._clock_offset_ms is not None

    def now_ms(self) -> int:
        """Return the time by the server's clock, which decides when its keys expire."""
        return int(time.time() * 1000) + (self._clock_offset_ms or 0)

    # --- commands ---

    def exchange(self, db: int, commands: Sequence[bytes], bytes_max: int | None = None) -> list[Any]:
        """Send packed commands once. Raises Interrupted, NoDatabase, ReplyTooLarge or MigrationError."""
        connection = self._connection or self._connect()
        if connection.db != db:
            # Safety: SELECT is never pipelined, because after a failure the commands would run in another database.
            [reply] = self._exchange(connection, [pack((b"SELECT", db))], None)
            if isinstance(reply, ErrorReply):
                raise NoDatabase(f"database {db} is not available in {self.name}: {reply}", reply)
            connection.db = db
        return self._exchange(connection, commands, bytes_max)

    def _exchange(self, connection: Connection, commands: Sequence[bytes], bytes_max: int | None) -> list[Any]:
        try:
            replies = connection.exchange(b"".join(commands), len(commands), bytes_max)
        except ReplyTooLarge:
            self.close()
            raise
        except FAILURES as failure:
            self._check_errors(connection)
            raise self._move_on(reason_of(failure)) from None
        self._check_errors(connection)
        return replies

    def _check_errors(self, connection: Connection) -> None:
        for error in connection.errors:
            text = error.removeprefix(_DISCARDED)
            if text.startswith(_TRANSIENT):
                raise self._move_on(text)
            if text.startswith("ERR Protocol error"):
                self.close()
                raise RequestTooLarge(self.refusal(error), error)
            if advice := _FATAL.get(text.partition(" ")[0]):
                self.close()
                raise MigrationError(f"{self.name} {advice}, then repeat the command ({text})")

    def _move_on(self, reason: str) -> Interrupted:
        self.close()
        if self._hides_restarts:  # Safety: see `_check_identity`.
            raise MigrationError(
                f"the connection to {self.name} failed ({reason}), and without permission to run INFO a restart "
                "cannot be ruled out; repeat the command"
            )
        self._addresses.append(address := self._addresses.pop(0))
        if self._discovery is not None:
            known = self._discovery.order
            self._addresses = [each for each in dict.fromkeys([*self._addresses, *known]) if each in known]
        self._window = max(1, self._window // 2)
        is_named = self.endpoint.is_remote and len(self._addresses) == 1
        return Interrupted(reason if is_named else f"{address}: {reason}")

    def retry(self, operation: Callable[[], T]) -> T:
        """Call `operation` until it is not interrupted. It must be safe to repeat after an unknown outcome."""
        deadline = None
        while True:
            try:
                return operation()
            except Interrupted as error:
                patience_s = PATIENCE * self.endpoint.timeouts.call_s
                deadline = deadline or time.monotonic() + patience_s
                if time.monotonic() > deadline:
                    text = f"{self.name} has been unavailable for {patience_s:g} s ({error})"
                    advice = "when it is back" if self.endpoint.is_remote else _CLUSTER_ADVICE
                    raise MigrationError(f"{text}; repeat the command {advice}") from None
                time.sleep(PAUSE_S)

    def each(self, db: int, commands: Sequence[bytes]) -> list[Any]:
        """Return the replies to packed commands that are safe to repeat. Pipelines get shorter after a failure."""
        replies: list[Any] = []

        def next_window() -> list[Any]:
            return self.exchange(db, commands[len(replies) : len(replies) + self._window])

        while len(replies) < len(commands):
            replies += self.retry(next_window)
            self._window = min(WINDOW_MAX, self._window + self._window // 8 + 1)
        return replies

    def ask(self, db: int, *command: bytes | int) -> Any:
        """Return the reply to one command that is safe to repeat. It may be an ErrorReply."""
        return self.each(db, [pack(command)])[0]

    def transact(
        self, db: int, watched: Sequence[bytes], reads: Sequence[bytes], plan: Callable[[list[Any]], list[bytes]]
    ) -> list[Any]:
        """Run the commands that `plan` makes of the replies to `reads` as a transaction, and return their replies.

        After an unknown outcome `plan` is called again, and must see from the replies whether the transaction was
        applied. Safety: WATCH ensures that an earlier attempt that is still on its way cannot be applied as well.

        Raises Uncopyable if nothing was applied because the server refused a command.
        """

        def attempt() -> list[Any]:
            watch = [pack((b"WATCH", *watched))] if watched else []
            _, *replies = self.exchange(db, [_UNWATCH, *watch, *reads])
            self.check(replies)
            if not (commands := plan(replies[len(watch) :])):
                return []
            if (results := self.commit(db, commands)) is None:
                raise Interrupted("another client keeps changing the keys")
            return results

        return self.retry(attempt)

    def commit(self, db: int, commands: Sequence[bytes]) -> list[Any] | None:
        """Send a transaction once. Return None if a watched key has changed. Raises Rejected, or as `exchange` does."""
        # Safety: if a pipelined MULTI failed, the commands after it would run one by one.
        if isinstance(reply := self.exchange(db, [_MULTI])[0], ErrorReply):
            raise MigrationError(f"{self.name} does not allow transactions, which the copy needs ({reply})")
        *queued, results = self.exchange(db, [*commands, _EXEC])
        if isinstance(results, ErrorReply):
            self.close()  # A denied EXEC may leave the transaction open.
            self.check([*queued, results])
        return None if results is None else list(results)

    def check(self, replies: Sequence[Any]) -> None:
        """Raise Rejected if one of the replies is an error."""
        for reply in replies:
            if isinstance(reply, ErrorReply):
                raise Rejected(self.refusal(reply), reply)

    def refusal(self, error: ErrorReply) -> str:
        return f"{self.name} replied: {without_echo(error)}"

    # --- connecting ---

    def _connect(self) -> Connection:
        reasons = []
        for _ in range(len(self._addresses)):
            try:
                self._connection = self._log_in(self._addresses[0])
            except Interrupted as error:
                reasons.append(str(self._move_on(str(error))))
            else:
                return self._connection
        raise Interrupted("; ".join(reasons))

    def _log_in(self, address: Node | str) -> Connection:
        credentials, connection = self.endpoint.credentials, None
        login = (b"PING",) if credentials == ANONYMOUS else (b"AUTH", credentials.username, credentials.password)
        self._follow_members(address)
        try:
            connection = Connection(address, self.endpoint)
            [reply] = connection.exchange(pack(login), 1)
            if isinstance(reply, ErrorReply) and not reply.startswith(("NOPERM", *_TRANSIENT)):
                raise Interrupted(self._explain_login(reply))
            [text] = connection.exchange(pack((b"INFO",)), 1)
            if isinstance(text, ErrorReply) and text.startswith(_TRANSIENT):
                raise Interrupted(text)
            info = {} if isinstance(text, ErrorReply) else parse_info(text)
            self._check_identity(address, info)
            if "kvnode_version" in info:
                connection.exchange(INTRODUCTION, 1)
                if info.get("cache_databases", "") != "":  # Until then, maxmemory_policy was that of database 0.
                    [text] = connection.exchange(pack((b"INFO",)), 1)
                    info = info if isinstance(text, ErrorReply) else parse_info(text)
        except BaseException as error:
            if connection is not None:
                connection.close()
            if isinstance(error, (*FAILURES, ValueError)):
                raise Interrupted(self._explain_failure(error, address)) from None
            raise
        self.info = info or self.info
        self.logins += 1
        if not info:
            self._unidentified.add(address)
        return connection

    def _follow_members(self, address: Node | str) -> None:
        """Ask a node for its member lists. Raises Interrupted, or MigrationError if it is in another cluster."""
        if (self._discovery is not None or self._pinned) and isinstance(address, Node):
            endpoint = self.endpoint
            timeouts = replace(endpoint.timeouts, connect_s=endpoint.timeouts.node_s)
            self._member_link = Link(
                address, timeouts, endpoint.credentials, endpoint.tls, self._discovery, self._pinned
            )
            if problem := self._member_link.open().result():
                if isinstance(problem, Refusal) and problem.error is WrongCluster:
                    raise _other_cluster(address, problem.reason if self.logins else problem)
                raise Interrupted(problem)

    def _check_identity(self, address: Node | str, info: dict[str, Any]) -> None:
        """Ensure that a new connection reaches the same data as the first one."""
        expected, found = self._pinned or self.info.get("cluster_identity"), info.get("cluster_identity")
        if expected and found and found != expected:
            raise _other_cluster(address, wrong_cluster(found, expected, self.name).reason)
        name = "members" if self.is_kvnode else "run_id"
        if self.info.get(name) in (None, info.get(name)) or _have_changed_members(self.info, info):
            return
        if name not in info:
            raise Interrupted("its INFO does not identify it")
        if self.is_kvnode:  # Safety: the keys would be divided between two clusters.
            raise Interrupted("it has another member list, so it may belong to another cluster")
        # Safety: Redis may have lost acknowledged writes, and a SCAN cursor does not survive a restart.
        raise MigrationError(f"{self.name} has restarted or was replaced during the run; repeat the command")

    def _explain_login(self, reply: str) -> str:
        if not reply.startswith(("NOAUTH", "WRONGPASS")):
            problem = Problem(without_echo(reply), USE_TLS if "TLS" in reply else "")
            return problem.reworded(REMOTE_ADVICE) if self.endpoint.is_remote else problem
        credentials = self.endpoint.credentials
        if not self.endpoint.is_remote:
            return credentials.explain(reply)
        if not credentials.password:
            return f"it requires a password; pass --remote-password-file, or set {REMOTE_PASSWORD_VARIABLE}"
        return f"{reply} Check {credentials.source}, and the user in the URL or in --remote-user{credentials.hint}"

    def _explain_failure(self, failure: Exception, address: Node | str) -> str:
        if isinstance(failure, ssl.SSLError) and isinstance(address, Node):
            if not self.endpoint.is_remote:
                return explain(failure, address.host)
            return explain(failure, address.host, "the server").reworded(REMOTE_ADVICE)
        is_mismatch = self.endpoint.is_remote and isinstance(failure, TimeoutError | ConnectionError)
        if not is_mismatch or isinstance(failure, ConnectionRefusedError):
            return reason_of(failure)
        causes = "the server may be frozen, overloaded or unreachable; " if isinstance(failure, TimeoutError) else ""
        return f"{reason_of(failure)} ({causes}check that the URL has rediss:// for TLS, and redis:// otherwise)"

    def _check_kind(self, may_be_shard: bool) -> None:
        if not self.info:
            # kvnode's HELLO says "redis". RANGE is its own command, and does nothing without arguments.
            hello, probe = self.each(0, [pack((b"HELLO", b"2")), pack((b"RANGE",))])
            self._has_kvnode_commands = str(probe).startswith("ERR wrong number of arguments")
            for name, value in fields(hello if isinstance(hello, list) else []).items():
                if isinstance(value, bytes):
                    self.hello[name.decode(errors="replace")] = value.decode(errors="replace")
        self._hides_restarts = self.endpoint.is_remote and not self.info
        if self.is_shard and not may_be_shard:
            raise MigrationError(f"{self.name} is part of a Redis Cluster, which can only be the source of an import")
        if self.mode == "sentinel":
            raise MigrationError(f"{self.name} is a Sentinel; name the primary that it monitors")
        if re.match(r"[0-6]\.", self.version):
            raise MigrationError(
                f"{self.name} runs Redis {self.version}, but exact expiry times and stream counters need 7.0 or "
                "newer. Import the RDB file of each primary, from a managed service's backup or from `redis-cli --rdb`"
            )

    def _prefer_leader(self) -> None:
        """Start at the leader if the user named it, because a follower would forward every command."""
        leader = re.search(rf"(?:^|,){re.escape(str(self.info.get('leader')))}=([^/,]+)", str(self.info.get("members")))
        if leader and str(self._addresses[0]) != leader[1] and leader[1] in map(str, self._addresses):
            self.close()
            self._addresses.sort(key=lambda address: str(address) != leader[1])

    def _discover_members(self) -> None:
        """Add the other members as fallbacks, and follow their changes from now on.

        Safety: if the user's addresses are not in the member list, they lead through a tunnel, proxy or port mapping.
        The listed addresses may then belong to other servers here, which must not get the password or the keys.
        """
        with suppress(ValueError):
            members = parse_nodes(str(self.info.get("members", "")))
            if set(members).issuperset(self._addresses):
                self._addresses += [member for member in members if member not in self._addresses]
        if nodes := tuple(each for each in self._addresses if isinstance(each, Node)):
            self._discovery = Discovery(nodes, is_copy=True)
        if self._connection is not None:
            with suppress(Interrupted):
                self._follow_members(self._addresses[0])

    def _read_clock_offset(self) -> int | None:
        reply = self.ask(0, b"TIME")
        if isinstance(reply, ErrorReply):
            self.refresh_info()
            if "server_time_usec" not in self.info:
                return None
            reply = 0, self.info["server_time_usec"]
        return int(reply[0]) * 1000 + int(reply[1]) // 1000 - int(time.time() * 1000)

    def refresh_info(self) -> None:
        if not isinstance(text := self.ask(0, b"INFO"), ErrorReply):
            self.info = parse_info(text)

    def is_same_as(self, other: Server) -> bool | None:
        """Whether both are one server or one cluster, even at different addresses. None means that it is unknown."""
        if set(self.endpoint.addresses) & set(other.endpoint.addresses):
            return True
        if self.is_kvnode != other.is_kvnode or _are_other_clusters(self.info, other.info):
            return False
        if self.info and other.info:
            if not self.is_kvnode:
                return bool(self.info.get("run_id", 0) == other.info.get("run_id", 1))
            if self.info.get("members") != other.info.get("members") and not _have_changed_members(
                self.info, other.info
            ):
                return False
        # Two clusters can have the same member list. Only the same cluster knows of a subscription to a new channel.
        channel = b"kvclient-" + secrets.token_hex(8).encode()
        try:
            subscribed = self.ask(0, b"SUBSCRIBE", channel)
            time.sleep(COUNTS_LAG_S)
            counted = other.ask(0, b"PUBSUB", b"NUMSUB", channel)
        finally:
            self.close()
        if isinstance(subscribed, ErrorReply) or isinstance(counted, ErrorReply):
            return True if self.info and other.info else None
        return bool(counted[1])


_UNWATCH, _MULTI, _EXEC = (pack((name,)) for name in (b"UNWATCH", b"MULTI", b"EXEC"))


def _other_cluster(address: Node | str, why: str) -> MigrationError:
    return MigrationError(f"{address}: {why}. Once that is corrected, repeat the command")


def _are_other_clusters(*infos: dict[str, Any]) -> bool:
    """A cluster has no identity below cluster version 3."""
    return len({info.get("cluster_identity", "") for info in infos} - {""}) > 1


def _have_changed_members(one: dict[str, Any], other: dict[str, Any]) -> bool:
    """Whether both describe one cluster, in which a change of members explains different member lists."""
    is_one_cluster = one.get("cluster_identity") and one["cluster_identity"] == other.get("cluster_identity")
    return bool(is_one_cluster and (one.get("members_seq") or other.get("members_seq")))


def fields(flat: Sequence[Any]) -> dict[bytes, Any]:
    """Convert [name, value, …] to a dict."""
    return dict(zip(flat[::2], flat[1::2], strict=True))
