"""The clients keep the connection helpers that earlier releases made public."""

import pytest

from kvclient import requests
from kvclient.wire import pack
from tests.support.kvclient.fake_node import fake_node

pytestmark = pytest.mark.system


@pytest.mark.parametrize("release", ["release_link", "give_back"])
def test_a_held_connection_can_be_used_and_returned(run, release):
    def select_by_hand(client):
        link, request = client.hold(), requests.command("SELECT", 3)
        client.track_state(link, request, link.ask(pack(request.args), 5))
        getattr(client, release)(link)
        return client.db

    with fake_node(lambda _: b"+OK\r\n") as node, pytest.deprecated_call() as caught:
        results = run([node.address], lambda c: c.set("a", 1), select_by_hand, lambda c: c.set("b", 1))
    assert (results[1], node.connections) == (3, 1)
    assert [each.filename for each in caught] == [__file__] * 3


def test_forget_login_stops_using_the_authenticated_connection(run):
    with fake_node(lambda _: b"+OK\r\n") as node, pytest.deprecated_call():
        run([node.address], lambda c: c.command("AUTH", "secret"), lambda c: c.forget_login(), lambda c: c.set("a", 1))
    assert node.connections == 2
