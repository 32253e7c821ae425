"""What `kvnode config` shows before it declares a cache."""

from kvnode.admin.errors import Failure
from tests.support.node.caching import fill, pipeline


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
    assert "To keep them, set cache_exempt_keys '*lock* *session*'" in text
    assert "maxmemory is not set" not in text
    assert "Clients of C wait for queues" in run(tools, "status")
    assert "cover 4 of" in run(tools, "config set cache_exempt_keys page:* --yes")
    assert "cover 1,505 of" in run(tools, "config unset cache_exempt_keys --yes")
    assert "cover" not in run(tools, "config unset cache_keys cache_databases")


def test_a_script_does_not_drop_the_exemption_of_a_held_lock(tools):
    tools.cluster.client("A").ask("SET lock:1 held")
    tools.run("config set cache_databases 0 cache_exempt_keys *lock*,a*")
    text = " ".join(tools.refused("config set cache_exempt_keys a*,b*").split())
    assert "replaces the old one, and so drops '*lock*'" in text
    assert "set cache_exempt_keys 'a* b* *lock*'" in text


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
