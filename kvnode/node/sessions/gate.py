"""Authenticates connections and checks their commands against the user's permissions.

Safety: Every command of a client passes the gate once, after parsing and at the client's own node. A denied command is
replaced by a `Refused`, so no later stage (MULTI, local reads, forwarding, loading) needs a check of its own. The only
exception is the calls of a script, which the leader checks as they happen. If a user loses a right, the commands that
have not started pass again. clearance.py has the states that a session goes through.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, cast

from kvnode.access.denials import AUTH, COMMAND, Denial
from kvnode.access.state import Access
from kvnode.access.users import DEFAULT, User, hash_password
from kvnode.config.config import Config
from kvnode.net.refused import Refused
from kvnode.node.sessions.description import describe
from kvnode.node.sessions.logins import SHOWS_USERS, changes_user, credentials_in, is_privileged
from kvnode.node.sessions.sentinel_access import SENTINEL_PORT_COMMANDS, denial_of
from kvnode.node.sessions.session import Session
from kvnode.node.sessions.unavailable import INTRODUCTION
from kvnode.reply import CommandError
from kvnode.store.command_table import find, resolve, try_resolve, unknown_command
from kvnode.store.commands.transactions import EXEC, commands_in
from kvnode.store.execution.arguments import keyword, printable
from kvnode.store.execution.spec import SESSION, Command, CommandSpec

UNAUTHENTICATED_BYTES_MAX: Final = 16 * 1024
UNAUTHENTICATED_MS_MAX: Final = 60_000
ARGUMENT_BYTES: Final = 16
"""What each argument counts toward UNAUTHENTICATED_BYTES_MAX, in addition to its length."""

NO_AUTH: Final = "NOAUTH Authentication required."
WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."
TOO_MUCH_INPUT: Final = (
    f"NOAUTH Authentication required. A connection may send only {UNAUTHENTICATED_BYTES_MAX} bytes before that."
)
SUBSCRIBE_COMMANDS: Final = (b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE")
MONITOR: Final = [b"MONITOR"]
UNDECIDED: Final[Command] = []
"""The result of a check that depends on cluster users who may be outdated."""


def need_no_check(session: Session, commands: list[Command]) -> bool:
    """The hot path: return True if all commands are allowed and none can change the user."""
    permissions = session.login.permissions
    if permissions is None or session.info.is_sentinel:
        return False
    is_cluster_user = len(session.login.fingerprint) > 0
    for command in commands:
        if permissions.is_unrestricted:
            name = command[0]
            if is_cluster_user:
                if (spec := find(name)) is None or spec.kind is SESSION or spec.internal_name:
                    return False
            elif len(name) == 3:
                if name[0] | 0x20 == 0x61:  # ACL
                    return False
            elif len(name) >= 4 and (name[0] == 0 or changes_user(name)):
                return False
        elif not permissions.allows_quickly(command):
            return False
    return True


class Gate:
    def __init__(self, config: Config, access: Access) -> None:
        self.access = access
        self.new_waiters: list[Session] = []  # those whose next command is UNDECIDED, until they get a read barrier
        self._config = config

    # Authentication

    def log_out(self, session: Session, now_ms: float) -> None:
        """Give a new or reset connection the default user if that is open, and otherwise no permissions at all."""
        session.login.username, session.login.password_hash, session.login.permissions = DEFAULT, "", None
        session.login.fingerprint = b""
        session.login.authenticate_by_ms = now_ms + UNAUTHENTICATED_MS_MAX
        user = self.access.users.anonymous
        if user is not None:
            _become(session, user, "")

    def log_in(self, session: Session, name: bytes, password: bytes, now_ms: float) -> None:
        """Raises CommandError. As in Redis, the connection then keeps its current user."""
        password_hash = hash_password(password)
        user = self.access.authenticate(session.info.address, name, password_hash, now_ms)
        if user is None:
            self._record(session, Denial(AUTH, b"AUTH"), "toplevel", self.access.name_to_log(name, password), now_ms)
            raise CommandError(WRONG_PASSWORD)
        # Safety: A reload checks only the current user, so a subscription could otherwise outlive its own.
        if any(denial_of(session, user.permissions, resolve(command), command) for command in _subscriptions(session)):
            raise CommandError("NOPERM that user may not have this connection's subscriptions; unsubscribe first")
        if session.is_monitor and user.permissions.check(resolve(MONITOR), MONITOR) is not None:
            raise CommandError("NOPERM that user may not run MONITOR; send RESET first")
        _become(session, user, password_hash)

    def is_throttled(self, session: Session, name: bytes, password: bytes, now_ms: float) -> bool:
        return self.access.is_throttled(session.info.address, name, hash_password(password), now_ms)

    def is_cluster_login(self, command: Command) -> bool:
        """Whether a command logs in with a name that only the cluster users could have."""
        credentials = credentials_in(command)
        return credentials is not None and credentials[0] not in self.access.users.by_name

    # Commands

    def check(self, session: Session, command: Command, now_ms: float, may_be_outdated: bool = False) -> Command:
        """Return the command if the session may send it, and otherwise a Refused.

        Safety: If the cluster users `may_be_outdated`, a login, a denial and a privileged command are UNDECIDED. An
        allowed read or write need not wait, because its own barrier or the leader will notice a revocation."""
        if may_be_outdated and self.is_cluster_login(command):
            return UNDECIDED
        permissions = session.login.permissions
        if permissions is None:
            return _check_unauthenticated(session, command)
        if command[0].startswith(b"\0"):  # Safety: Internal commands wrap others, which would not be checked.
            return Refused(unknown_command(command).text)
        if session.info.is_sentinel and command[0] and keyword(command[0]) not in SENTINEL_PORT_COMMANDS:
            hint = f"the client port is {self._config.me.client_port}"
            return Refused(f"ERR unknown command '{printable(command[0])}' on the Sentinel port; {hint}")
        if permissions.allows_quickly(command) or command == INTRODUCTION:
            return command
        if (spec := try_resolve(command)) is None:
            return command  # It fails in the same way when it runs.
        denial = denial_of(session, permissions, spec, command)
        if may_be_outdated:
            if session.login.fingerprint and (denial is not None or is_privileged(spec)):
                return UNDECIDED
            if denial is None and spec.name in SHOWS_USERS:
                return UNDECIDED
        if denial is None:
            return command
        if spec.name != "CLIENT|MEMBERS":  # kvclient sends it unasked, so its denial must not raise an alert.
            context = "toplevel" if session.transaction is None else "multi"
            self._record(session, denial, context, session.login.username, now_ms, spec.name)
        if spec.name == "EXEC":
            return Refused(f"EXECABORT Transaction discarded because of: {denial.error()}", ends_transaction=True)
        return Refused(denial.error())

    def check_script_call(self, session: Session, spec: CommandSpec, command: Command, now_ms: float) -> None:
        """Raise CommandError if the session's script may not call the command."""
        permissions = session.login.permissions
        if permissions is None:
            denial: Denial | None = Denial(COMMAND, spec.name.lower().encode())
        elif permissions.is_unrestricted or permissions.allows_quickly(command):
            return
        else:
            denial = permissions.check(spec, command)
        if denial is not None:
            self._record(session, denial, "lua", session.login.username, now_ms, spec.name)
            raise CommandError(denial.script_error())

    def _record(
        self, session: Session, denial: Denial, context: str, username: bytes, now_ms: float, command: str = ""
    ) -> None:
        self.access.denials.add(
            denial, context, username, now_ms, lambda: describe(session, self._config, now_ms, command=command)
        )

    # Changed users

    def update(self, session: Session) -> bool:
        """Give the session its user's current permissions. Return False if the connection must be closed.

        Safety: That is so if its credentials are no longer valid, or if it is in the middle of something that is now
        denied, such as a blocking command, a subscription or MONITOR."""
        login, clearance = session.login, session.clearance
        before = login.permissions
        user = self.access.find(login.username, login.password_hash)
        if user is None and _is_about_to_authenticate(session):
            before = login.permissions = None
        if user is None:
            if before is not None:
                clearance.revoke()
        elif not clearance.is_revoked:
            login.permissions = user.permissions
            if before is None or before.text != user.permissions.text:
                if _first_denied(session, _ongoing(session)) is not None:
                    clearance.revoke()
                elif _first_denied(session, _unfinished(session)) is not None:
                    clearance.require_recheck()
            if not clearance.is_revoked:
                login.fingerprint = user.fingerprint
        return not clearance.is_revoked

    def recheck(self, session: Session, now_ms: float) -> None:
        """Refuse the queued commands that are now denied. None may be in flight, because it could be requeued later."""
        session.clearance.end_recheck()
        for batch in session.batches:
            for at in range(batch.position, len(batch.commands)):
                if (denied := _first_denied(session, _as_sent(batch.commands[at]))) is not None:
                    batch.commands[at] = self.check(session, denied, now_ms)
        transaction = session.transaction
        if transaction is not None and (denied := _first_denied(session, transaction.commands)) is not None:
            transaction.fault = cast("Refused", self.check(session, denied, now_ms)).text


def _as_sent(command: Command) -> list[Command]:
    """Return the client's commands that a packed transaction stands for, or the command itself."""
    return [[b"MULTI"], *commands_in(command), [b"EXEC"]] if command[0] == EXEC else [command]


def _first_denied(session: Session, commands: Iterable[Command]) -> Command | None:
    permissions = session.login.permissions
    for command in commands:
        spec = try_resolve(command)
        if spec is None or spec.internal_name or command == INTRODUCTION:
            continue
        if permissions is None or denial_of(session, permissions, spec, command) is not None:
            return command
    return None


def _become(session: Session, user: User, password_hash: str) -> None:
    login = session.login
    login.username, login.password_hash, login.permissions = user.name, password_hash, user.permissions
    login.fingerprint, login.unauthenticated_bytes = user.fingerprint, 0


def _check_unauthenticated(session: Session, command: Command) -> Command:
    """Even an unknown command gets NOAUTH. Its own error would repeat the arguments, which may hold a password."""
    session.login.unauthenticated_bytes += sum([len(word) + ARGUMENT_BYTES for word in command])
    if session.login.unauthenticated_bytes > UNAUTHENTICATED_BYTES_MAX:
        return Refused(TOO_MUCH_INPUT, closes=True)
    name = command[0]
    if isinstance(command, Refused) or changes_user(name) or (len(name) == 4 and name.upper() == b"QUIT"):
        return command
    return Refused(NO_AUTH)


def _is_about_to_authenticate(session: Session) -> bool:
    """Whether the session is the open default user only because it has just connected."""
    is_new = not session.login.password_hash and not session.done and session.transaction is None
    return is_new and all(changes_user(command[0]) for command in _unfinished(session))


def _unfinished(session: Session) -> Iterator[Command]:
    """Yield the commands that have passed the gate and are not answered yet, and one for each subscription."""
    for pending in session.pending_replies:
        for command in pending.commands:
            yield from _as_sent(command)
    for batch in session.batches:
        for command in batch.commands[batch.position :]:
            yield from _as_sent(command)
    if session.transaction is not None:
        yield from session.transaction.commands
    yield from _ongoing(session)


def _ongoing(session: Session) -> Iterator[Command]:
    """Yield the commands that have started and cannot be requeued."""
    for pending in session.pending_replies:
        spec = try_resolve(pending.commands[0]) if pending.is_waiting and pending.commands else None
        if spec is not None and (pending.is_waiter or spec.kind is SESSION):
            yield pending.commands[0]
    yield from _subscriptions(session)
    if session.is_monitor:
        yield MONITOR


def _subscriptions(session: Session) -> Iterator[Command]:
    if session.subscriber is not None:
        for subscribe, names in zip(SUBSCRIBE_COMMANDS, session.subscriber.names, strict=True):
            if names:
                yield [subscribe, *names]
