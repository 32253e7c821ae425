"""Declares the commands that a node answers itself: those about a connection, the node or the cluster.

Their handlers are in node/service/, which the store must not import. table.py attaches the subcommands and a HELP to
each container, such as CLIENT.
"""

from __future__ import annotations

from typing import Any, Final

from kvnode.store.commands.spec import CommandSpec, Kind, declare


def _row(syntax: str, summary: str, **options: Any) -> CommandSpec:
    return declare(syntax, Kind.SESSION, summary, **options)


# fmt: off
SESSION_COMMANDS: Final = {
    "connection": (
        # As in Redis, PING is refused while loading, because clients use it to check that data is available.
        _row("PING [message]", "Return PONG, or the given message", since="0.1.0"),
        _row("AUTH [username] password", "Always fails, because kvnode has no authentication", loading=True),
        _row("ECHO message", "Return the given message", loading=True, since="0.1.0"),
        _row("QUIT", "Close the connection after sending any pending replies", arity=-1, loading=True, not_queued=True,
             since="0.1.0"),
        _row("RESET", "Restore the connection's initial state", loading=True, sets_mode=True, not_queued=True,
             since="0.1.0"),
        _row("SELECT index:int", "Select a database; only database 0 exists", loading=True, since="0.1.0"),
        _row("HELLO [protover:int [SETNAME clientname]]",
             "Switch to RESP2 or RESP3 and return information about the server", loading=True, sets_mode=True,
             since="0.1.0"),
        _row("CLIENT", "Inspect and manage this node's client connections", arity=-2, loading=True, since="0.1.0"),
        _row("CLIENT|GETNAME", "Return this connection's name", loading=True, since="0.1.0"),
        _row("CLIENT|ID", "Return this connection's ID", loading=True, since="0.1.0"),
        _row("CLIENT|INFO", "Describe this connection in one line", loading=True, since="0.1.0"),
        _row("CLIENT|KILL [ip:port] [ID client-id:int] [TYPE <NORMAL|MASTER|REPLICA|SLAVE|PUBSUB>] "
             "[ADDR address] [LADDR address] [USER username] [MAXAGE seconds:int] [SKIPME <YES|NO>]",
             "Close the connection from an address, or all that match the filters", arity=-3, loading=True,
             since="0.1.0", complexity="O(N) for N connections"),
        _row("CLIENT|LIST [TYPE <NORMAL|MASTER|REPLICA|SLAVE|PUBSUB>] [ID client-id:int [client-id:int ...]]",
             "List this node's client connections, one per line", loading=True, since="0.1.0",
             complexity="O(N) for N connections"),
        _row("CLIENT|NO-EVICT <ON|OFF>", "Accepted for compatibility, but has no effect", loading=True, since="0.1.0"),
        _row("CLIENT|NO-TOUCH <ON|OFF>", "Accepted for compatibility, but has no effect", loading=True, since="0.1.0"),
        _row("CLIENT|REPLY <ON|OFF|SKIP>", "Turn replies on or off, or skip the next one", loading=True, sets_mode=True,
             since="0.1.0"),
        _row("CLIENT|REPLYSEQ <ON|OFF>",
             "Return each reply as [seq, reply], where seq is the log index at which the command took effect",
             loading=True, sets_mode=True, since="0.1.0"),
        _row("CLIENT|SETINFO attribute value", "Record the client library's name or version", loading=True,
             since="0.1.0"),
        _row("CLIENT|SETNAME connection-name", "Give this connection a name", loading=True, since="0.1.0"),
    ),
    "server": (
        _row("BGSAVE [SCHEDULE]", "Start a checkpoint (snapshot) on every node in the background", no_multi=True),
        _row("COMMAND", "Describe the supported commands", arity=-1, loading=True, since="0.1.0"),
        _row("COMMAND|COUNT", "Count the supported commands", loading=True, since="0.1.0"),
        _row("COMMAND|GETKEYS command [arg [arg ...]]", "Return the arguments of a command that are keys", loading=True,
             since="0.1.0"),
        _row("COMMAND|DOCS [command-name [command-name ...]]", "Return the summary and syntax of commands",
             loading=True, since="0.1.0", complexity="O(N) for N commands"),
        _row("COMMAND|INFO [command-name [command-name ...]]", "Return the arity, flags and key positions of commands",
             loading=True, since="0.1.0", complexity="O(N) for N commands"),
        _row("COMMAND|LIST [FILTERBY PATTERN pattern]", "List the names of the supported commands", loading=True,
             since="0.1.0", complexity="O(N) for N commands"),
        _row("CONFIG", "Read or change this node's settings", arity=-2, loading=True, since="0.1.0"),
        _row("CONFIG|GET parameter [parameter ...]", "Return the settings whose names match a pattern", loading=True,
             since="0.1.0"),
        _row("CONFIG|RESETSTAT", "Reset this node's command statistics"),
        _row("CONFIG|SET parameter value [parameter value ...]", "Change settings on this node until it restarts",
             loading=True),
        _row("DEBUG", "Inspect this node for testing and debugging", arity=-2, loading=True, since="0.1.0"),
        _row("DEBUG|DIGEST", "Return a digest of all keys and values; nodes with the same data return the same digest",
             no_multi=True, since="0.1.0", complexity="O(N) for N keys in the store"),
        _row("INFO [section [section ...]]", "Report this node's state and statistics as text", loading=True,
             since="0.1.0"),
        _row("LATENCY", "Inspect slow commands and slow fsyncs on this node", arity=-2, loading=True),
        _row("LATENCY|DOCTOR", "Summarize the latency events, with advice"),
        _row("LATENCY|HISTOGRAM [command [command ...]]", "Return an empty reply, because kvnode keeps no histograms"),
        _row("LATENCY|HISTORY event", "Return the time and duration in ms of each sample of an event"),
        _row("LATENCY|LATEST", "Return each event's latest time, latest duration and maximum duration"),
        _row("LATENCY|RESET [event [event ...]]", "Clear the samples of the given events, or of all events"),
        _row("MEMORY", "Inspect this node's memory usage", arity=-2, loading=True),
        _row("MEMORY|STATS", "Return this node's memory usage and key count"),
        _row("LASTSAVE", "Return the Unix time of this node's latest checkpoint"),
        _row("ROLE", "Return this node's role (master on the leader, otherwise slave) and replication position",
             loading=True, since="0.1.0"),
        _row("SLOWLOG", "Inspect the commands that took 10 ms or more on this node", arity=-2, loading=True),
        _row("SLOWLOG|GET [count]", "Return the newest slow commands, 10 by default"),
        _row("SLOWLOG|LEN", "Count the recorded slow commands"),
        _row("SLOWLOG|RESET", "Clear the recorded slow commands"),
        _row("TIME", "Return this node's Unix time as seconds and microseconds", loading=True, since="0.1.0"),
    ),
    "cluster": (
        _row("CLUSTER subcommand [arg [arg ...]]", "Always fails, because kvnode does not implement Redis Cluster",
             loading=True),
        _row("READONLY", "Serve this connection's reads from this node's data, which may be stale", loading=True,
             sets_mode=True, since="0.1.0"),
        _row("READWRITE", "Make this connection's reads linearizable again", loading=True, sets_mode=True,
             since="0.1.0"),
    ),
    "scripting": (
        _row("SCRIPT", "Manage Lua scripts", arity=-2, loading=True),
        _row("SCRIPT|EXISTS sha1 [sha1 ...]", "Check which scripts EVALSHA can run"),
        _row("SCRIPT|FLUSH [ASYNC|SYNC]", "Remove all loaded scripts and this connection's cached scripts"),
        _row("SCRIPT|LOAD script", "Store a script on every node and return its SHA1"),
    ),
    "transactions": (
        _row("MULTI", "Start a transaction; later commands are queued until EXEC", loading=True, not_queued=True,
             controls_transaction=True),
        _row("EXEC", "Run the queued commands atomically, unless a watched key has changed", loading=True,
             not_queued=True, controls_transaction=True),
        _row("DISCARD", "Abort the transaction and drop its queued commands", loading=True, not_queued=True,
             controls_transaction=True),
        _row("WATCH key [key ...]", "Make the next EXEC abort if any of these keys changes", not_queued=True,
             controls_transaction=True),
        _row("UNWATCH", "Stop watching all keys", loading=True, controls_transaction=True),
    ),
    "generic": (
        _row("OBJECT", "Inspect a key's metadata, for compatibility with Redis", arity=-2, loading=True),
        _row("WAIT numreplicas:int timeout:int",
             "Wait until numreplicas other nodes have fsynced this connection's last write", no_multi=True,
             waits_for_replicas=True, since="0.1.0"),
    ),
}
"""The declarations by group."""
# fmt: on
