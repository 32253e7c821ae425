"""Helpers for the tests of USAGE and `kvnode usage`."""

import json

HOSTILE_NAMES = {
    b'<img src=x onerror="alert(1)">': '<img src=x onerror="alert(1)">',
    b"\x1b[2J\x07\r\nnext\x00": r"\x1b[2J\x07\x0d\x0anext\x00",
    b"\xff\xfe": r"\xff\xfe",
    rb"\xff\xfe": r"\\xff\\xfe",
    "größe\u202e\u009b".encode(): r"größe\xe2\x80\xae\xc2\x9b",
    b"w" * 900 + b"a": "w" * 100,
    b"w" * 900 + b"b": "w" * 100,
}
"""Names, each with the start of the text that stands for it."""


def ask_usage(client):
    """Return the report of a new census, in a small_cluster."""
    return json.loads(client.wait_for("USAGE 0"))


def observe(client, *commands):
    """Run the commands between two reports, and return the queues of the second by name."""
    ask_usage(client)
    for command in commands:
        assert not isinstance(reply := client.wait_for(command), str), reply
    client.host.cluster.run(2000)
    return {row["name"]: row for row in ask_usage(client)["queues"]}
