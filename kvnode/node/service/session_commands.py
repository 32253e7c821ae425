"""Commands that a node answers locally: those about the connection, the node and the command table.

Each command of kind SESSION has a handler, except those in waits.py and transactions.py. A handler takes (session,
arguments) and returns a reply, or a `Reading` if the work may take long. It raises CommandError to reject the command.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final

from kvnode.config import CHANGEABLE, Config, ConfigError, change
from kvnode.node import info
from kvnode.node.sessions.session import Command, Session
from kvnode.reply import OK, CommandError, Reply, Status, Verbatim
from kvnode.store.commands import command_docs
from kvnode.store.commands.arguments import parse_int64, printable, syntax_error
from kvnode.store.commands.spec import CommandSpec, Reading
from kvnode.store.commands.table import resolve
from kvnode.store.glob import matcher

PONG: Final = Status("PONG")
NOTHING: Final = Status("reply suppressed by CLIENT REPLY")
NAME_BYTES_MAX: Final = 256
WORDS_MAX: Final = 256
"""Maximum arguments of a session command. It exceeds the number of commands or settings that a client could ask for."""
OPTION_BYTES_MAX: Final = 32
"""Longer than any valid option."""
SESSIONS_PER_SLICE: Final = 500
"""Connections to process in one slice, which takes 1 to 2 ms."""
CLIENT_TYPES: Final = (b"NORMAL", b"MASTER", b"REPLICA", b"SLAVE", b"PUBSUB")

Handler = Callable[[Any, Session, Command], Reply | Reading]


@dataclass(frozen=True, slots=True)
class CommandContext:
    """The node state that handlers need. `now_ms` is monotonic time, and `wall_ms` is wall-clock time."""

    config: Config
    now_ms: float
    wall_ms: float
    replication_info: info.ReplicationInfo


class SessionCommands(ABC):
    """Session command handlers that work in every phase of the process.

    Subclasses supply the state, either from a running node (node_commands.py) or while the node is still loading
    (runtime/loading.py)."""

    @abstractmethod
    def context(self) -> CommandContext: ...

    @abstractmethod
    def sessions(self) -> Mapping[int, Session]:
        """Return all connections by id."""

    @abstractmethod
    def sections(self, wanted: set[str]) -> Mapping[str, info.Fields]:
        """Return the INFO sections by title. Raises CommandError if a section in `wanted` is not available yet."""

    @abstractmethod
    def close_when_answered(self, session: Session) -> None: ...

    def reply(self, session: Session, spec: CommandSpec, command: Command) -> Reply | Reading:
        """Run a session command and return its reply, or `NOTHING` if no reply is sent. Raises CommandError."""
        if len(command) > WORDS_MAX:
            text = (
                f"ERR too many arguments for '{spec.name.lower()}' command ({len(command)}, the limit is {WORDS_MAX})"
            )
            raise CommandError(text)
        if spec.name.startswith("COMMAND") or spec.name.endswith("|HELP"):
            return command_docs.answer(spec, command)
        return self.handlers[spec.name](self, session, command)

    # The connection

    def _ping(self, session: Session, args: Command) -> Reply:
        if len(args) > 2:
            raise CommandError("ERR wrong number of arguments for 'ping' command")
        return args[1] if len(args) == 2 else PONG

    def _quit(self, session: Session, args: Command) -> Reply:
        self.close_when_answered(session)
        return OK

    def _reset(self, session: Session, args: Command) -> Reply:
        session.reset()
        session.name = b""
        return Status("RESET")

    def _select(self, session: Session, args: Command) -> Reply:
        if parse_int64(args[1]) != 0:
            raise CommandError("ERR DB index is out of range")
        return OK

    def _hello(self, session: Session, args: Command) -> Reply:
        protocol, options = session.protocol, args[2:]
        if len(args) > 1:
            if args[1] not in (b"2", b"3"):
                if not _word(args[1]).isdigit():
                    raise CommandError("ERR Protocol version is not an integer or out of range")
                raise CommandError("NOPROTO unsupported protocol version")
            protocol = int(args[1])
        name = session.name
        while options:
            option = _word(options[0])
            if option == b"SETNAME" and len(options) >= 2:
                name = _connection_name(options[1])
                options = options[2:]
            elif option == b"AUTH" and len(options) >= 3:
                raise CommandError("ERR AUTH is not supported: this server has no users and no passwords")
            else:
                raise CommandError(f"ERR Syntax error in HELLO option '{printable(options[0])}'")
        session.protocol, session.name = protocol, name
        return {
            b"server": b"redis",
            b"version": info.REDIS_VERSION.encode(),
            b"proto": protocol,
            b"id": session.id,
            b"mode": b"standalone",
            b"role": b"master" if self.context().replication_info.is_master else b"replica",
            b"modules": [],
        }

    def _accept_on_off(self, session: Session, args: Command) -> Reply:
        _on_off(args[2])
        return OK

    def _client_reply(self, session: Session, args: Command) -> Reply:
        mode = _word(args[2])
        if mode == b"ON":
            session.is_silent = session.skips_reply = False
            return OK
        if mode == b"OFF":
            session.is_silent = True
        elif mode == b"SKIP":
            session.skips_reply = True
        else:
            raise syntax_error()
        return NOTHING

    def _client_replyseq(self, session: Session, args: Command) -> Reply:
        session.tells_seq = _on_off(args[2])
        return OK

    def _client_setinfo(self, session: Session, args: Command) -> Reply:
        attribute = _word(args[2])
        if attribute not in (b"LIB-NAME", b"LIB-VER"):
            raise CommandError(f"ERR Unrecognized option '{printable(args[2])}'")
        if not _is_name(args[3]):
            name = attribute.decode().lower()
            raise CommandError(f"ERR {name} cannot contain spaces, newlines or special characters.")
        session.library[attribute] = args[3]
        return OK

    def _client_setname(self, session: Session, args: Command) -> Reply:
        session.name = _connection_name(args[2])
        return OK

    def _read_mode(self, session: Session, args: Command) -> Reply:
        session.is_readonly = _word(args[0]) == b"READONLY"
        return OK

    # All connections

    def _client_list(self, session: Session, args: Command) -> Reading:
        """CLIENT LIST [TYPE type] [ID id ...]. Redis 7.0 accepts only one of the two filters."""
        context, options = self.context(), args[2:]
        chosen = list(self.sessions().values())
        if len(options) > 1 and _word(options[0]) == b"TYPE":
            chosen = chosen if _is_normal(options[1]) else []
            options = options[2:]
        if len(options) > 1 and _word(options[0]) == b"ID":
            ids = {_number(value, "ERR Invalid client ID") for value in options[1:]}
            chosen = [each for each in chosen if each.id in ids]
        elif options:
            raise syntax_error()
        lines: list[str] = []
        for begin in range(0, len(chosen), SESSIONS_PER_SLICE):
            lines += [_describe(each, context) for each in chosen[begin : begin + SESSIONS_PER_SLICE]]
            yield
        return Verbatim("".join(lines))

    def _client_kill(self, session: Session, args: Command) -> Reading:
        """CLIENT KILL address, or CLIENT KILL filter value [filter value ...]. A client must match every filter."""
        context, is_old = self.context(), len(args) == 3
        options = [b"ADDR", args[2], b"SKIPME", b"NO"] if is_old else args[2:]
        if len(options) % 2:
            raise syntax_error()
        wanted = {b"SKIPME": b"YES"}
        wanted |= {_word(option): value for option, value in zip(options[::2], options[1::2], strict=True)}
        chosen = list(self.sessions().values())
        for option, value in wanted.items():
            chosen = _chosen(chosen, option, value, session, context)
        for begin in range(0, len(chosen), SESSIONS_PER_SLICE):
            for each in chosen[begin : begin + SESSIONS_PER_SLICE]:
                self.close_when_answered(each)
            yield
        if not is_old:
            return len(chosen)
        if not chosen:
            raise CommandError("ERR No such client")
        return OK

    # The process

    def _config_get(self, session: Session, args: Command) -> Reply:
        context = self.context()
        size, limit = sum(map(len, args[2:])), context.config.pattern_bytes_max
        if size > limit:
            text = f"ERR the patterns are too long ({size} bytes in total, the limit is {limit}: pattern_bytes_max)"
            raise CommandError(text)
        settings = info.settings(context.config)
        wanted = {pattern.lower() for pattern in args[2:]}
        matches = [matcher(pattern) for pattern in wanted - settings.keys()]
        return {
            name: value for name, value in settings.items() if name in wanted or any(match(name) for match in matches)
        }

    def _config_set(self, session: Session, args: Command) -> Reply:
        """CONFIG SET. An immutable setting is accepted only if the new value equals its current value."""
        if len(args) % 2:
            raise CommandError("ERR wrong number of arguments for 'config|set' command")
        config = self.context().config
        settings = info.settings(config)
        wanted: dict[str, str] = {}
        for name, value in zip(args[2::2], args[3::2], strict=True):
            key = printable(name).lower()
            if key.replace("-", "_") in wanted:
                raise CommandError(
                    f"ERR CONFIG SET failed (possibly related to argument '{key}') - duplicate parameter"
                )
            if key.encode() not in settings:
                raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{key}'")
            if key.replace("-", "_") in CHANGEABLE:  # Redis spells maxmemory-policy with a hyphen.
                wanted[key.replace("-", "_")] = printable(value)
            elif value != settings[key.encode()]:
                reason = "can't set immutable config"
                raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{key}') - {reason}")
        try:
            change(config, wanted)
        except ConfigError as error:
            raise CommandError(f"ERR CONFIG SET failed - {'; '.join(error.faults)}") from None
        return OK

    def _auth(self, session: Session, args: Command) -> Reply:
        raise CommandError("ERR AUTH is not supported: this server has no users and no passwords")

    def _cluster(self, session: Session, args: Command) -> Reply:
        raise CommandError("ERR This instance has cluster support disabled")

    def _info(self, session: Session, args: Command) -> Reply:
        wanted = {printable(name).lower() for name in args[1:]}
        return Verbatim(info.text(self.sections(wanted), wanted))

    def _time(self, session: Session, args: Command) -> Reply:
        seconds, microseconds = divmod(int(self.context().wall_ms * 1000), 1_000_000)
        return [b"%d" % seconds, b"%d" % microseconds]

    handlers: ClassVar[dict[str, Handler]] = {
        "AUTH": _auth,
        "CLUSTER": _cluster,
        "PING": _ping,
        "ECHO": lambda self, session, args: args[1],
        "QUIT": _quit,
        "RESET": _reset,
        "SELECT": _select,
        "HELLO": _hello,
        "CLIENT|GETNAME": lambda self, session, args: session.name or None,
        "CLIENT|ID": lambda self, session, args: session.id,
        "CLIENT|INFO": lambda self, session, args: Verbatim(_describe(session, self.context())),
        "CLIENT|KILL": _client_kill,
        "CLIENT|LIST": _client_list,
        "CLIENT|NO-EVICT": _accept_on_off,
        "CLIENT|NO-TOUCH": _accept_on_off,
        "CLIENT|REPLY": _client_reply,
        "CLIENT|REPLYSEQ": _client_replyseq,
        "CLIENT|SETINFO": _client_setinfo,
        "CLIENT|SETNAME": _client_setname,
        "CONFIG|GET": _config_get,
        "CONFIG|SET": _config_set,
        "INFO": _info,
        "READONLY": _read_mode,
        "READWRITE": _read_mode,
        "ROLE": lambda self, session, args: info.role(self.context().replication_info),
        "TIME": _time,
        "UNWATCH": lambda self, session, args: OK,
    }


def _chosen(among: list[Session], option: bytes, value: bytes, me: Session, context: CommandContext) -> list[Session]:
    """Return the sessions in `among` that match one CLIENT KILL filter."""
    match option:
        case b"ID":
            number = _number(value, wrong := "ERR client-id should be greater than 0")
            if number < 1:
                raise CommandError(wrong)
            return [each for each in among if each.id == number]
        case b"TYPE":
            return among if _is_normal(value) else []
        case b"ADDR":
            address = value.decode("utf-8", "surrogateescape")
            return [each for each in among if each.address == address]
        case b"LADDR":
            return among if value == context.config.me.client_address.encode() else []
        case b"USER":
            if value != b"default":
                raise CommandError(f"ERR No such user '{printable(value)}'")
            return among
        case b"MAXAGE":
            age_s = _number(value, "ERR maxage is not an integer or out of range")
            if age_s < 1:
                raise CommandError("ERR maxage should be greater than 0")
            return [each for each in among if context.now_ms - each.started_ms >= age_s * 1000]
        case b"SKIPME" if _word(value) in (b"YES", b"NO"):
            return [each for each in among if each is not me] if _word(value) == b"YES" else among
        case _:
            raise syntax_error()


def _describe(session: Session, context: CommandContext) -> str:
    """Return one line of CLIENT LIST, with the supported Redis 7.0 fields in Redis's order."""
    library = session.library
    age_s, idle_s = (int((context.now_ms - since_ms) / 1000) for since_ms in (session.started_ms, session.heard_ms))
    unanswered = session.queued_bytes + session.requests.buffered_bytes
    return (
        f"id={session.id} addr={session.address} laddr={context.config.me.client_address} name={session.name.decode()} "
        f"age={age_s} idle={idle_s} flags={'r' if session.is_readonly else 'N'} "
        f"db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf={unanswered} qbuf-free=0 argv-mem=0 obl={session.pending_bytes} oll=0 "
        f"omem=0 tot-mem={unanswered + session.pending_bytes} events={'w' if session.is_backed_up else 'r'} "
        f"cmd={_command_under_way(session)} user=default redir=-1 resp={session.protocol} "
        f"lib-name={library.get(b'LIB-NAME', b'').decode()} lib-ver={library.get(b'LIB-VER', b'').decode()}\n"
    )


def _command_under_way(session: Session) -> str:
    if not session.pending_replies:
        return "NULL"
    try:
        return resolve(session.pending_replies[0].commands[0]).name.lower()
    except CommandError:
        return "NULL"


def _is_normal(client_type: bytes) -> bool:
    """Whether `client_type` is NORMAL, the only type that kvnode has. Raises CommandError if it is unknown."""
    word = _word(client_type)
    if word not in CLIENT_TYPES:
        raise CommandError(f"ERR Unknown client type '{printable(client_type)}'")
    return word == b"NORMAL"


def _number(value: bytes, error: str) -> int:
    """Parse an integer, or raise CommandError with the text `error`."""
    try:
        return parse_int64(value)
    except CommandError:
        raise CommandError(error) from None


def _word(value: bytes) -> bytes:
    """Return an option in upper case. Overlong input is truncated to a length that still matches no option."""
    return value[: OPTION_BYTES_MAX + 1].upper()


def _on_off(value: bytes) -> bool:
    word = _word(value)
    if word not in (b"ON", b"OFF"):
        raise syntax_error()
    return word == b"ON"


def _is_name(value: bytes) -> bool:
    return len(value) <= NAME_BYTES_MAX and all(0x20 < byte < 0x7F for byte in value)


def _connection_name(value: bytes) -> bytes:
    if not _is_name(value):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return value
