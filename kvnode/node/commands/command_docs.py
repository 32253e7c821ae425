"""Answers COMMAND, its subcommands and the HELP of each container from the command table.

redis-cli builds its hints and help from COMMAND DOCS, and some clients take key positions from COMMAND.
"""

from __future__ import annotations

from typing import Final

from kvnode.access.categories import CATEGORIES, categories_of
from kvnode.access.key_flags import flagged_keys
from kvnode.node.commands.command_flags import flags_of, key_positions_of
from kvnode.node.commands.host import Host
from kvnode.node.sessions.session import Session
from kvnode.reply import CommandError, Members, Reply, Status
from kvnode.store.command_table import all_commands, find_full, try_resolve
from kvnode.store.execution.arguments import keyword, syntax_error
from kvnode.store.execution.spec import Command, CommandSpec, command, declare
from kvnode.store.execution.syntax import Arg
from kvnode.store.glob import matcher
from kvnode.store.limits import DEFAULT_LIMITS
from kvnode.versions import RELEASE

ROWS_MAX: Final = 512
"""Limits the reply of COMMAND INFO. It exceeds the size of the table, so only repeated names can reach it."""
EVERY_COMMAND: Final = "O(N) for N commands"

ADDED_BY: Final = {
    "0.1.0": """APPEND CLIENT COMMAND CONFIG DBSIZE DEBUG DECR DECRBY DEL ECHO EXISTS FLUSHALL FLUSHDB GET GETDEL GETSET
    HELLO INCR INCRBY INFO KEYS MGET MSET PING QUIT RANGE READONLY READWRITE RESET ROLE SCAN SELECT SET SETNX STRLEN
    TIME TYPE UPD WAIT""",
    "0.2.0": """AUTH BGSAVE BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS CLUSTER CONFIG|RESETSTAT CONFIG|SET COPY DELEX
    DELIFEQ DISCARD DUMP EVAL EVALSHA EVALSHA_RO EVAL_RO EXEC EXPIRE EXPIREAT EXPIRETIME GETBIT GETEX GETRANGE HDEL
    HEXISTS HGET HGETALL HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HRANDFIELD HSCAN HSET HSETNX HSTRLEN HVALS
    INCRBYFLOAT LASTSAVE LATENCY LCS MEMORY MOVE MSETNX MULTI OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PSETEX PTTL
    RANDOMKEY RENAME RENAMENX RESTORE SCRIPT SETBIT SETEX SETRANGE SLOWLOG SUBSTR TOUCH TTL UNLINK UNWATCH WATCH""",
    "0.3.0": """ACL BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN FAILOVER LINDEX LINSERT LLEN LMOVE
    LMPOP LPOP LPOS LPUSH LPUSHX LRANGE LREM LSET LTRIM MONITOR PSUBSCRIBE PUBLISH PUBSUB PUNSUBSCRIBE RPOP RPOPLPUSH
    RPUSH RPUSHX SADD SCARD SDIFF SDIFFSTORE SENTINEL SINTER SINTERCARD SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE
    SORT SORT_RO SPOP SPUBLISH SRANDMEMBER SREM SSCAN SSUBSCRIBE SUBSCRIBE SUNION SUNIONSTORE SUNSUBSCRIBE UNSUBSCRIBE
    XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE XSETID XTRIM ZADD
    ZCARD ZCOUNT ZDIFF ZDIFFSTORE ZINCRBY ZINTER ZINTERCARD ZINTERSTORE ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN
    ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE ZRANK ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE
    ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION ZUNIONSTORE""",
    "0.4.0": """CHANGES CLIENT|CACHING CLIENT|GETREDIR CLIENT|MEMBERS CLIENT|PAUSE CLIENT|TRACKING CLIENT|TRACKINGINFO
    CLIENT|UNPAUSE FCALL FCALL_RO FUNCTION GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER
    GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GEOSEARCHSTORE MEMBER PFADD PFCOUNT PFMERGE SAVE SCRIPT|KILL""",
    "0.5.0": """ACL|IMPORT ACL|ORIGINS ASKING BACKUP CLUSTER|HELP CLUSTER|INFO CLUSTER|KEYSLOT CLUSTER|MYID
    CLUSTER|MYSHARDID CLUSTER|NODES CLUSTER|REPLICAS CLUSTER|SHARDS CLUSTER|SLAVES CLUSTER|SLOTS CONFIG|CLUSTERSET
    CONFIG|CLUSTERUNSET CONFIG|ORIGINS HEXPIRE HEXPIREAT HEXPIRETIME HGETDEL HGETEX HPERSIST HPEXPIRE HPEXPIREAT
    HPEXPIRETIME HPTTL HSETEX HTTL MEMBER|REPLACE MODULE RELAY UPGRADE WAITAOF""",
    "0.6.0": "ACL|OLDLOGINS CONFIG|CACHEKEYS USAGE",
}
"""The commands that each release added. A subcommand that is not listed came with its container."""
_SINCE: Final = {name: release for release, names in ADDED_BY.items() for name in names.split()}


@command("COMMAND|COUNT", "session loading @connection", "Count the supported commands")
def count(host: Host, session: Session, args: Command) -> Reply:
    return len(all_commands())


@command(
    "COMMAND|GETKEYS command [arg [arg ...]]",
    "session loading @connection",
    "Return the arguments of a command that are keys",
)
def keys(host: Host, session: Session, args: Command) -> Reply:
    return [key for run, _ in _flagged_keys(args[2:]) for key in run]


@command(
    "COMMAND|GETKEYSANDFLAGS command [arg [arg ...]]",
    "session loading @connection",
    "Return the keys of a command, and what it does with each",
)
def keys_and_flags(host: Host, session: Session, args: Command) -> Reply:
    return [[key, Members(list(map(Status, flags.split())))] for run, flags in _flagged_keys(args[2:]) for key in run]


def _flagged_keys(request: Command) -> list[tuple[list[bytes], str]]:
    if find_full(request[0]) is None:
        raise CommandError("ERR Invalid command specified")
    if (spec := try_resolve(request)) is None:
        raise CommandError("ERR Invalid number of arguments specified for command")
    found = flagged_keys(spec, request)
    if not found and not spec.runs_script:
        raise CommandError("ERR The command has no key arguments")
    return found


@command(
    "COMMAND|DOCS [command-name [command-name ...]]",
    "session loading @connection",
    "Return the summary and syntax of commands",
    complexity=EVERY_COMMAND,
)
def docs(host: Host, session: Session, args: Command) -> Reply:
    """Unknown names are left out."""
    wanted = args[2:]
    specs = {spec.name: spec for name in wanted if (spec := find_full(name))}.values() if wanted else all_commands()
    return {spec.name.lower(): _docs_of(spec) for spec in specs}


def _docs_of(spec: CommandSpec) -> Reply:
    reply: dict[Reply, Reply] = {
        "summary": spec.summary,
        "since": _SINCE.get(spec.name) or _SINCE.get(spec.name.partition("|")[0], RELEASE),
        "group": spec.group,
        "complexity": spec.complexity,
    }
    if spec.arguments:
        reply["arguments"] = [_docs_of_argument(arg) for arg in spec.arguments]
    if spec.subcommands:
        reply["subcommands"] = {each.name.lower(): _docs_of(each) for each in spec.subcommands}
    return reply


def _docs_of_argument(arg: Arg) -> Reply:
    reply: dict[Reply, Reply] = {"name": arg.name, "type": arg.type}
    if arg.type == "key":
        reply["key_spec_index"] = 0
    if arg.token is not None:
        reply["token"] = arg.token
    if flags := _flags(optional=arg.optional, multiple=arg.multiple):
        reply["flags"] = flags
    if arg.arguments:
        reply["arguments"] = [_docs_of_argument(inner) for inner in arg.arguments]
    return reply


@command("COMMAND", "session loading retryable @connection", "Describe the supported commands", arity=-1)
@command(
    "COMMAND|INFO [command-name [command-name ...]]",
    "session loading @connection",
    "Return the arity, flags, key positions and ACL categories of commands",
    complexity=EVERY_COMMAND,
)
def info(host: Host, session: Session, args: Command) -> Reply:
    """An unknown name gives null."""
    specs = [find_full(name) for name in args[2:]] if args[2:] else all_commands()
    if sum(1 + len(spec.subcommands) for spec in specs if spec is not None) > ROWS_MAX:
        raise CommandError(f"ERR too many commands requested (the limit is {ROWS_MAX}, including subcommands)")
    return [None if spec is None else _info_of(spec) for spec in specs]


def _info_of(spec: CommandSpec) -> Reply:
    """The two empty arrays are the tips and the key specifications."""
    flags: list[Reply] = [Status(flag) for flag in flags_of(spec)]
    found = categories_of(spec)
    categories: list[Reply] = [Status(f"@{category}") for category in CATEGORIES if category in found]
    subcommands = [_info_of(each) for each in spec.subcommands]
    return [spec.name.lower(), spec.arity, flags, *key_positions_of(spec), categories, [], [], subcommands]


def _flags(**flags: bool) -> Reply:
    return [Status(flag) for flag, is_set in flags.items() if is_set]


@command(
    "COMMAND|LIST [FILTERBY <MODULE module-name|ACLCAT category|PATTERN pattern>]",
    "session loading @connection",
    "List the names of the supported commands",
    complexity=EVERY_COMMAND,
)
def names(host: Host, session: Session, args: Command) -> Reply:
    options = args[2:]
    every = {spec.name.lower(): spec for each in all_commands() for spec in (each, *each.subcommands)}
    if not options:
        return list[Reply](every)
    kind = keyword(options[1]) if len(options) == 3 and keyword(options[0]) == b"FILTERBY" else b""
    if kind not in (b"MODULE", b"ACLCAT", b"PATTERN"):
        raise syntax_error()
    if kind == b"MODULE":
        return []  # No command comes from a module.
    if kind == b"ACLCAT":
        category = keyword(options[2]).lower().decode("latin-1")
        return [name for name, spec in every.items() if category in categories_of(spec)]
    DEFAULT_LIMITS.check_pattern(options[2])
    matches = matcher(options[2].lower())
    return [name for name in every if matches(name.encode())]


def help_for(container: CommandSpec) -> CommandSpec:
    """Declare a container's HELP, which lists the syntax and summary of each subcommand."""
    name, group, categories = container.name, container.group, container.categories

    def answer(host: Host, session: Session, args: Command) -> Reply:
        lines = [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
        for spec in (*container.subcommands, help_):
            lines += [f"{spec.name.partition('|')[2]} {spec.usage}".rstrip(), f"    {spec.summary}."]
        return [Status(line) for line in lines]

    summary = f"List the subcommands of {name}"
    help_ = declare(f"{name}|HELP", "session loading", summary, group=group, categories=categories, answer=answer)
    return help_
