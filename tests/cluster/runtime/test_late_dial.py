"""Tests a real leader whose dial both connects and times out while it runs a script."""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.support.certificates import Authority


@pytest.mark.parametrize("transport", ["plain", "tls"])
def test_a_peer_port_that_starts_accepting_during_a_script_is_dialed_again(make_cluster, tmp_path, transport):
    cluster = make_cluster(options={"script_time_max_ms": 3000})
    if transport == "tls":
        cluster.with_tls(Authority(tmp_path))
    cluster.start()
    leader = cluster.wait_for_leader()
    cluster.wait_until_all_vote()
    client, down = cluster.client(leader, **cluster.credentials), cluster.followers()[0]
    cluster.kill(down)
    with socket.create_server(cluster.peer_address(down), backlog=0) as port, ThreadPoolExecutor() as pool:
        time.sleep(0.6)  # The first dial fills the backlog, so the others get no answer.
        script = pool.submit(client.eval, "while true do end", 0)
        time.sleep(0.2)
        port.listen(100)
        with pytest.raises(redis.ResponseError, match="script_time_max_ms"):
            script.result()
        assert client.set("key", "value")
    cluster.start(down)
    cluster.wait_until_equal()
    assert leader in cluster.running
