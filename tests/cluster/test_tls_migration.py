"""Tests turning TLS on and replacing the CA in a running cluster."""

from __future__ import annotations

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from tests.certificates import Authority
from tests.cluster.harness import Cluster, eventually


def count_until(stop, client, key):
    number = 0
    while not stop.wait(0.002):
        number += 1
        assert client.incr(key) == number
        assert int(client.get(key)) == number
    return number


def test_no_request_fails_while_tls_is_turned_on_and_the_ca_is_replaced(tmp_path):
    old, new, both = Authority(tmp_path / "old"), Authority(tmp_path / "new"), tmp_path / "both.pem"
    both.write_bytes(old.ca_file.read_bytes() + new.ca_file.read_bytes())
    settings = {id: {} for id in "ABC"}
    stop = threading.Event()

    def change(options_of):
        before = {id: cluster.log_text(id).count("TLS reloaded") for id in cluster.ids}
        for id in cluster.ids:
            settings[id] |= options_of(id)
            lines = [f"{name} = {json.dumps(value)}\n" for name, value in settings[id].items()]
            (tmp_path / f"{id}.toml").write_text("".join(lines))
        eventually(lambda: all(cluster.log_text(id).count("TLS reloaded") > before[id] for id in before), "a reload")

    def field(name):
        return [cluster.info(id, "security")[name] for id in cluster.ids]

    with closing(Cluster(tmp_path / "cluster")) as cluster, ThreadPoolExecutor() as pool:
        for id in cluster.ids:
            (tmp_path / f"{id}.toml").touch()
            cluster.launch(id, config=tmp_path / f"{id}.toml")
        cluster.wait_for_leader()
        cluster.wait_until_all_vote()
        counters = [pool.submit(count_until, stop, cluster.client(id), id) for id in cluster.ids]
        try:
            modes = {"tls_clients": "optional", "tls_peers": "accept", "tls_ca_file": str(both)}
            change(lambda id: old.node_options(id) | modes)
            assert field("plain_peer_links") == [12] * 3
            change(lambda id: {"tls_peers": "dial"})
            eventually(lambda: field("plain_peer_links") == [0] * 3, "no link is plain")
            eventually(lambda: min(field("tls_handshakes")) >= 12, "all links use TLS")
            change(lambda id: new.node_options(id) | {"tls_peers": "required", "tls_ca_file": str(both)})
            eventually(lambda: min(field("tls_handshakes")) >= 24, "all links are replaced")
            change(lambda id: {"tls_ca_file": str(new.ca_file)})
        finally:
            stop.set()
        assert all(counter.result() for counter in counters)
        cluster.wait_until_equal()
