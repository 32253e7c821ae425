"""The rows of the command table that the node answers itself: they are about a connection, the node or the cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kvnode.store.commands.inspection import encoding, frequency, idle_time, memory_usage, references
from kvnode.store.commands.spec import Arg, CommandSpec, Evaluate, Kind


def _row(name: str, arity: int, summary: str, *arguments: Arg, complexity: str = "O(1)") -> CommandSpec:
    return CommandSpec(name, arity, Kind.SESSION, summary, complexity=complexity, arguments=arguments)


def _container(name: str, summary: str, *subcommands: CommandSpec, arity: int = -2) -> CommandSpec:
    """A command that is nothing but its subcommands; each of them has a HELP beside."""
    rows = (*subcommands, _row("HELP", 2, f"What the subcommands of {name} do"))
    named = tuple(replace(row, name=f"{name}|{row.name}") for row in rows)
    return CommandSpec(name, arity, Kind.SESSION, summary, subcommands=named)


def _group(group: str, *commands: CommandSpec) -> tuple[CommandSpec, ...]:
    return tuple(replace(row, group=group, subcommands=_group(group, *row.subcommands)) for row in commands)


def _look(name: str, summary: str, evaluate: Evaluate) -> CommandSpec:
    """A subcommand that reads one key. `whole`: a leader takes two commands for the same that have the first word and
    the number of words in common, but for these."""
    key = (Arg("key", "key"),)
    return CommandSpec(name, 3, Kind.READ, summary, evaluate=evaluate, whole=True, keys=(2, 2, 1), arguments=key)


ON_OFF: Final = Arg.choice("mode", "ON", "OFF")
CLIENT_TYPE: Final = Arg.choice(
    "client-type", "NORMAL", "MASTER", "REPLICA", "SLAVE", "PUBSUB", optional=True, token="TYPE"
)
CLIENT_IDS: Final = (Arg("client-id", "integer", multiple=True),)
HELLO_OPTIONS: Final = (Arg("protover", "integer"), Arg("clientname", "string", "SETNAME", optional=True))
COMMAND_NAMES: Final = Arg("command-name", optional=True, multiple=True)

# fmt: off
NEED_DATA: Final = frozenset((
    "BGSAVE", "CONFIG|RESETSTAT", "DEBUG|DIGEST", "LASTSAVE", "LATENCY|DOCTOR", "LATENCY|HISTOGRAM",
    "LATENCY|HISTORY", "LATENCY|LATEST", "LATENCY|RESET", "MEMORY|STATS", "PING", "SCRIPT|EXISTS", "SCRIPT|FLUSH",
    "SCRIPT|LOAD", "SLOWLOG|GET", "SLOWLOG|LEN", "SLOWLOG|RESET", "WAIT", "WATCH",
))
"""The ones that a node answers only when its log is read. PING is one as in Redis: it asks whether data can be had."""

CONNECTION_COMMANDS: Final = _group(
    "connection",
    _row("PING", -1, "PONG, or the message", Arg("message", optional=True)),
    _row("AUTH", -2, "An error: there are no users and no passwords", Arg("username", optional=True), Arg("password")),
    _row("ECHO", 2, "The message", Arg("message")),
    _row("QUIT", -1, "Close the connection after the replies that are due"),
    _row("RESET", 1, "Put the connection back to how it began"),
    _row("SELECT", 2, "Choose a database; there is 0 alone", Arg("index", "integer")),
    _row("HELLO", -1, "Choose RESP2 or RESP3; answers what kind of server this is",
         Arg("arguments", "block", optional=True, arguments=HELLO_OPTIONS)),
    _container(
        "CLIENT", "About client connections",
        _row("GETNAME", 2, "The name of this connection"),
        _row("ID", 2, "The number of this connection"),
        _row("INFO", 2, "This connection in one line"),
        _row("KILL", -3, "Close connections: that from an address, or all that every option fits",
             Arg("ip:port", optional=True), Arg("client-id", "integer", "ID", optional=True), CLIENT_TYPE,
             Arg("address", "string", "ADDR", optional=True), Arg("address", "string", "LADDR", optional=True),
             Arg("username", "string", "USER", optional=True), Arg("seconds", "integer", "MAXAGE", optional=True),
             Arg.choice("skipme", "YES", "NO", optional=True, token="SKIPME"), complexity="O(N), N connections"),
        _row("LIST", -2, "The connections of this node, one per line", CLIENT_TYPE,
             Arg("id", "block", "ID", optional=True, arguments=CLIENT_IDS), complexity="O(N), N connections"),
        _row("NO-EVICT", 3, "Accepted, without effect", ON_OFF),
        _row("NO-TOUCH", 3, "Accepted, without effect", ON_OFF),
        _row("REPLY", 3, "Whether this connection is answered", Arg.choice("mode", "ON", "OFF", "SKIP")),
        _row("REPLYSEQ", 3, "Answer [seq, reply], with the sequence number at which the command took effect", ON_OFF),
        _row("SETINFO", 4, "What the client library is", Arg("attribute"), Arg("value")),
        _row("SETNAME", 3, "Name this connection", Arg("connection-name")),
    ),
)

SERVER_COMMANDS: Final = _group(
    "server",
    _row("BGSAVE", -1, "Let every member make a checkpoint, and go on", Arg.flag("SCHEDULE")),
    _container(
        "COMMAND", "What each command is",
        _row("COUNT", 2, "How many commands there are"),
        _row("GETKEYS", -3, "Which words of a request are keys",
             Arg("command"), Arg("arg", optional=True, multiple=True)),
        _row("DOCS", -2, "The documentation of commands", COMMAND_NAMES, complexity="O(N), N commands"),
        _row("INFO", -2, "Arity, flags and key positions of commands", COMMAND_NAMES, complexity="O(N), N commands"),
        _row("LIST", -2, "The names of the commands", Arg("pattern", "pattern", "FILTERBY PATTERN", optional=True),
             complexity="O(N), N commands"),
        arity=-1,
    ),
    _container("CONFIG", "The configuration of this node",
               _row("GET", -3, "Settings whose names match", Arg("parameter", multiple=True)),
               _row("RESETSTAT", 2, "Let the statistics of commands begin anew"),
               _row("SET", -4, "Change settings, until the node starts again",
                    Arg("parameter_value", "block", multiple=True, arguments=(Arg("parameter"), Arg("value"))))),
    _container("DEBUG", "For tests and diagnosis",
               _row("DIGEST", 2, "A digest of all keys and values, equal at nodes that hold the same",
                    complexity="O(N), N keys in the store")),
    _row("INFO", -1, "The state of this node as text", Arg("section", optional=True, multiple=True)),
    _container(
        "LATENCY", "What took long at this node: slow commands and fsyncs",
        _row("DOCTOR", 2, "The same in words"),
        _row("HISTOGRAM", -2, "Empty: none is kept", Arg("command", optional=True, multiple=True)),
        _row("HISTORY", 3, "When an event happened, and how many ms it took", Arg("event")),
        _row("LATEST", 2, "Each event: when it was last, how long that took, the longest"),
        _row("RESET", -2, "Forget events", Arg("event", optional=True, multiple=True)),
    ),
    _container(
        "MEMORY", "What takes memory",
        _row("STATS", 2, "The memory of this node, and how many keys it has"),
        CommandSpec("USAGE", -3, Kind.READ, "How many bytes a key and its value take", evaluate=memory_usage,
                    whole=True, keys=(2, 2, 1),
                    arguments=(Arg("key", "key"), Arg("count", "integer", "SAMPLES", optional=True))),
    ),
    _row("LASTSAVE", 1, "When this node made its newest checkpoint, in seconds since 1970"),
    _row("ROLE", 1, "master at the leader, slave elsewhere, and the replication position"),
    _container(
        "SLOWLOG", "Commands that took this node 10 ms or more",
        _row("GET", -2, "The newest of them: 10, or so many", Arg("count", optional=True)),
        _row("LEN", 2, "How many are kept"),
        _row("RESET", 2, "Forget them"),
    ),
    _row("TIME", 1, "The time at this node: seconds, microseconds"),
)

CLUSTER_COMMANDS: Final = _group(
    "cluster",
    _row("CLUSTER", -2, "An error: this is no Redis Cluster",
         Arg("subcommand"), Arg("arg", optional=True, multiple=True)),
    _row("READONLY", 1, "Let this connection read what this node has, possibly stale"),
    _row("READWRITE", 1, "Let this connection read linearizably again"),
)
SCRIPTING_COMMANDS: Final = _group(
    "scripting",
    _container(
        "SCRIPT", "Manage Lua scripts",
        _row("EXISTS", -3, "Check which scripts EVALSHA can run", Arg("sha1", multiple=True)),
        _row("FLUSH", -2, "Remove all loaded and cached scripts", Arg.choice("mode", "ASYNC", "SYNC", optional=True)),
        _row("LOAD", 3, "Store a script at every member and return its SHA1", Arg("script")),
    ),
)
TRANSACTION_COMMANDS: Final = _group(
    "transactions",
    _row("MULTI", 1, "Queue the commands that follow, up to EXEC"),
    _row("EXEC", 1, "Run what is queued: all of it at once, or nothing where a key that is watched has changed"),
    _row("DISCARD", 1, "Forget what is queued"),
    CommandSpec("WATCH", -2, Kind.SESSION, "Let EXEC do nothing if one of these keys changes", keys=(1, -1, 1),
                arguments=(Arg("key", "key", multiple=True),)),
    _row("UNWATCH", 1, "Watch no keys any longer"),
)
GENERIC_COMMANDS: Final = _group(
    "generic",
    _container(
        "OBJECT", "What Redis would say of how it keeps a key",
        _look("ENCODING", "How Redis would hold the value: int, embstr, raw, listpack, hashtable", encoding),
        _look("FREQ", "An error: how often keys are used is not counted", frequency),
        _look("IDLETIME", "0: when a key was last used is not noted", idle_time),
        _look("REFCOUNT", "1", references),
    ),
    _row("WAIT", 3, "Wait until that many other members hold this connection's last write durably",
         Arg("numreplicas", "integer"), Arg("timeout", "integer")),
)
# fmt: on

SESSION_COMMANDS: Final = (
    *CONNECTION_COMMANDS,
    *SERVER_COMMANDS,
    *CLUSTER_COMMANDS,
    *SCRIPTING_COMMANDS,
    *TRANSACTION_COMMANDS,
    *GENERIC_COMMANDS,
)
