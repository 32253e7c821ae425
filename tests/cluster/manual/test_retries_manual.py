"""Runs the script and the caller of docs/reference/RETRIES.md through a proxy that loses replies."""

import socket
from contextlib import closing, suppress

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from kvclient import CommandError, KVClient
from tests.support.cluster.fixtures import started
from tests.support.cluster.manual import blocks, with_ports_of
from tests.support.cluster.proxy import READ_BYTES, Proxy

(SCRIPT,) = blocks("docs/reference/RETRIES.md", "lua")
(PROGRAM,) = blocks("docs/reference/RETRIES.md", "python")


class LosingProxy(Proxy):
    """Closes a connection instead of delivering one expected reply."""

    reply_to_lose = None

    def lose(self, reply, then=lambda: None):
        assert self.reply_to_lose is None, "the previous reply was not lost"
        self.reply_to_lose, self._on_loss = reply, then

    def _copy(self, source, target, is_reply):
        with suppress(OSError):
            while data := source.recv(READ_BYTES):
                if is_reply and self.reply_to_lose and data.endswith(self.reply_to_lose):
                    self.reply_to_lose = None
                    self._on_loss()
                    break
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def cluster(make_cluster):
    return started(make_cluster())


@pytest.fixture
def proxy(cluster):
    with closing(LosingProxy(*map(cluster.address, cluster.ids))) as proxy:
        yield proxy
    assert proxy.reply_to_lose is None, "the last reply was not lost"


@pytest.fixture
def caller(cluster, proxy, tmp_path, monkeypatch):
    """Run the page's program, which leaves 100 in balance:7, and return another caller behind the proxy."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "once.lua").write_text(SCRIPT)
    exec(with_ports_of(cluster, PROGRAM), names := {})
    names["caller"].client.close()
    assert names["balance"] == 100
    with KVClient(proxy.address) as client:
        yield names["Caller"](client)


def test_a_write_whose_reply_is_lost_runs_once_even_across_a_failover(cluster, proxy, caller):
    caller.client.rpush("jobs", "first", "second")
    proxy.lose(b"first\r\n")
    assert caller.once("LPOP", "jobs") == b"first"
    assert caller.client.lrange("jobs", 0, -1) == [b"second"]

    leader = cluster.wait_for_leader()
    proxy.lose(b":105\r\n", then=lambda: cluster.kill(leader))
    assert caller.once("INCRBY", "balance:7", 5) == 105
    assert caller.client.get("balance:7") == b"105"
    assert 0 < caller.client.ttl(caller.key) <= 86400


def test_the_automatic_retry_of_a_library_writes_twice_only_without_the_script(proxy):
    with redis.from_url(f"redis://{proxy.address}", retry=Retry(NoBackoff(), 1)) as client:
        proxy.lose(b":100\r\n")
        assert client.incrby("plain", 100) == 200
        proxy.lose(b":100\r\n")
        assert client.eval(SCRIPT, 2, "caller:1", "guarded", 1, "INCRBY", 100) == 100
        assert client.get("guarded") == b"100"


def test_a_delayed_copy_gets_the_first_reply_or_is_refused(caller):
    client = caller.client

    def resend(number, command, key, *arguments):
        return client.eval(SCRIPT, 2, caller.key, key, number, command, *arguments)

    assert caller.once("LPOP", "jobs") is None
    client.rpush("jobs", "a", b"\xff", "c")
    assert resend(1, "LPOP", "jobs") is None
    assert caller.once("LPOP", "jobs", 2) == resend(2, "LPOP", "jobs", 2) == [b"a", b"\xff"]
    with pytest.raises(CommandError, match="STALE"):
        resend(1, "LPOP", "jobs")
    with pytest.raises(CommandError, match="WRONGTYPE"):
        caller.once("INCR", "jobs")
    assert client.lpop("jobs") == b"c"
    with pytest.raises(CommandError, match="WRONGTYPE"):
        resend(3, "INCR", "jobs")
    assert client.get("jobs") is None
