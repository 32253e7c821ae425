"""Commands that list, pause, unblock and close connections."""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.node.commands.host import CommandContext, Host, NodeHost
from kvnode.node.sessions.description import describe
from kvnode.node.sessions.session import Session
from kvnode.reply import OK, CommandError, Reply, Verbatim
from kvnode.store.execution.arguments import keyword, parse_int64, printable, syntax_error
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, command

SESSIONS_PER_SLICE: Final = 500
"""Connections to process in one slice, which takes 1 to 2 ms."""
CLIENT_TYPES: Final = (b"NORMAL", b"MASTER", b"REPLICA", b"SLAVE", b"PUBSUB")


@command("CLIENT|INFO", "session loading", "Describe this connection in one line")
def client_info(host: Host, session: Session, args: Command) -> Reply:
    return Verbatim(_describe(host, session, host.context(), host.unsent_bytes()))


@command(
    "CLIENT|LIST [TYPE <NORMAL|MASTER|REPLICA|SLAVE|PUBSUB>] [ID client-id:int [client-id:int ...]]",
    "session loading @connection @admin @dangerous",
    "List this node's client connections, one per line",
    complexity="O(N) for N connections",
)
def client_list(host: Host, session: Session, args: Command) -> LongCommand:
    """Redis 7.0 accepts only one of the two filters."""
    options = args[2:]
    chosen = list(host.clients().values())
    if len(options) > 1 and keyword(options[0]) == b"TYPE":
        chosen = _of_type(chosen, options[1])
        options = options[2:]
    if len(options) > 1 and keyword(options[0]) == b"ID":
        ids = {parse_int64(value, "ERR Invalid client ID") for value in options[1:]}
        chosen = [each for each in chosen if each.id in ids]
    elif options:
        raise syntax_error()
    return (yield from list_sessions(host, chosen))


def list_sessions(host: Host, chosen: list[Session]) -> LongCommand:
    lines: list[str] = []
    context, unsent = host.context(), host.unsent_bytes()
    for begin in range(0, len(chosen), SESSIONS_PER_SLICE):
        lines += [_describe(host, each, context, unsent) for each in chosen[begin : begin + SESSIONS_PER_SLICE]]
        yield
    return Verbatim("".join(lines))


@command(
    "CLIENT|KILL [ip:port] [ID client-id:int] [TYPE <NORMAL|MASTER|REPLICA|SLAVE|PUBSUB>] "
    "[ADDR address] [LADDR address] [USER username] [MAXAGE seconds:int] [SKIPME <YES|NO>]",
    "session loading @connection @admin @dangerous",
    "Close the connection from an address, or all that match the filters",
    arity=-3,
    complexity="O(N) for N connections",
)
def client_kill(host: Host, session: Session, args: Command) -> LongCommand:
    """The argument is an address, or pairs of a filter and its value. A client must match every filter."""
    context, is_old = host.context(), len(args) == 3
    options = [b"ADDR", args[2], b"SKIPME", b"NO"] if is_old else args[2:]
    if len(options) % 2:
        raise syntax_error()
    wanted = {b"SKIPME": b"YES"}
    wanted |= {keyword(option): value for option, value in zip(options[::2], options[1::2], strict=True)}
    chosen = list(host.clients().values())
    for option, value in wanted.items():
        if option == b"USER" and host.gate.access.get(value) is None:
            raise CommandError(f"ERR No such user '{printable(value)}'")
        chosen = _chosen(chosen, option, value, session, context)
    for begin in range(0, len(chosen), SESSIONS_PER_SLICE):
        for each in chosen[begin : begin + SESSIONS_PER_SLICE]:
            host.close_when_answered(each)
        yield
    if not is_old:
        return len(chosen)
    if not chosen:
        raise CommandError("ERR No such client")
    return OK


@command(
    "CLIENT|UNBLOCK client-id:int [TIMEOUT|ERROR]",
    "session @connection @admin @dangerous",
    "End a blocking command of a client of this node, as if it had timed out or with an error",
)
def client_unblock(host: NodeHost, session: Session, args: Command) -> Reply:
    if len(args) > 4:
        raise CommandError("ERR unknown subcommand or wrong number of arguments for 'unblock'. Try CLIENT HELP.")
    reason = keyword(args[3]) if len(args) == 4 else b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    id, with_error = parse_int64(args[2]), reason == b"ERROR"
    return sum(each.unblock(id, with_error=with_error) for each in (host.waiters, host.readers, host.replica_waits))


@command(
    "CLIENT|PAUSE timeout:int [WRITE|ALL]",
    "session no_multi @connection @admin @dangerous",
    "Delay the writes, or the reads and writes, of all nodes' clients for some milliseconds",
)
@command("CLIENT|UNPAUSE", "session no_multi @connection @admin @dangerous", "End a CLIENT PAUSE on all nodes")
def client_pause(host: NodeHost, session: Session, args: Command) -> Reply:
    """This runs only if `server.replicated` could not pass the command to the leader."""
    host.cluster_settings()  # This raises if the cluster version is not known.
    raise CommandError(f"ERR pausing clients needs cluster version {versions.SETTINGS}; see `kvnode status`")


def _chosen(among: list[Session], option: bytes, value: bytes, me: Session, context: CommandContext) -> list[Session]:
    """Return the sessions in `among` that match one CLIENT KILL filter."""
    match option:
        case b"ID":
            number = parse_int64(value, wrong := "ERR client-id should be greater than 0")
            if number < 1:
                raise CommandError(wrong)
            return [each for each in among if each.id == number]
        case b"TYPE":
            return _of_type(among, value)
        case b"ADDR":
            address = value.decode("utf-8", "surrogateescape")
            return [each for each in among if each.info.address == address]
        case b"LADDR":
            return among if value == context.config.me.client_address.encode() else []
        case b"USER":
            return [each for each in among if each.login.username == value]
        case b"MAXAGE":
            age_s = parse_int64(value, "ERR maxage is not an integer or out of range")
            if age_s < 1:
                raise CommandError("ERR maxage should be greater than 0")
            return [each for each in among if context.now_ms - each.started_ms >= age_s * 1000]
        case b"SKIPME" if keyword(value) in (b"YES", b"NO"):
            return [each for each in among if each is not me] if keyword(value) == b"YES" else among
        case _:
            raise syntax_error()


def _describe(host: Host, session: Session, context: CommandContext, unsent: dict[int, int]) -> str:
    return describe(session, context.config, context.now_ms, host.is_blocked(session), unsent.get(session.id, 0)) + "\n"


def _of_type(among: list[Session], client_type: bytes) -> list[Session]:
    """Return the sessions of one type, of which kvnode has NORMAL and PUBSUB. Raises CommandError if it is unknown."""
    word = keyword(client_type)
    if word not in CLIENT_TYPES:
        raise CommandError(f"ERR Unknown client type '{printable(client_type)}'")
    return [each for each in among if word == (b"NORMAL" if each.subscriber is None else b"PUBSUB")]
