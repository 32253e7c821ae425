"""What `kvnode config` shows before it declares a cache."""

import re
from itertools import product

import pytest

from kvnode.admin.errors import Failure
from tests.support.node.caching import fill, pipeline
from tests.support.node.secured import load_users


def run(tools, command):
    return " ".join(tools.run(command).split())


def test_the_preview_counts_the_keys_and_names_queues_and_locks(tools):
    client = tools.cluster.client("A")
    fill(client, "page:", 1500, 10)
    pipeline(client, ["RPUSH jobs\x1b 1", "SADD rq:queues x", "SET lock:1 1", "SET page:blocks 1"])
    client.ask("SET :1:django.contrib.sessions.cacheTOKEN 1")
    assert "covers no existing key" in run(tools, "config set cache_keys page:")
    tools.cluster.client("C").send("SELECT 3", "BLPOP empty 0")
    text = run(tools, "config set cache_keys page:*")
    assert text.startswith("The cache would cover 1,501 of 1,505 keys (")
    assert "look like" not in text
    assert "maxmemory is not set" in text
    text = run(tools, "config set cache_databases 0,3 maxmemory 1GiB --yes")
    assert r'can be lost: "jobs\x1b", "rq:queues", "empty" (database 3).' in text
    assert "To keep them, set cache_exempt_keys '*.session* lock*'" in text
    assert "maxmemory is not set" not in text
    assert "Clients of C wait for queues" in run(tools, "status")
    assert "cover 4 of" in run(tools, "config set cache_exempt_keys page:* --yes")
    assert "cover 1,505 of" in run(tools, "config unset cache_exempt_keys --yes")
    assert "cover" not in run(tools, "config unset cache_keys cache_databases")


def test_the_preview_describes_each_prefix_and_type_whatever_its_name(tools):
    client = tools.cluster.client("A")
    pipeline(client, [f"SET app:page:user{chr(97 + n % 26)}x:{n} 1 EX 100" for n in range(3000)])
    pipeline(client, [f"SET app:auth:{letter * 32} 1 EX 100" for letter in "xyz"])
    pipeline(client, ["SET app:busy:1 1", "SET app:busy:2 1 EX 100", "SADD app:tags:1 a", "SADD app:tags:2 a"])
    text = run(tools, "config set cache_keys app:*")
    assert re.search(r' 0 "app:auth:\*" string 3 0% [^"]+ "app:auth:[xyz]{12}\.\.\."', text)
    assert '! 0 "app:busy:*" string 2 50% ' in text
    assert '! 0 "app:tags:*" set 2 100% ' in text
    assert "3 of the covered keys are not a string with a TTL" in text
    assert "Symfony" in text
    text = run(tools, "config set cache_policy volatile-random")
    assert ("!" in text, "Symfony" in text) == (False, False)
    assert "INFO says noeviction" in text
    assert "eviction is not random" in text
    assert "cover 3,007 of" in run(tools, "config unset cache_policy")


def test_many_prefixes_are_merged_and_every_key_is_counted(tools):
    words = ["".join(letters) for letters in product("ghijklmnop", repeat=3)]
    pipeline(tools.cluster.client("A"), [f"SET {word}:{each}:x 1" for word in words[:450] for each in "gh"])
    assert '! 0 "*" string 900 100% ' in run(tools, "config set cache_databases 0")


@pytest.mark.parametrize("words", ["maxmemory_policy volatile-lru", "cache_databases 0 cache_policy volatile-lru"])
def test_a_script_needs_yes_to_cover_what_may_be_the_data_of_a_queue_that_stays(tools, words):
    jobs = [(f"SET tasks:job:{n} data EX 100", f"ZADD tasks:due {n} {n}") for n in range(100)]
    pipeline(tools.cluster.client("A"), [each for job in jobs for each in job])
    assert 'because they have no TTL: "tasks:due"' in " ".join(tools.refused(f"config set {words}").split())
    assert '0 "tasks:job:*" string 100 0% ' in run(tools, f"config set {words} --yes")


def test_a_script_does_not_drop_the_exemption_of_a_held_lock(tools):
    tools.cluster.client("A").ask("SET lock:1 held")
    tools.run("config set cache_databases 0 cache_exempt_keys *lock*,a*")
    text = " ".join(tools.refused("config set cache_exempt_keys a*,b*").split())
    assert "replaces the old one, and so drops '*lock*'" in text
    assert "set cache_exempt_keys 'a* b* lock*'" in text


@pytest.mark.parametrize("change", ["set cache_exempt_keys a*", "unset cache_exempt_keys"])
def test_a_script_needs_yes_to_drop_an_exemption_while_no_lock_is_held(tools, change):
    tools.run("config set cache_databases 0 cache_exempt_keys *lock*")
    tools.run("config set cache_databases 1 cache_exempt_keys *lock*,a*")
    assert "pass --yes" in tools.refused(f"config {change}")
    tools.run(f"config {change} --yes")


def test_a_script_can_unset_the_exemptions_together_with_the_cache(tools):
    tools.run("config set cache_databases 0 cache_exempt_keys *lock*")
    assert "--yes" not in tools.run("config unset cache_databases cache_exempt_keys")


def test_a_bad_or_declined_declaration_changes_nothing(tools, monkeypatch):
    def decline(question, *, yes):
        raise Failure("nothing was changed")

    assert "use cache_databases" in tools.refused("config set cache_keys *")
    assert "'cache:* views/*'" in tools.refused("config set cache_keys a:* b:*")
    monkeypatch.setattr("kvnode.cli.cluster.config_cache.ask_on_terminal", decline)
    assert "would cover 0 of 0 keys" in tools.refused("config set cache_databases 0", code=1)


def test_the_preview_starts_over_at_the_next_leader(tools):
    fill(tools.cluster.client("A"), "page:", 1500, 10)
    tools.when_sent("CACHEKEYS\r\n$2\r\n50", lambda *_: tools.cluster.crash("A"))
    assert "1,500 of 1,500 keys" in run(tools, "config set cache_keys page:*")
    assert tools.cluster.leader != "A"


@pytest.mark.parametrize(("ids", "counter"), [("BCA", "A"), ("C", "C")], ids=["load balancer", "tunnel"])
def test_one_member_counts_all_parts_behind_a_single_address(tools, ids, counter):
    def note_later_parts(id, data):
        if b"CACHEKEYS" in data and b"CACHEKEYS\r\n$1\r\n0" not in data:
            asked.add(id)

    fill(tools.cluster.client("A"), "page:", 1500, 10)
    tools.cluster.client("C").send("BLPOP empty 0")
    asked, tools.hidden, tools.on_send = set(), set("ABC"), note_later_parts
    text = run(tools, f"config set cache_databases 0 --yes --node {tools.tunnel('entrance:1', ids)}")
    assert asked == {counter}
    assert "1,500 of 1,500 keys" in text
    assert 'can be lost: "empty"' in text


def test_a_restricted_user_is_refused_at_once(tools):
    load_users(tools.cluster, b"user default on nopass ~shop:* +@all")
    assert "pass another --user" in tools.refused("config set cache_databases 0")
    assert tools.waited_s < 1
