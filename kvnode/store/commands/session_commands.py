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
    rows = (*subcommands, _row("HELP", 2, f"List the subcommands of {name}"))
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
    _row("PING", -1, "Return PONG, or the given message", Arg("message", optional=True)),
    _row("AUTH", -2, "Always fails, because kvnode has no authentication", Arg("username", optional=True),
         Arg("password")),
    _row("ECHO", 2, "Return the given message", Arg("message")),
    _row("QUIT", -1, "Close the connection after sending any pending replies"),
    _row("RESET", 1, "Restore the connection's initial state"),
    _row("SELECT", 2, "Select a database; only database 0 exists", Arg("index", "integer")),
    _row("HELLO", -1, "Switch to RESP2 or RESP3 and return information about the server",
         Arg("arguments", "block", optional=True, arguments=HELLO_OPTIONS)),
    _container(
        "CLIENT", "Inspect and manage this node's client connections",
        _row("GETNAME", 2, "Return this connection's name"),
        _row("ID", 2, "Return this connection's ID"),
        _row("INFO", 2, "Describe this connection in one line"),
        _row("KILL", -3, "Close the connection from an address, or all that match the filters",
             Arg("ip:port", optional=True), Arg("client-id", "integer", "ID", optional=True), CLIENT_TYPE,
             Arg("address", "string", "ADDR", optional=True), Arg("address", "string", "LADDR", optional=True),
             Arg("username", "string", "USER", optional=True), Arg("seconds", "integer", "MAXAGE", optional=True),
             Arg.choice("skipme", "YES", "NO", optional=True, token="SKIPME"), complexity="O(N) for N connections"),
        _row("LIST", -2, "List this node's client connections, one per line", CLIENT_TYPE,
             Arg("id", "block", "ID", optional=True, arguments=CLIENT_IDS), complexity="O(N) for N connections"),
        _row("NO-EVICT", 3, "Accepted for compatibility, but has no effect", ON_OFF),
        _row("NO-TOUCH", 3, "Accepted for compatibility, but has no effect", ON_OFF),
        _row("REPLY", 3, "Turn replies on or off, or skip the next one", Arg.choice("mode", "ON", "OFF", "SKIP")),
        _row("REPLYSEQ", 3,
             "Return each reply as [seq, reply], where seq is the log index at which the command took effect", ON_OFF),
        _row("SETINFO", 4, "Record the client library's name or version", Arg("attribute"), Arg("value")),
        _row("SETNAME", 3, "Give this connection a name", Arg("connection-name")),
    ),
)

SERVER_COMMANDS: Final = _group(
    "server",
    _row("BGSAVE", -1, "Start a checkpoint (snapshot) on every node in the background", Arg.flag("SCHEDULE")),
    _container(
        "COMMAND", "Describe the supported commands",
        _row("COUNT", 2, "Count the supported commands"),
        _row("GETKEYS", -3, "Return the arguments of a command that are keys", Arg("command"),
             Arg("arg", optional=True, multiple=True)),
        _row("DOCS", -2, "Return the summary and syntax of commands", COMMAND_NAMES, complexity="O(N) for N commands"),
        _row("INFO", -2, "Return the arity, flags and key positions of commands", COMMAND_NAMES,
             complexity="O(N) for N commands"),
        _row("LIST", -2, "List the names of the supported commands",
             Arg("pattern", "pattern", "FILTERBY PATTERN", optional=True), complexity="O(N) for N commands"),
        arity=-1,
    ),
    _container("CONFIG", "Read or change this node's settings",
               _row("GET", -3, "Return the settings whose names match a pattern", Arg("parameter", multiple=True)),
               _row("RESETSTAT", 2, "Reset this node's command statistics"),
               _row("SET", -4, "Change settings on this node until it restarts",
                    Arg("parameter_value", "block", multiple=True, arguments=(Arg("parameter"), Arg("value"))))),
    _container("DEBUG", "Inspect this node for testing and debugging",
               _row("DIGEST", 2,
                    "Return a digest of all keys and values; nodes with the same data return the same digest",
                    complexity="O(N) for N keys in the store")),
    _row("INFO", -1, "Report this node's state and statistics as text", Arg("section", optional=True, multiple=True)),
    _container(
        "LATENCY", "Inspect slow commands and slow fsyncs on this node",
        _row("DOCTOR", 2, "Summarize the latency events, with advice"),
        _row("HISTOGRAM", -2, "Return an empty reply, because kvnode keeps no histograms",
             Arg("command", optional=True, multiple=True)),
        _row("HISTORY", 3, "Return the time and duration in ms of each sample of an event", Arg("event")),
        _row("LATEST", 2, "Return each event's latest time, latest duration and maximum duration"),
        _row("RESET", -2, "Clear the samples of the given events, or of all events",
             Arg("event", optional=True, multiple=True)),
    ),
    _container(
        "MEMORY", "Inspect this node's memory usage",
        _row("STATS", 2, "Return this node's memory usage and key count"),
        CommandSpec("USAGE", -3, Kind.READ, "Estimate the bytes used by a key and its value", evaluate=memory_usage,
                    whole=True, keys=(2, 2, 1),
                    arguments=(Arg("key", "key"), Arg("count", "integer", "SAMPLES", optional=True))),
    ),
    _row("LASTSAVE", 1, "Return the Unix time of this node's latest checkpoint"),
    _row("ROLE", 1, "Return this node's role (master on the leader, otherwise slave) and replication position"),
    _container(
        "SLOWLOG", "Inspect the commands that took 10 ms or more on this node",
        _row("GET", -2, "Return the newest slow commands, 10 by default", Arg("count", optional=True)),
        _row("LEN", 2, "Count the recorded slow commands"),
        _row("RESET", 2, "Clear the recorded slow commands"),
    ),
    _row("TIME", 1, "Return this node's Unix time as seconds and microseconds"),
)

CLUSTER_COMMANDS: Final = _group(
    "cluster",
    _row("CLUSTER", -2, "Always fails, because kvnode does not implement Redis Cluster", Arg("subcommand"),
         Arg("arg", optional=True, multiple=True)),
    _row("READONLY", 1, "Serve this connection's reads from this node's data, which may be stale"),
    _row("READWRITE", 1, "Make this connection's reads linearizable again"),
)
SCRIPTING_COMMANDS: Final = _group(
    "scripting",
    _container(
        "SCRIPT", "Manage Lua scripts",
        _row("EXISTS", -3, "Check which scripts EVALSHA can run", Arg("sha1", multiple=True)),
        _row("FLUSH", -2, "Remove all loaded scripts and this connection's cached scripts",
             Arg.choice("mode", "ASYNC", "SYNC", optional=True)),
        _row("LOAD", 3, "Store a script on every node and return its SHA1", Arg("script")),
    ),
)
TRANSACTION_COMMANDS: Final = _group(
    "transactions",
    _row("MULTI", 1, "Start a transaction; later commands are queued until EXEC"),
    _row("EXEC", 1, "Run the queued commands atomically, unless a watched key has changed"),
    _row("DISCARD", 1, "Abort the transaction and drop its queued commands"),
    CommandSpec("WATCH", -2, Kind.SESSION, "Make the next EXEC abort if any of these keys changes", keys=(1, -1, 1),
                arguments=(Arg("key", "key", multiple=True),)),
    _row("UNWATCH", 1, "Stop watching all keys"),
)
GENERIC_COMMANDS: Final = _group(
    "generic",
    _container(
        "OBJECT", "Inspect a key's metadata, for compatibility with Redis",
        _look("ENCODING", "Return the encoding that Redis would use: int, embstr, raw, listpack or hashtable",
              encoding),
        _look("FREQ", "Fails for an existing key, because access frequency is not tracked", frequency),
        _look("IDLETIME", "Return 0 for an existing key, because access times are not tracked", idle_time),
        _look("REFCOUNT", "Return 1 for an existing key", references),
    ),
    _row("WAIT", 3, "Wait until numreplicas other nodes have fsynced this connection's last write",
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
