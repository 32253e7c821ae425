"""Random commands of all types must leave a standby equal to the cluster, whatever interrupts the export."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from random import Random
from threading import Event
from types import SimpleNamespace

import pytest
from hiredis import pack_command

from kvclient.migration.standby import exporter
from tests.differential.commands import SequenceGenerator
from tests.differential.differences import rows_to_compare
from tests.differential.replies import read
from tests.support.cluster.checkpoints import SMALL, make_checkpoint
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import eventually
from tests.support.cluster.migration import fill, raw, redis_server
from tests.support.cluster.standby import (
    Export,
    await_event,
    cluster_contents,
    confirm,
    contents,
    ending,
    exporting,
)
from tests.support.forms import size
from tests.support.redis_server import require_redis

FIELD_TTLS = ("HEXPIRE", "HPEXPIRE", "HSETEX", "HGETEX")
STREAM_COMMANDS = (
    *("XADD ? * f v", "XADD ? MAXLEN 4 * f v", "XADD ? * f v", "XTRIM ? MAXLEN 2", "XGROUP CREATE ? g1 0 MKSTREAM"),
    *("XREADGROUP GROUP g1 c1 COUNT 2 STREAMS ? >", "XREADGROUP GROUP g1 c2 STREAMS ? >", "XAUTOCLAIM ? g1 c2 0 0"),
    *("XGROUP DELCONSUMER ? g1 c1", "COPY ? copied REPLACE", "RENAME ? renamed", "COPY renamed ? REPLACE"),
)
LIST_COMMANDS = ("RPUSH ? x y x z x", "LREM ? 2 x", "LREM ? -2 x", "LREM ? 0 y", "LINSERT ? AFTER z w", "LSET ? -2 x")
SEEDS = range(size(20, 300, long=5000))
SEEDS_PER_CASE = 1000
"""On a slow machine, a case with all seeds of the long form would exceed the runner's time limit."""


def server_name(release):
    return "valkey-server" if release == "valkey" else require_redis(release)


def sequence(seed, *, has_field_ttls):
    """The generator rarely leaves a stream with deleted pending entries, or a list with repeats."""
    random = Random(seed)
    commands = SequenceGenerator(random, rows_to_compare()).sequence(30)
    for key, choices in (("events", STREAM_COMMANDS), ("items", LIST_COMMANDS)):
        commands += [line.replace("?", key).encode().split() for line in random.choices(choices, k=4)]
    lacking = () if has_field_ttls else FIELD_TTLS
    return [each for each in commands if not each[0].upper().decode().startswith(lacking)] + [[b"DISCARD"]]


def send(wire, commands):
    wire.send(b"".join(pack_command(tuple(each)) for each in commands))
    for _ in commands:
        read(wire)


@pytest.mark.parametrize("first_seed", SEEDS[::SEEDS_PER_CASE])
@pytest.mark.parametrize("release", ["7.0", "7.4", "8.8", "valkey"])
def test_the_standby_is_equal_after_each_sequence_and_after_each_new_copy(
    single, tmp_path, monkeypatch, release, first_seed
):
    with redis_server(tmp_path, name=server_name(release)) as server, ExitStack() as stack:
        wire, export = stack.enter_context(single.connect("A")), Export(single, server, stack)
        has_field_ttls = export.theirs("COMMAND", "INFO", "HPEXPIREAT") != [None]
        for seed in SEEDS[first_seed : first_seed + SEEDS_PER_CASE]:
            commands = sequence(seed, has_field_ttls=has_field_ttls)
            if release == "8.8":  # It cannot hold a group that claims to have read more than the stream ever had.
                commands = [each for each in commands if b"ENTRIESREAD" not in map(bytes.upper, each)]
            send(wire, commands)
            if seed % 10 == 9:  # A snapshot arrives in other changes than the log, and a page may end anywhere in it.
                monkeypatch.setattr(exporter, "PAGE_CHANGES", 1 + seed % 7)
                make_checkpoint(single)
                export.theirs("FLUSHALL")
                export.theirs("FUNCTION", "FLUSH")
                export = Export(single, server, stack)
            try:
                export.assert_in_step()
            except Exception as error:
                error.add_note(f"Seed {seed}: {commands}")
                raise
        assert export.finish() == (0, [])
        assert contents(server.client) == cluster_contents(single)


def write(cluster, seed, is_stopped, has_field_ttls):
    """Commands that must not be applied twice, and keys that expire or are extended just in time, join the others."""
    random = Random(seed)
    for number in count(1000 * seed):
        with suppress(OSError, AssertionError, EOFError), cluster.connect(random.choice(cluster.ids)) as wire:
            brief, ms = f"brief:{random.randrange(5)}", random.randrange(1, 400)
            own = [f"RPUSH history {number}", "APPEND text x", f"HINCRBY {brief} {number} 1", f"PEXPIRE {brief} {ms}"]
            own += [f"HPEXPIRE {brief} {ms // 2} FIELDS 1 {number}"] * has_field_ttls
            others = [
                each for each in sequence(number, has_field_ttls=has_field_ttls) if b"FLUSH" not in each[0].upper()
            ]
            send(wire, [*(line.encode().split() for line in own), *others])
        if is_stopped.wait(0.02):
            return


@pytest.mark.parametrize("seed", range(size(1, 4, long=30)))
def test_the_standby_ends_equal_after_kills_of_the_tool_the_leader_and_the_target(make_cluster, tmp_path, seed):
    random, release = Random(seed), ("7.0", "7.4")[seed % 2]
    cluster, is_stopped = started(make_cluster(options=SMALL | {"retain_bytes": "64MiB"})), Event()
    persistence = ("--appendonly", "yes") if seed % 4 < 2 else ("--save", "1 1")  # The RDB file is usually behind.
    with ExitStack() as stack, ExitStack() as tool, ExitStack() as target, ThreadPoolExecutor(1) as pool:
        server = target.enter_context(redis_server(tmp_path, *persistence, name=server_name(release)))
        fill(SimpleNamespace(client=lambda db=0: raw(*cluster.address("A"), db=db)))
        writer = pool.submit(write, cluster, seed, is_stopped, release == "7.4")
        stack.callback(is_stopped.set)
        process = tool.enter_context(exporting(cluster, server.url))
        try:
            for fault in random.sample(["tool", "leader", "target"] * 2, 6):
                await_event(process, phase="following")
                time.sleep(random.random())
                if fault == "leader":
                    cluster.restart(cluster.wait_for_leader())
                elif fault == "tool":
                    tool.close()
                    process = tool.enter_context(exporting(cluster, server.url))
                else:
                    target.close()
                    await_event(process, phase="waiting")
                    target.enter_context(
                        redis_server(tmp_path, *persistence, name=server_name(release), port=server.port)
                    )
        finally:
            is_stopped.set()
        writer.result()
        await_event(process, phase="following")
        confirm(process)
        code, summary, errors = ending(process)
        assert (code, summary["ok"]) == (0, True), errors
        eventually(lambda: not server.client().execute_command("KEYS", "brief:*"), "the brief keys expire")
        assert contents(server.client) == cluster_contents(cluster)
        assert server.client().execute_command("LLEN", "history") > 20
