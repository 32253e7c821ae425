"""Tests `changes` and `kvclient watch` on real nodes."""

import asyncio
import json
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvclient import AsyncKVClient, CommandError, Compacted, Diverged, KVClient, NotApplied, Timeouts
from kvclient.calls import LINKS_MAX
from kvnode import local_cluster
from tests.support.cluster.checkpoints import SMALL, make_checkpoint
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, STABLE_TIMEOUTS, eventually, program
from tests.support.kvclient.feed import addresses, back_up, compact, restore_in_place, running
from tests.support.releases import release_environment


def keys_of(pages):
    return [change.key for page in pages for change in page.changes]


def next_keys(feed):
    return eventually(lambda: keys_of([next(feed)]), "a change arrives")


def kvclient(cluster, *words):
    return running(cluster, *program("kvclient"), *words)


def test_pages_hold_whole_transactions_from_the_moment_of_the_call(shared):
    with KVClient(addresses(shared), db=2) as client:
        client.set("u:before", 1)
        feed = client.changes("u:", count=1)
        start = feed.cursor
        client.pipeline().set("u:a", b"\xff").set("other", 1).pexpireat("u:a", 2**42).execute()
        client.delete("u:a")
        page = next(feed)
        found = [(each.seq, each.db, each.verb, each.key, each.args) for each in page.changes]
        assert found == [(page.seq, 2, "SET", b"u:a", (b"\xff",)), (page.seq, 2, "EXPIREAT", b"u:a", (2**42,))]
        assert next(feed) == next(client.changes("u:", cursor=f"{page.cursor}\n".encode()))
        client.set("other", 2)
        quiet = next(feed)
        assert (quiet.changes, quiet.seq > page.seq + 1) == ([], True)
        pages = client.changes("u:", cursor=start, follow=False, count=1, keys_only=True)
        assert [change.args for page in pages for change in page.changes] == [()] * 3


def test_waiting_feeds_do_not_block_other_calls(shared):
    async def follow():
        async with AsyncKVClient(addresses(shared)) as client:

            async def first_key(feed):
                return await anext(change.key async for page in feed for change in page.changes)

            feeds = [await client.changes() for _ in range(LINKS_MAX + 1)]
            start = feeds[0].cursor
            *keys, _ = await asyncio.gather(*map(first_key, feeds), client.set("k", 1))
            assert keys == [b"k"] * len(feeds)
            assert keys_of([page async for page in await client.changes(cursor=start, follow=False)]) == [b"k"]

    asyncio.run(follow())


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM], ids=lambda number: number.name)
def test_the_feed_leaves_a_failed_node(cluster, number):
    leader, victim = cluster.wait_for_leader(), cluster.followers()[0]
    with KVClient(addresses(cluster, victim), timeouts=Timeouts(2, 2)) as client, ThreadPoolExecutor() as pool:
        reading = pool.submit(next_keys, client.changes(retry_s=HANG_S))
        cluster.wait_for_info(victim, "clients", blocked_clients=1)
        (cluster.send_signal if number == signal.SIGSTOP else cluster.stop)(victim, number)
        cluster.client(leader).set("k", 1)
        assert reading.result() == [b"k"]


def test_the_feed_leaves_an_isolated_leader():
    with local_cluster(partitions=True, **STABLE_TIMEOUTS) as cluster:
        leader = cluster.leader()
        others = [url for id, url in cluster.urls.items() if id != leader]
        with KVClient([cluster.urls[leader], *others]) as client, KVClient(others) as writer:
            feed = client.changes(retry_s=HANG_S)
            with ThreadPoolExecutor() as pool, cluster.isolate(leader):
                reading = pool.submit(next_keys, feed)
                cluster.leader()
                writer.set("k", 1)
                assert reading.result() == [b"k"]


def test_the_feed_outlasts_the_loss_of_the_quorum_and_of_all_nodes(cluster):
    with KVClient(addresses(cluster), timeouts=Timeouts(1, 1)) as client, ThreadPoolExecutor() as pool:
        impatient = client.changes(retry_s=2)
        reading = pool.submit(next_keys, client.changes(retry_s=4 * HANG_S))
        for ids in ("BC", "A"):
            cluster.kill(*ids)
            with pytest.raises(NotApplied):
                next(impatient)
        started(cluster).client("A").set("k", 1)
        assert reading.result() == next_keys(impatient) == [b"k"]


def test_a_snapshot_continues_after_its_only_address_is_removed(make_cluster):
    cluster = started(make_cluster())
    keys = [b"%03d" % number for number in range(300)]
    with KVClient(addresses(cluster).split(",")[0]) as client:
        client.mset(dict.fromkeys(keys, bytes(10_000)))
        make_checkpoint(cluster)
        feed = client.changes(cursor=0, count=70, follow=False, retry_s=HANG_S)
        pages = [next(feed), next(feed)]
        assert pages[-1].seq == 0
        cluster.remove_member("A")
        first, *found, last = keys_of([*pages, *feed])
        assert (first, sorted(found), last) == (None, keys, None)


def test_the_feed_finds_the_only_upgraded_node(make_cluster):
    cluster = make_cluster()
    cluster.environments = dict.fromkeys("ABC", release_environment("0.3.0"))
    with KVClient(addresses(started(cluster))) as client:
        with pytest.raises(CommandError, match="or newer"):
            client.changes()
        upgraded = cluster.followers()[-1]
        del cluster.environments[upgraded]
        cluster.restart(upgraded)
        feed = client.changes(retry_s=HANG_S)
        client.set("k", 1)
        assert next_keys(feed) == [b"k"]


def test_compacted_needs_every_node_to_lack_the_log(make_cluster):
    cluster = make_cluster(options=SMALL)
    cluster.own_options["C"]["retain_bytes"] = "1024MiB"
    with KVClient(addresses(started(cluster))) as client:
        start = client.changes().cursor
        client.set("k", 1)
        compact(cluster, "AB")
        with pytest.raises(Compacted):
            client.command("CHANGES", start)
        assert keys_of(client.changes("k", cursor=start, follow=False)) == [b"k"]
        cluster.stop("C")  # Otherwise it would keep the log for that reader for a minute.
        cluster.start("C", retain_bytes=SMALL["retain_bytes"])
        compact(cluster)
        with pytest.raises(Compacted, match="oldest seq"):
            next(client.changes(cursor=start))


@pytest.mark.parametrize("with_log", [False, True])
def test_after_a_restore_a_cursor_fails_or_continues_exactly(single, with_log):
    with KVClient(addresses(single)) as client:
        early = client.changes(follow=False).cursor
        client.set("kept", 1)
        if not with_log:
            back_up(single)
        exact = next(client.changes(follow=False))
        client.set("lost", 1)
        late = client.changes(retry_s=HANG_S)
        if with_log:
            back_up(single, "--with-log")
        restore_in_place(single, *(["--until-seq", exact.seq] if with_log else []))
        new = [b"new%d" % number for number in range(5)]
        for key in new:
            with pytest.raises(Diverged):
                next(late)
            client.set(key, 1)
        with pytest.raises(Compacted):
            next(client.changes(cursor=early))
        assert keys_of(client.changes(cursor=exact.cursor, follow=False)) == new
        assert keys_of(client.changes(cursor=0, follow=False)) == [None, b"kept", None, *new]


def test_block_outlasts_the_timeout_in_the_shell(shared):
    with kvclient(shared, "--timeout", "1", "--json", "shell") as shell:
        lines = "CHANGES $ BLOCK 1500\nCLIENT REPLYSEQ ON\nchanges $ block 1\nWATCH k\nCHANGES $ BLOCK 1500\n"
        output, errors = shell.communicate(lines, HANG_S)
    assert (len(re.findall(r'\["\d+-\w+", \[\]\]', output)), errors) == (3, ""), output


def test_watch_prints_readable_lines_through_an_outage_until_ctrl_c(single):
    with kvclient(single, "watch", "u:", "--db", "1") as watch:
        assert watch.stderr.readline().startswith("watching from cursor ")
        single.kill("A")
        assert watch.stderr.readline().startswith("waiting for the cluster: ")
        started(single).client("A").set("u:elsewhere", 1)
        single.client("A", db=1).set(b"u:\xff", "a b\n\x1b")
        assert watch.stdout.readline().endswith('Z db1 SET "u:\\xff" "a b\\n\\x1b"\n')
        single.client("A").flushall()
        assert watch.stdout.readline().endswith(" FLUSHALL\n")
        watch.send_signal(signal.SIGINT)
        assert watch.wait(HANG_S) == 0
        assert re.fullmatch(r"the cluster is available again\ncontinue with --from \d+-\w+\n", watch.stderr.read())


def test_watch_takes_the_database_of_a_url_and_prints_its_cursor_at_sigterm(shared):
    url = f"redis://{shared.host}:{shared.client_ports['A']}/2"
    with kvclient(shared, "watch", "--node", url, "--keys-only") as watch:
        assert watch.stderr.readline().startswith("watching from cursor ")
        for db in (0, 2):
            shared.client("A", db=db).set("k", 1)
        assert watch.stdout.readline().endswith('Z db2 SET "k"\n')
        watch.terminate()
        assert watch.stderr.read().startswith("continue with --from ")


def test_watch_resumes_from_any_json_line_without_loss(shared):
    with kvclient(shared, "watch", "u:", "--json") as watch:
        start = json.loads(watch.stdout.readline())
        shared.client("A").mset({"u:1": b"\xff", "u:2": "b"})
        first, second = (json.loads(watch.stdout.readline()) for _ in range(2))
        assert (first["verb"], first["key"], first["args"]) == ("SET", "u:1", [{"b64": "/w=="}])
        shared.client("A").set("other", 1)
        quiet = json.loads(watch.stdout.readline())
        assert list(start) == list(quiet) == ["cursor"]
        watch.stdout.close()
        assert (watch.wait(HANG_S), watch.stderr.read()) == (0, "")
    shared.client("A").set("u:3", 1)
    for line, key in ((start, "u:1"), (first, "u:1"), (second, "u:3"), (quiet, "u:3")):
        with kvclient(shared, "watch", "u:", "--json", "--from", json.dumps(line["cursor"])) as watch:
            assert json.loads(watch.stdout.readline())["key"] == key


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["user:*"], 2, "not a pattern; use user:\n"),
        (["*"], 2, "omit it"),
        (["a*b", "--from", "x"], 1, 'start with exactly "a*b"'),
        (["--db", "99"], 1, "out of range"),
        (["1-caf14572", "--from", "x"], 1, "looks like a cursor"),
        (["--from", ""], 1, "invalid cursor"),
        (["--from", "999999999"], 1, "DIVERGED"),
    ],
)
def test_watch_explains_wrong_arguments(shared, words, code, text):
    with kvclient(shared, "watch", *words) as watch:
        output, errors = watch.communicate(timeout=HANG_S)
    assert (watch.returncode, output) == (code, "")
    assert text in errors


def test_the_watch_of_transactions_remains_a_usage_error(shared):
    with kvclient(shared, "WATCH", "k") as watch:
        assert watch.wait(HANG_S) == 2
        assert "kvclient shell" in watch.stderr.read()
