"""Runs generated requests of every data command, and checks that each uses only the keys that it declares.

The keys are named like keywords and counts, and most requests are mutated, so that a handler which parses its arguments
differently from its key finder is caught. Scripts are left out, because each call in a script is checked on its own.
"""

from __future__ import annotations

from random import Random

import pytest

from kvnode.access.targets import NO_ACCESS, READS, WRITES, all_keys_access, sole_key_access
from kvnode.net.replies import encode
from kvnode.reply import CommandError
from kvnode.store.command_table import resolve
from kvnode.store.database import Database
from kvnode.store.execution.spec import WRITE
from kvnode.store.expiries import Expiries
from tests.checker.commands import ROWS, CommandGenerator
from tests.support.every_command import keys_used
from tests.support.forms import size
from tests.support.key_space import plain
from tests.support.leader import Leader

DATA_COMMANDS = [spec for spec in ROWS if spec.evaluate is not None and spec.group != "scripting"]
KEYS = b"a b 1 2 STREAMS store GET BY WEIGHTS LEFT COUNT".split()
MISSING_KEY = b"missing"
MUTATIONS = [
    *([word] for word in (*KEYS, b"streams", b"STORE", b"get", b"0", b"3", b"+1", b"01", b"-1", b" 1", b"1_0", b"")),
    *map(bytes.split, (b"STORE b", b"GET *", b"get #", b"by *", b"BY nosort", b"GET *->5", b"LIMIT 0 1", b"ALPHA")),
    *map(bytes.split, (b"GROUP STREAMS STREAMS", b"COUNT 1", b"DB 1", b"REPLACE", b"SET u8 0 1", b"OVERFLOW SAT")),
]
VALUES = {
    "string": ["SET {key} {secret}"],
    "counter": ["SET {key} 5"],
    "hash": ["HSET {key} 5 5 {secret} {secret}", "HEXPIRE {key} 1000 FIELDS 1 5"],
    "list": ["RPUSH {key} {secret} 5 a 1 {secret}"],
    "set": ["SADD {key} 5 a 1 {secret}"],
    "sorted-set": ["ZADD {key} 0 {secret} 0 5 1 a 6 1"],
    "geo": ["GEOADD {key} 1 1 {secret} 1 2 5 2 1 a"],
    "hyperloglog": ["PFADD {key} {secret}"],
    "stream": [
        "XADD {key} 5-1 field {secret}",
        "XGROUP CREATE {key} 5 0",
        "XREADGROUP GROUP 5 5 STREAMS {key} >",
        "XADD {key} 7 field {secret}",
    ],
}
"""The commands that create a value of each type."""
EXAMPLES = [
    "ZREMRANGEBYLEX a - +",
    "SORT a BY * GET * ALPHA STORE b",
    "SORT a ALPHA STORE b STORE store",
    "XCLAIM a 5 5 0 5-1",
    "XAUTOCLAIM a 5 5 0 0",
    "XREAD COUNT 1 STREAMS STREAMS a 0 0",
    "XREADGROUP GROUP 5 STREAMS STREAMS STREAMS a > >",
    "XSETID a 9",
    "GEORADIUS a 1 1 500 km STORE b",
    "GEORADIUS a 1 1 500 km STORE b STOREDIST store",
    "GEORADIUSBYMEMBER a 5 500 km STORE b",
    "GEOSEARCHSTORE b a FROMMEMBER 5 BYRADIUS 500 km",
    "ZREMRANGEBYSCORE a 0 1",
    "COPY a a DB 1",
    "MOVE a 1",
    "LREM a 0 5",
    "LINSERT a BEFORE 5 6",
    "RENAMENX a missing",
    "MSETNX missing 5",
    "SETNX missing 5",
    "DELIFEQ 1 5",
    "HINCRBY a 5 1",
    *(f"{name} a 9 FIELDS 1 5" for name in ("HEXPIRE", "HEXPIREAT", "HPEXPIRE", "HPEXPIREAT")),
    *(f"{start} FIELDS 1 5" for start in ("HPERSIST a", "HGETDEL a", "HGETEX a EX 9")),
]
"""Valid requests that generation rarely produces. They are run as they are, and mutated."""


def secret_of(key):
    return b"secret-of-%b." % key


def populated(group):
    """Return a store whose keys have the group's type, or various types if the group has none."""
    leader = Leader()
    if group in ("string", "bitmap"):
        types = ["string", "string", "counter"]
    else:
        types = [group] if group in VALUES else ["list", "set", "counter", "string", "sorted-set", "hash", "stream"]
    for number, key in enumerate(KEYS):
        for line in VALUES[types[number % len(types)]]:
            reply = leader.execute(*line.format(key=key.decode(), secret=secret_of(key).decode()).split())
            assert not isinstance(reply, CommandError)
        if number % 2:
            leader.execute("EXPIRE", key, 1000)
    leader.commit()
    return leader


def requests_of(spec, dump):
    random = Random(spec.name)
    generator = CommandGenerator(random, b"")
    generator.keys = [*KEYS, MISSING_KEY]
    examples = [line.encode().split() for line in EXAMPLES if line.split()[0] == spec.name]
    if spec.name == "RESTORE":
        examples = [[b"RESTORE", b"a", b"0", dump, b"REPLACE"]]
    yield from examples
    start = 1 + spec.name.count("|")
    has_variable_targets = spec.more_keys is not None or spec.name in ("SET", "BITFIELD", "SORT_RO")
    for _ in range(size(60, 60, long=300) if has_variable_targets else size(25, 25, long=50)):
        args = list(random.choice(examples)) if examples and random.random() < 0.5 else generator.valid(spec)
        args[0] = random.choice((args[0], args[0].lower()))
        for _ in range(random.choice((0, 0, 1, 1, 2))):
            at = random.randint(start, len(args))
            args[at : at + random.randrange(2)] = random.choice(MUTATIONS) if random.random() < 0.9 else []
        try:
            resolve(args)
        except CommandError:
            continue
        yield args


@pytest.fixture
def looked_up(monkeypatch):
    """Collect every key whose value or expiry time is looked up, in any database."""
    keys = set()
    for class_, name in ((Database, "get"), (Expiries, "time_of")):

        def record(self, key, original=getattr(class_, name)):  # noqa: B008 - This binds the method before the patch.
            keys.add(key)
            return original(self, key)

        monkeypatch.setattr(class_, name, record)
    return keys


def run(leader, args):
    """Return the encoded reply, and the keys that the request changed. The changes stay uncommitted."""
    leader.keyspace.random.seed(0)
    reply = encode(leader.execute(*args), 3)
    batch = leader.keyspace.journal.open
    return reply, set() if batch is None else set(KEYS) if batch.changes_all else set(batch.changed)


def values_of(leader, keys):
    databases = leader.keyspace.databases.values()
    return [(key, plain(db.get(key))) for key in sorted(keys) for db in databases if db.get(key) is not None]


@pytest.fixture(scope="module")
def dump():
    return populated("string").execute("DUMP", "1")


@pytest.mark.parametrize("spec", DATA_COMMANDS, ids=lambda spec: spec.name)
def test_a_command_uses_only_the_keys_that_it_declares(spec, looked_up, dump):
    full, bare = populated(spec.group), populated(spec.group)
    has_read = has_changed = False
    for args in requests_of(spec, dump):
        used, to_all = keys_used(spec, args), all_keys_access(spec, args)
        declared = {key for key, _ in used}
        readable = {key for key, access in used if access & READS}
        writable = {key for key, access in used if access & WRITES}
        if (most := sole_key_access(spec)) != NO_ACCESS:
            assert (declared, to_all, used[0][1] | most) == ({args[1]}, NO_ACCESS, most), args
        if (wait := spec.wait_of(args)) is not None:
            assert {demand.key for demand in wait.demands}.union((wait.question or [])[1:]) <= readable, args

        looked_up.clear()
        reply, changed = run(full, args)
        has_read |= bool(looked_up)
        has_changed |= bool(changed)
        assert to_all != NO_ACCESS or looked_up <= declared, args
        assert to_all == WRITES or changed <= writable, args
        values = values_of(full, changed)
        for key in () if to_all == READS else set(KEYS) - readable:
            copies = [value for holder, value in values if holder != key]
            assert secret_of(key) not in reply + repr(copies).encode(), args
        full.evaluation.roll_back(logged=True)

        # The same request must have the same result in a store that has only the declared keys.
        if to_all == NO_ACCESS:
            bare.execute("DEL", *(key for key in KEYS if key not in declared))
            bare.log()
            assert (*run(bare, args), values_of(bare, changed)) == (reply, changed, values), args
        else:
            run(bare, args)  # A rollback reorders elements, so both stores need the same history.
        bare.evaluation.roll_back(logged=True)

    assert has_read or not declared, "no request got as far as a key"
    assert has_changed == (spec.kind is WRITE and spec.group != "pubsub"), "no request had an effect"
