"""Makes a release write its samples in tests/formats. Add its new kinds of data to WRITES, and run this once:

.venv/bin/python -m tests.support.cluster.release_samples VERSION

The release must be in tests/support/releases.py.
"""

import json
import shlex
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, Cluster
from tests.support.cluster.migration import raw
from tests.support.releases import release_environment

MANY = range(1100)  # The removal of this many elements is logged as a range.
WRITES = [
    "SET string@ v PXAT 4102444800000",
    "HSET hash@ f 1 g 2",
    "SADD set@ a b",
    "RPUSH list@ a " + "x " * len(MANY) + "b",
    "LREM list@ 0 x",
    "ZADD zset@ " + " ".join(f"{number} {number}" for number in MANY),
    "ZREMRANGEBYRANK zset@ 2 -1",
    "XADD stream@ 1-1 f v",
    "XGROUP CREATE stream@ workers 0",
    "XREADGROUP GROUP workers ann STREAMS stream@ >",
    "PFADD visitors@ ann bob",
    "GEOADD places@ 13.4 52.5 berlin",
    "COPY hash@ hash@ DB 1",
    "SCRIPT LOAD 'return @'",
    "FUNCTION LOAD \"#!lua name=library@\nredis.register_function('function@', function() return @ end)\"",
    "CONFIG SET notify-keyspace-events Ex",
    "CLIENT PAUSE 1 WRITE",
    "CLIENT UNPAUSE",
    "HSETEX fields@ PXAT 4102444800000 FIELDS 4 early 1 late 2 persisted 3 overwritten 4",
    "HPEXPIREAT fields@ 4102444800001 FIELDS 1 late",
    "HPERSIST fields@ FIELDS 1 persisted",
    "HSET fields@ overwritten 5",
    "HINCRBY fields@ early 1",
    "FUNCTION LOAD \"#!lua name=valkey@\nserver.register_function('valkey@', function() return @ end)\"",
    "ACL SETUSER user@ on >password@ ~hash* &news +hget '(%R~string* +get)'",
    "ACL DELUSER former1",
    "ACL SETUSER former@ off",
]
"""These run before and after the checkpoint, with 1 and 2 in place of @."""
READS = [
    "DEBUG DIGEST",
    "FCALL function1 0",
    "FCALL function2 0",
    "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0",
    "PFCOUNT visitors1 visitors2",
    "GEOPOS places2 berlin",
    "XPENDING stream1 workers",
    "CONFIG GET notify-keyspace-events",
    "HPEXPIRETIME fields1 FIELDS 4 early late persisted overwritten",
    "HPEXPIRETIME fields2 FIELDS 4 early late persisted overwritten",
    "FCALL valkey1 0",
    "FCALL valkey2 0",
    "ACL LIST",
    "CONFIG GET maxmemory",
    "CONFIG GET timeout",
    "CONFIG GET redeliver_extra_keys",
]


def changes_after(ask, cursor):
    found = []
    while (page := ask("CHANGES", cursor, "KEYSONLY"))[0] != cursor:
        cursor = page[0]
        found += map(repr, page[1])
    return found


def write_samples(cluster, version, target):
    environment = release_environment(version)

    def tool(*words):
        return subprocess.check_output([sys.executable, "-m", *words], env=environment, text=True)

    def write(number, ask):
        for line in WRITES:
            ask(*shlex.split(line.replace("@", str(number))))

    cluster.environments = dict.fromkeys("AB", environment)
    started(cluster).let_grow()
    cluster.add_member("B")
    write(1, raw(*cluster.address("B")).execute_command)  # The log also has the replies to a follower's writes.
    cluster.remove_member("B")
    ask = raw(*cluster.address("A")).execute_command
    ask("CONFIG", "CLUSTERSET", "maxmemory", "1GiB", "timeout", 1000)
    ask("MEMBER", "REPLACE", "A", cluster.reserve("C"))  # C never starts, so the checkpoint has an open replacement.
    ask("SAVE")
    ask("MEMBER", "REMOVE", "C")
    ask("CONFIG", "CLUSTERSET", "redeliver_extra_keys", "jobs:*")
    ask("CONFIG", "CLUSTERUNSET", "timeout")
    cursors = [ask("CHANGES", "$")[0], ask("CHANGES", 0, "COUNT", 3)[0]]
    write(2, ask)
    contents = {
        "cluster_id": cluster.info("A")["cluster_id"],
        "cluster_identity": cluster.info("A")["cluster_identity"],
        "replies": {line: repr(ask(*line.split())) for line in READS},
        "cursors": {cursor.decode(): changes_after(ask, cursor) for cursor in cursors},
        "dumps": {key.decode(): ask("DUMP", key).hex() for key in ask("KEYS", "*1")},
        "function_dump": ask("FUNCTION", "DUMP").hex(),
    }
    shutil.copytree(cluster.data("A"), target / "A", ignore=shutil.ignore_patterns("lock", "reserve"))
    lines = tool("kvnode", "inspect-log", target / "A", "--json").splitlines()
    contents["short_entries"] = [line for line in lines if len(line) < 1000]
    tool("kvnode", "backup", target / "state.backup", "--cluster", cluster.spec)
    tool("kvclient", "export", target / "export.jsonl", "--node", "{}:{}".format(*cluster.address("A")))
    tool("kvnode", "archive", target / "archive", "--once", "--cluster", cluster.spec)
    ask("RPUSH", "queue:default", "job")
    contents["pop_seq"] = cluster.info("A")["last_seq"] + 1
    ask("BRPOP", "queue:default", 0)
    (target / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
    tool("kvnode", "backup", target / "with-log.backup", "--with-log", "--cluster", cluster.spec)
    tool("kvnode", "archive", target / "archive", "--once", "--cluster", cluster.spec)
    with TemporaryDirectory() as data:
        shutil.copytree(target / "A", Path(data, "A"))
        tool("kvnode", "restore", target / "state.backup", "--data", data, "--cluster", cluster.spec)
        shutil.copy(Path(data, "cluster.restore"), target)


def main(version):
    with TemporaryDirectory() as scratch, closing(Cluster(Path(scratch), "A", {"segment_bytes": 4096})) as cluster:
        write_samples(cluster, version, ROOT / "tests/formats" / f"release-{version}")


if __name__ == "__main__":
    main(*sys.argv[1:])
