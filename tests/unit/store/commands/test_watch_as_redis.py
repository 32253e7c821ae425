"""Every write command aborts a watching transaction exactly when it does so in Redis, even if it changes nothing."""

import shlex
from dataclasses import replace
from functools import partial

import pytest

from kvnode.node.commands.table import COMMANDS
from kvnode.store.commands.transactions import pack
from kvnode.store.execution.spec import Kind
from kvnode.store.limits import DEFAULT_LIMITS
from tests.support.comparison import NOW_MS
from tests.support.leader import Leader, words
from tests.support.recorded_redis import label_of

REDIS_RELEASE = "8.8"
FUTURE = 4_000_000_000
STATES = (
    "DEL k",
    "SET k 1",
    "SET k ''",
    f"SET k 1 EXAT {FUTURE}",
    "HSET k f 1",
    f"HSET k f 1; EXPIREAT k {FUTURE}",
    f"HSETEX k EXAT {FUTURE} FIELDS 1 f 1",
)
# The key `other` holds "1", which is 49 or 0b00110001. PAYLOAD stands for its DUMP.
WRITES = f"""
    SET k 1; SET k 1 NX; SET k 1 XX; SET k 1 GET; SET k 1 KEEPTTL; SET k 1 EXAT {FUTURE}; SET k 1 EX 0
    SET k 1 PXAT 1; SET k 1 PXAT 1 NX; SET k 1 PXAT 1 XX; SETNX k 1; SETEX k 100 1; PSETEX k 100000 1; GETSET k 1
    GETEX k; GETEX k PERSIST; GETEX k EXAT {FUTURE}; GETEX k PXAT 1; GETDEL k
    MSET k 1 other 1; MSETNX k 1; MSETNX k 1 other 1
    INCR k; DECR k; INCRBY k 0; DECRBY k 0; INCRBYFLOAT k 0; INCRBYFLOAT k inf; INCRBY k {2**63 - 1}
    APPEND k ''; APPEND k 1; SETRANGE k 0 ''; SETRANGE k 5 ''; SETRANGE k 0 1; SETRANGE k 0 2
    SETBIT k 0 0; SETBIT k 7 1; SETBIT k 7 0; SETBIT k 100 0
    BITFIELD k; BITFIELD k GET u8 0; BITFIELD k SET u8 0 49; BITFIELD k SET i8 0 49; BITFIELD k INCRBY u8 0 0
    BITFIELD k INCRBY u8 0 256; BITFIELD k SET u8 8 0; BITFIELD k SET u8 0 1 SET u8 0 49
    BITFIELD k OVERFLOW FAIL INCRBY u8 0 300; BITFIELD k OVERFLOW FAIL INCRBY u8 8 300
    BITFIELD k OVERFLOW SAT INCRBY u1 7 1
    BITOP AND k k; BITOP OR k other; BITOP XOR k missing; BITOP NOT other k
    DEL k; UNLINK k; RENAME k k; RENAME k other; RENAME other k; RENAMENX k k; RENAMENX k other; RENAMENX other k
    COPY k k; COPY other k; COPY other k REPLACE; COPY missing k REPLACE; MOVE k 0; MOVE k 1; COPY other k DB 1
    RESTORE k 0 PAYLOAD; RESTORE k 0 PAYLOAD REPLACE; RESTORE k 1 PAYLOAD ABSTTL REPLACE; RESTORE k 0 bad REPLACE
    EXPIRE k 100; EXPIRE k 0; PEXPIRE k -1; PEXPIRE k 100000 NX; PERSIST k
    EXPIREAT k {FUTURE}; EXPIREAT k {FUTURE} NX; EXPIREAT k {FUTURE} XX; EXPIREAT k {FUTURE} GT; EXPIREAT k {FUTURE} LT
    PEXPIREAT k {FUTURE}000
    HSET k f 1; HMSET k f 1; HSETNX k f 1; HDEL k f; HDEL k missing; HINCRBY k f 0; HINCRBYFLOAT k f 0
    HEXPIRE k 100 NX FIELDS 1 f; HPEXPIRE k 0 FIELDS 1 f; HEXPIREAT k {FUTURE} FIELDS 1 f; HPEXPIREAT k 1 FIELDS 1 g
    HPERSIST k FIELDS 1 f; HGETDEL k FIELDS 1 f; HGETDEL k FIELDS 1 g; HGETEX k FIELDS 1 f; HGETEX k PERSIST FIELDS 1 f
    HGETEX k EXAT {FUTURE} FIELDS 1 f; HSETEX k FNX FIELDS 1 f 1; HSETEX k FXX FIELDS 1 f 1; HSETEX k EX 0 FIELDS 1 f 1
    FLUSHALL; FLUSHDB
"""
COLLECTION_STATES = (
    "DEL k",
    "RPUSH k 1",
    "RPUSH k 1 2 3",
    "SADD k 1",
    "ZADD k 1 a 1 b",
    "PFADD k a",
    "XADD k 1-1 f 1; XADD k 1-2 f 2; XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 1 STREAMS k >",
)
COLLECTION_WRITES = """
    LPUSH k 1; RPUSH k 1; LPUSHX k 1; RPUSHX k 1; LPOP k; RPOP k; LPOP k 0; LSET k 0 1; LSET k 9 1; LTRIM k 1 -1
    LINSERT k BEFORE 1 0; LINSERT k AFTER 9 0; LREM k 0 1; LREM k 0 9; LMPOP 1 k LEFT; BLMPOP 0.001 1 k LEFT
    LMOVE k k LEFT LEFT; LMOVE k other LEFT LEFT; RPOPLPUSH k new; BLMOVE k k LEFT RIGHT 0.001
    BRPOPLPUSH k new 0.001; BLPOP k 0.001; BRPOP k 0.001; SORT k; SORT k STORE other; SORT missing STORE k
    SADD k 1; SADD k 2; SREM k 1; SREM k 2; SPOP k; SPOP k 0; SMOVE k k 1; SMOVE k new 1; SMOVE k new 2
    SUNIONSTORE k k; SINTERSTORE k missing; SDIFFSTORE other k
    ZADD k 1 a; ZADD k 2 a; ZADD k NX 2 a; ZADD k XX 1 c; ZINCRBY k 0 a; ZREM k a; ZREM k c; ZPOPMIN k; ZPOPMAX k 0
    ZMPOP 1 k MIN; BZMPOP 0.001 1 k MIN; BZPOPMIN k 0.001; BZPOPMAX k 0.001; ZRANGESTORE k k 0 -1
    ZREMRANGEBYRANK k 0 0; ZREMRANGEBYRANK k 5 6; ZREMRANGEBYSCORE k 2 3; ZREMRANGEBYLEX k - +
    ZUNIONSTORE k 1 k; ZINTERSTORE k 1 missing; ZDIFFSTORE other 1 k
    XADD k 2-1 f 1; XADD k NOMKSTREAM 2-1 f 1; XDEL k 1-1; XDEL k 9-9; XTRIM k MAXLEN 1; XTRIM k MAXLEN 5
    PFADD k; PFADD k a; PFADD k b; PFMERGE k; PFMERGE new k; GEOADD k 1 1 a; GEOADD k NX 1 1 a; GEORADIUS k 1 1 1 m
    GEORADIUS k 1 1 1 m STORE k; GEORADIUSBYMEMBER k a 1 m STORE other; GEOSEARCHSTORE k k FROMMEMBER a BYRADIUS 1 m
    PUBLISH k 1; SPUBLISH k 1
"""
# Redis does not count these as changes. In kvnode, every logged change of a key does.
STREAM_METADATA_WRITES = """
    XSETID k 5-5; XGROUP CREATE k g2 0; XREADGROUP GROUP g c STREAMS k >; XACK k g 1-1; XCLAIM k g c2 0 1-1
    XAUTOCLAIM k g c2 0 0
"""
NOT_IN_REDIS_7 = {
    "UPD k 1": True,
    "SET k 1 IFEQ 1": True,
    "SET k 1 IFEQ 2": False,
    "DELIFEQ k 2": False,
    "DELEX k IFNE 1": False,
}


def parse(text):
    return [shlex.split(command) for line in text.strip().splitlines() for command in line.split(";")]


def prepare(server, state, command):
    """Put the server into `state` and return the command with the server's own DUMP payload."""
    for setup in parse(f"FLUSHALL; SET other 1; {state}"):
        server.ask(*setup)
    return [server.ask("DUMP", "other") if argument == "PAYLOAD" else argument for argument in command]


def aborts_in_redis(redis, state, command, key):
    command = prepare(redis, state, command)
    before = redis.ask("DUMP", key)
    redis.ask("WATCH", key)
    redis.ask(*command)
    redis.ask("MULTI")
    aborted = redis.ask("EXEC") is None
    # Unlike Redis 8, kvnode and Redis 7 count a key that is created with a past expiry time.
    aborted |= state == "DEL k" and command[:5] == ["SET", key, "1", "PXAT", "1"] and "XX" not in command
    # Redis misses one real change: BITFIELD with OVERFLOW FAIL extends the string. We abort in that case too.
    return aborted or ("FAIL" in command and redis.ask("DUMP", key) != before)


def aborts_in_kvnode(state, command, key):
    leader = Leader()
    leader.keyspace.now_ms = NOW_MS
    command = prepare(leader, state, command)
    leader.evaluation.watches.add(b"watch", [(0, key.encode())], is_first=True)
    leader.ask(*command)
    return not leader.evaluation.watches.take(b"watch")


def test_every_write_command_is_covered():
    """Scripts are left out because they write only through these commands."""
    specs = [(command.name, spec) for command in COMMANDS for spec in (command, *command.subcommands)]
    writes = {name for name, spec in specs if spec.kind is Kind.WRITE and spec.group != "scripting"}
    tested = ";".join([*map(str.strip, (WRITES, COLLECTION_WRITES, STREAM_METADATA_WRITES)), *NOT_IN_REDIS_7])
    assert writes == {command[0] for command in parse(tested)}


@pytest.mark.parametrize("command", parse(STREAM_METADATA_WRITES), ids=" ".join)
def test_a_change_to_a_consumer_group_aborts_watchers(command):
    assert aborts_in_kvnode(COLLECTION_STATES[-1], command, "k")


def aborted_watchers(aborts, states, command):
    """Return, for each state, the keys whose watchers the command aborts."""
    return [" ".join(key for key in ("k", "other") if aborts(state, command, key)) for state in states]


def aborted_in_redis(server, states, command):
    return aborted_watchers(partial(aborts_in_redis, server), states, command)


def test_writes_abort_watchers_as_in_redis(redis):
    differences = []
    for states, writes in ((STATES, WRITES), (COLLECTION_STATES, COLLECTION_WRITES)):
        for command in parse(writes):
            expected = redis.observe(label_of(*command), partial(aborted_in_redis, states=states, command=command))
            found = aborted_watchers(aborts_in_kvnode, states, command)
            for state, theirs, ours in zip(states, expected, found, strict=True):
                if ours != theirs:
                    differences.append(f"{state}; {shlex.join(command)}: Redis aborts {theirs!r}, kvnode {ours!r}")
    assert not differences, "\n".join(differences)


def aborts_after_rollback(state, command, key):
    leader = Leader(replace(DEFAULT_LIMITS, transaction_bytes_max=1 << 20))
    leader.keyspace.now_ms = NOW_MS
    command = prepare(leader, state, command)
    leader.commit()
    leader.evaluation.watches.add(b"watch", [(0, key.encode())], is_first=True)
    too_large = words("SETRANGE", "large", 30_000_000, "x")
    assert "too much data" in leader.ask(*pack(b"", [words(*command), too_large]))
    return not leader.evaluation.watches.take(b"watch")


def test_no_write_aborts_watchers_if_it_is_rolled_back():
    cases = (STATES, WRITES), (COLLECTION_STATES, f"{COLLECTION_WRITES.strip()};{STREAM_METADATA_WRITES.strip()}")
    assert not [
        shlex.join(command)
        for states, writes in cases
        for command in parse(writes)
        if any(aborted_watchers(aborts_after_rollback, states, command))
    ]


@pytest.mark.parametrize(("command", "aborts"), NOT_IN_REDIS_7.items())
def test_conditional_writes_abort_watchers_only_if_the_condition_holds(command, aborts):
    assert aborts_in_kvnode("SET k 1", command.split(), "k") == aborts
