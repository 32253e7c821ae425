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
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, Cluster, eventually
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
    "ACL SETUSER watcher@ off +usage +acl|oldlogins +config|cachekeys",
    "MSET cache:page@ v cache:lock@ v",
    "RPUSH emptied@ a b",
    "LTRIM emptied@ 1 0",
    "SET source@ v",
    "RENAME source@ renamed@",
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
    "CONFIG GET cache_databases",
    "CONFIG GET cache_keys",
    "CONFIG GET cache_exempt_keys",
    "MGET cache:page1 cache:lock1 cache:page2 cache:lock2 cache:evicted",
]
CACHES = {
    "named": ["cache_databases", 15, "cache_keys", "cache:*", "cache_exempt_keys", "*:lock*"],
    "allkeys-lru": ["maxmemory_policy", "allkeys-lru", "cache_exempt_keys", "*:lock*"],
    "volatile-ttl": ["maxmemory_policy", "volatile-ttl"],
}
"""Each declaration gets a data directory and an archive of its own. The main samples have the first one."""
CACHE_WRITES = [
    "SET cache:page v",
    "SET cache:timed v PXAT 4102444800000",
    "SET cache:lock v PXAT 4102444800000",
    "SADD cache:tags page",
    "SET order v",
    "SET login v PXAT 4102444800000",
    "HSET index f v",
    "PEXPIREAT index 4102444800001",
]
CACHE_DATABASES = (0, 15)


def changes_after(ask, cursor):
    found = []
    while (page := ask("CHANGES", cursor, "KEYSONLY"))[0] != cursor:
        cursor = page[0]
        found += map(repr, page[1])
    return found


def evict_all(ask):
    """Lower `maxmemory` until the whole cache is evicted. Return the keys that stay, as "DATABASE KEY"."""

    def is_full():
        try:
            ask("SET", "missing", "v", "XX")
        except redis.OutOfMemoryError:
            return True

    ask("CONFIG", "CLUSTERSET", "maxmemory", 1)
    eventually(is_full, "no cache key is left")
    ask("CONFIG", "CLUSTERSET", "maxmemory", "1GiB")
    return all_keys(ask)


def all_keys(ask):
    keys = []
    for number in reversed(CACHE_DATABASES):
        ask("SELECT", number)
        keys += [f"{number} {key.decode()}" for key in ask("KEYS", "*")]
    return sorted(keys)


def run_tool(version, *words):
    return subprocess.check_output([sys.executable, "-m", *words], env=release_environment(version), text=True)


def copy_data(source, target):
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("lock", "reserve", "server.log"))


def write_cache_samples(cluster, version, target, declaration):
    def fill():
        for number in reversed(CACHE_DATABASES):
            ask("SELECT", number)
            for line in CACHE_WRITES:
                ask(*line.split())

    cluster.environments["A"] = release_environment(version)
    ask = raw(*started(cluster).address("A")).execute_command
    ask("CONFIG", "CLUSTERSET", *declaration)
    fill()
    evict_all(ask)
    fill()
    target.mkdir(parents=True)
    run_tool(version, "kvnode", "archive", target / "archive", "--once", "--cluster", cluster.spec)
    copy_data(cluster.data("A"), target / "A")
    contents = {name: cluster.info("A")[name] for name in ("cluster_id", "cluster_version")}
    contents |= {"keys": all_keys(ask), "kept": evict_all(ask)}
    (target / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")


def write_samples(cluster, version, target):
    environment, tool = release_environment(version), partial(run_tool, version)

    def write(number, ask):
        for line in WRITES:
            ask(*shlex.split(line.replace("@", str(number))))

    cluster.environments = dict.fromkeys("AB", environment)
    started(cluster).let_grow()
    cluster.add_member("B")
    write(1, raw(*cluster.address("B")).execute_command)  # The log also has the replies to a follower's writes.
    cluster.remove_member("B")
    ask = raw(*cluster.address("A")).execute_command
    ask("CONFIG", "CLUSTERSET", "maxmemory", "1GiB", "timeout", 1000, *CACHES["named"])
    ask("MEMBER", "REPLACE", "A", cluster.reserve("C"))  # C never starts, so the checkpoint has an open replacement.
    ask("SAVE")
    ask("MEMBER", "REMOVE", "C")
    ask("CONFIG", "CLUSTERSET", "redeliver_extra_keys", "jobs:*")
    ask("CONFIG", "CLUSTERUNSET", "timeout")
    cursors = [ask("CHANGES", "$")[0], ask("CHANGES", 0, "COUNT", 3)[0]]
    ask("SET", "cache:evicted", "v")
    evict_all(ask)
    write(2, ask)
    contents = {
        "cluster_id": cluster.info("A")["cluster_id"],
        "cluster_identity": cluster.info("A")["cluster_identity"],
        "replies": {line: repr(ask(*line.split())) for line in READS},
        "cursors": {cursor.decode(): changes_after(ask, cursor) for cursor in cursors},
        "dumps": {key.decode(): ask("DUMP", key).hex() for key in ask("KEYS", "*1")},
        "function_dump": ask("FUNCTION", "DUMP").hex(),
    }
    copy_data(cluster.data("A"), target / "A")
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
        tool("kvnode", "branch", target / "state.backup", "--data", Path(data, "branch"), "--", shutil.which("true"))
        copy_data(Path(data, "branch"), target / "branch")


def main(version):
    def write(samples, *arguments):
        with TemporaryDirectory() as scratch, closing(Cluster(Path(scratch), "A", {"segment_bytes": 4096})) as cluster:
            samples(cluster, version, *arguments)

    target = ROOT / "tests/formats" / f"release-{version}"
    write(write_samples, target)
    for name, declaration in CACHES.items():
        write(write_cache_samples, target / "caches" / name, declaration)


if __name__ == "__main__":
    main(*sys.argv[1:])
