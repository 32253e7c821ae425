"""The ACL categories of commands. They equal Redis 7.0's, or those of the closest relative if Redis lacks a command."""

from __future__ import annotations

from typing import Final

from kvnode.store.execution.spec import READ, SESSION, CommandSpec

CATEGORIES: Final = (
    *("keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo"),
    *("stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting"),
)
"""Redis 7.0's categories, in its order."""


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


OTHER_REDIS_COMMANDS: Final = _names(
    """
    asking bgrewriteaof client|capa client|import-source
    clusterscan cluster|addslots cluster|addslotsrange cluster|bumpepoch
    cluster|cancelslotmigrations cluster|count-failure-reports cluster|countkeysinslot cluster|delslots
    cluster|delslotsrange cluster|failover cluster|flushslot cluster|flushslots cluster|forget cluster|getkeysinslot
    cluster|getslotmigrations cluster|help cluster|info cluster|keyslot cluster|links cluster|meet cluster|migrateslots
    cluster|migration cluster|myid cluster|myshardid cluster|nodes cluster|replicas cluster|replicate cluster|reset
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|shards cluster|slaves cluster|slot-stats
    cluster|slots cluster|syncslots commandlog commandlog|get commandlog|help commandlog|len commandlog|reset
    config|rewrite digest hexpire hexpireat hexpiretime hgetdel hgetex hotkeys hpersist hpexpire hpexpireat hpexpiretime
    hpttl hsetex httl latency|graph lolwut memory|doctor memory|malloc-stats memory|purge migrate module module|help
    module|list module|load module|loadex module|unload msetex pfdebug pfselftest psync replconf replicaof
    restore-asking script|debug script|show sentinel|config sentinel|debug sentinel|flushconfig
    sentinel|get-primary-addr-by-name sentinel|info-cache sentinel|is-master-down-by-addr
    sentinel|is-primary-down-by-addr sentinel|monitor sentinel|pending-scripts sentinel|primaries sentinel|primary
    sentinel|remove sentinel|reset sentinel|set sentinel|simulate-failure sflush shutdown slaveof swapdb sync trimslots
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim waitaof xackdel xcfgset
    xdelex
    """
)
"""The commands of Redis and Valkey that kvnode lacks. An ACL file that was written for them may name these."""

_FAST: Final = _names(
    """
    APPEND AUTH BITFIELD_RO BZPOPMAX BZPOPMIN DBSIZE DECR DECRBY DELEX DELIFEQ DISCARD ECHO EXISTS EXPIRE EXPIREAT
    EXPIRETIME GET GETBIT GETDEL GETEX GETSET HDEL HELLO HEXISTS HGET HINCRBY HINCRBYFLOAT HLEN HMGET HMSET HSET HSETNX
    HSTRLEN INCR INCRBY INCRBYFLOAT LASTSAVE LLEN LPOP LPUSH LPUSHX MGET MOVE MULTI PERSIST PEXPIRE PEXPIREAT
    PEXPIRETIME PFADD PING PTTL PUBLISH QUIT READONLY READWRITE RENAMENX RESET ROLE RPOP RPUSH RPUSHX SADD SCARD SELECT
    SETNX SISMEMBER SMISMEMBER SMOVE SPOP SPUBLISH SREM STRLEN TIME TOUCH TTL TYPE UNLINK UNWATCH WATCH XACK XADD
    XAUTOCLAIM XCLAIM XDEL XLEN XSETID ZADD ZCARD ZCOUNT ZINCRBY ZLEXCOUNT ZMSCORE ZPOPMAX ZPOPMIN ZRANK ZREM ZREVRANK
    ZSCORE
    """
)
"""Every other command is slow."""

_ADMIN: Final = "admin dangerous"
_BY_GROUP: Final = {
    **{group: group for group in ("string", "bitmap", "hash", "list", "set", "stream", "hyperloglog", "geo")},
    **{group: group for group in ("pubsub", "scripting", "connection")},
    "sorted-set": "sortedset",
    "generic": "keyspace",
    "transactions": "transaction",
}
"""Safety: A command of any other group is administrative unless it is listed below, so that a new one is not open."""

_INSTEAD_OF_GROUP: Final = {
    "": """ACL|CAT ACL|GENPASS ACL|HELP ACL|WHOAMI CLUSTER CONFIG|HELP LATENCY|HELP MEMORY|HELP MEMORY|STATS
    MEMBER|HELP MEMORY|USAGE PUBSUB|HELP SENTINEL|HELP SLOWLOG|HELP TIME""",
    # SENTINEL is administrative in Redis. Here it shares the data port, where applications use it to find the leader.
    "connection": """COMMAND COMMAND|COUNT COMMAND|DOCS COMMAND|GETKEYS COMMAND|GETKEYSANDFLAGS COMMAND|HELP
    COMMAND|INFO COMMAND|LIST READONLY READWRITE SENTINEL|CKQUORUM SENTINEL|GET-MASTER-ADDR-BY-NAME SENTINEL|MASTER
    SENTINEL|MASTERS SENTINEL|MYID SENTINEL|REPLICAS SENTINEL|SENTINELS SENTINEL|SLAVES WAIT""",
    f"connection {_ADMIN}": "CLIENT|KILL CLIENT|LIST CLIENT|NO-EVICT CLIENT|PAUSE CLIENT|UNBLOCK CLIENT|UNPAUSE",
    _ADMIN: "DEBUG",
    "dangerous": "INFO",
    "read dangerous": "CHANGES",  # The history includes deleted values.
    "scripting write": "FUNCTION|DELETE FUNCTION|FLUSH FUNCTION|LOAD FUNCTION|RESTORE",
    "keyspace": "DBSIZE",
    "keyspace dangerous": "FLUSHALL FLUSHDB KEYS RESTORE",
    "set sortedset list dangerous": "SORT SORT_RO",
}
_BY_NAME: Final = {name: categories for categories, names in _INSTEAD_OF_GROUP.items() for name in names.split()}

ONLY_DENIED_BY: Final = {"CHANGES": b"-@blocking"}
"""Safety: CHANGES can block, so this rule denies it. `+@blocking` is meant for queues, and must not reveal all data."""


def categories_of(spec: CommandSpec) -> frozenset[str]:
    """Return the categories of a command or subcommand."""
    by_group = "" if spec.subcommands else _BY_GROUP.get(spec.group, _ADMIN)
    found = _BY_NAME.get(spec.name, by_group).split()
    found.append("fast" if spec.name in _FAST else "slow")
    if spec.kind is not SESSION and spec.group not in ("pubsub", "scripting"):
        found.append("read" if spec.kind is READ else "write")
    if spec.blocks is not None:
        found.append("blocking")
    return frozenset(found)
