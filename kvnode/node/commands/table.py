"""Adds the session commands to the command table, and dispatches them to their handlers."""

from __future__ import annotations

from typing import Final

from kvnode import versions
from kvnode.node.commands import (
    acl,
    archive_claims,
    cache_preview,
    changes,
    clients,
    cluster_config,
    cluster_protocol,
    command_docs,
    connection,
    diagnostics,
    discovery,
    failover,
    members,
    pubsub,
    scripts,
    sentinel,
    server,
    tools,
    tracking,
    user_changes,
)
from kvnode.node.commands.host import WORDS_MAX, Host
from kvnode.node.sessions.placeholders import PLACEHOLDER
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Reply
from kvnode.store.command_table import all_commands, register
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import Command, CommandSpec, declare, declared_in


def _container(name: str, group: str, summary: str, flags: str = "", version: int = 0) -> CommandSpec:
    """Categories in `flags` apply to the container and its HELP, but not to its other subcommands."""
    return declare(name, f"session loading {flags}".strip(), summary, arity=-2, group=group, version=version)


def _transaction(syntax: str, summary: str, flags: str) -> CommandSpec:
    return declare(syntax, f"session not_queued controls_transaction {flags}", summary, group="transactions")


register(
    *declared_in("connection", connection, clients, discovery, tracking),
    *declared_in("server", acl, user_changes, server, diagnostics, command_docs, failover, members),
    *declared_in("server", cluster_config, cache_preview),
    *declared_in("generic", changes),
    *declared_in("scripting", scripts),
    *declared_in("server", tools, archive_claims),
    *declared_in("pubsub", pubsub),
    *declared_in("sentinel", sentinel),
    *declared_in("cluster", cluster_protocol),
    # The remaining commands have no handler of their own.
    PLACEHOLDER,
    _container("ACL", "server", "Inspect and change the users", "@none"),
    _container("CLIENT", "connection", "Inspect and manage this node's client connections"),
    _container("CLUSTER", "cluster", "Describe the cluster as one shard, if cluster_protocol is on", "@none"),
    _container("CONFIG", "server", "Read or change settings", "retryable @none"),
    _container("DEBUG", "server", "Inspect this node for testing and debugging", "retryable @admin @dangerous"),
    _container("FUNCTION", "scripting", "Manage libraries of Lua functions", version=versions.FUNCTIONS),
    _container("LATENCY", "server", "Inspect slow commands and slow fsyncs on this node", "@none"),
    _container("MEMBER", "server", "Add or remove a member of the cluster", "@none"),
    _container("MEMORY", "server", "Inspect this node's memory usage", "retryable @none"),
    _container("MODULE", "server", "List the modules, for compatibility with Redis", "retryable @none"),
    _container("OBJECT", "generic", "Inspect a key's metadata, for compatibility with Redis", "retryable"),
    _container("PUBSUB", "pubsub", "Inspect the channels and subscribers of the whole cluster", "retryable @none"),
    _container("SCRIPT", "scripting", "Manage Lua scripts"),
    _container(
        "SENTINEL", "sentinel", "Find the leader and the other members with the Redis Sentinel protocol", "@none"
    ),
    _container("SLOWLOG", "server", "Inspect the commands that were slow on this node", "@none"),
    _container("XGROUP", "stream", "Manage a stream's consumer groups"),
    _container("XINFO", "stream", "Inspect a stream, its consumer groups and their consumers", "retryable"),
    _transaction("MULTI", "Start a transaction; later commands are queued until EXEC", "loading fast"),
    _transaction("EXEC", "Run the queued commands atomically, unless a watched key has changed", "loading"),
    _transaction("DISCARD", "Abort the transaction and drop its queued commands", "loading fast"),
    _transaction("WATCH key [key ...]", "Make the next EXEC abort if any of these keys changes", "fast (RO)"),
    declare(
        "WAIT numreplicas:int timeout:int",
        "session no_multi waits_for_replicas @connection",
        "Wait until numreplicas other nodes have fsynced this connection's last write",
        group="generic",
    ),
    declare(
        "WAITAOF numlocal:int numreplicas:int timeout:int",
        "session no_multi waits_for_replicas @connection",
        "Like WAIT, and with a numlocal of 1 also wait for the leader's fsync; return both counts",
        group="generic",
        version=versions.REDIS_7_4,
    ),
)
register(*[command_docs.help_for(command) for command in all_commands() if command.subcommands])

COMMANDS: Final = all_commands()
"""The complete table, sorted by name."""

LIST_WORDS_MAX: Final = 32 * 1024
"""Maximum arguments of the following commands, which do little work for each name in a list."""
_TAKE_LISTS: Final = (
    *("ACL|DRYRUN", "CLIENT|LIST", "CLIENT|TRACKING", "COMMAND|DOCS", "COMMAND|GETKEYS", "COMMAND|GETKEYSANDFLAGS"),
    *("COMMAND|INFO", "LATENCY|HISTOGRAM", "PUBSUB|NUMSUB", "PUBSUB|SHARDNUMSUB", "SCRIPT|EXISTS"),
)


def answer(host: Host, session: Session, spec: CommandSpec, command: Command) -> Reply | LongCommand:
    """Run a session command and return its reply, `connection.NOTHING` or `connection.LATER`. Raises CommandError."""
    limit = LIST_WORDS_MAX if len(command) > WORDS_MAX and spec.name in _TAKE_LISTS else WORDS_MAX
    if len(command) > limit and not spec.name.endswith("SUBSCRIBE"):
        name = spec.name.lower()
        raise CommandError(f"ERR too many arguments for '{name}' command ({len(command)}, the limit is {limit})")
    if spec.group == "sentinel":
        session.info.uses_sentinel = True
    reply: Reply | LongCommand = spec.answer(host, session, command)
    return reply
