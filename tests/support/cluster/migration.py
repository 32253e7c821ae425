"""Redis servers, sample data and an independent snapshot, for the tests of `kvclient import` and `kvclient export`."""

from __future__ import annotations

import json
import os
import select
import shutil
import socket
import socketserver
import subprocess
from contextlib import contextmanager, suppress
from itertools import cycle
from threading import Thread

import pytest
import redis

from tests.support.cluster.harness import HOST, eventually, free_ports, node_environment, program

FAR_MS = 4_102_444_800_123
BINARY = bytes(range(256))


class Redis:
    def __init__(self, port, **options):
        self.port, self.url = port, f"redis://{HOST}:{port}"
        self._options = options

    def client(self, db=0):
        return raw(HOST, self.port, db=db, **self._options)


def raw(host, port, **options):
    """A client that returns replies as they are."""
    client = redis.Redis(host, port, protocol=2, socket_timeout=60, **options)
    client.response_callbacks.clear()
    return client


@contextmanager
def redis_server(directory, *arguments, name="redis-server", port=None, **client_options):
    if shutil.which(name) is None:
        pytest.skip(f"{name} is not installed")
    port = port or free_ports(1)[0]
    settings = ["--port", str(port), "--bind", HOST, "--save", "", "--enable-debug-command", "yes", *arguments]
    process = subprocess.Popen([name, *settings], cwd=directory, stdout=subprocess.DEVNULL)

    def accepts():
        assert process.poll() is None, f"{name} did not start"
        with suppress(OSError), socket.create_connection((HOST, port)):
            return True

    try:
        eventually(accepts, f"{name} listens")
        yield Redis(port, **client_options)
    finally:
        process.kill()
        process.wait()


@contextmanager
def losing_replies(port, pattern):
    """Yield the port of a proxy that hangs up instead of returning some EXEC replies, and a list of those."""
    lost, turns = [], cycle(pattern)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            is_doomed, tail = False, b""
            with socket.create_connection((HOST, port)) as server, suppress(OSError):
                while True:
                    ready = select.select([self.request, server], [], [])[0][0]
                    if not (data := ready.recv(1 << 20)):
                        return
                    if ready is self.request:
                        tail = (tail + data)[-10:]
                        is_doomed = tail == b"$4\r\nEXEC\r\n" and next(turns)
                        server.sendall(data)
                    elif not is_doomed:
                        self.request.sendall(data)
                    elif b"*" in data:  # The replies before that of EXEC are +QUEUED.
                        lost.append(data)
                        return

    with socketserver.ThreadingTCPServer((HOST, free_ports(1)[0]), Handler) as proxy:
        Thread(target=proxy.serve_forever, args=(0.01,)).start()
        try:
            yield proxy.server_address[1], lost
        finally:
            proxy.shutdown()


def start(*arguments, preexec_fn=None, stdin=None, **variables):
    environment = {name: value for name, value in node_environment().items() if not name.startswith("KVCLIENT_")}
    command = [*program("kvclient"), *map(os.fspath, arguments)]
    pipes = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(command, env=environment | variables, preexec_fn=preexec_fn, **pipes)


def finish(process):
    """Return the exit code, the summary of --json (or else the output) and standard error."""
    output, errors = process.communicate(timeout=180)
    assert b"Traceback" not in errors, errors.decode()
    return process.returncode, json.loads(output) if output.startswith(b"{") else output.decode(), errors.decode()


def kvclient(*arguments, **variables):
    return finish(start(*arguments, **variables))


def nodes(cluster, *ids):
    return "--node", ",".join("{}:{}".format(*cluster.address(id)) for id in ids or cluster.ids)


def fill(server):
    """Create every type, small and large, and streams in every state."""
    pipeline = server.client().pipeline(transaction=False)
    do = pipeline.execute_command
    for key, value in ((b"", b"empty key"), (b"empty value", b""), (BINARY, BINARY), (b"number", b"007")):
        do("SET", key, value)
    do("SET", "expiring", "v", "PXAT", FAR_MS)
    do("SET", "large string", BINARY * 9000, "PXAT", FAR_MS)
    scores = ["inf", "-inf", "0.1", "0.30000000000000004", "1.7976931348623157e308", "5e-324", "9007199254740993"]
    for name, count in (("small", 7), ("large", 2500)):
        members = [b"%d\xff\r\n" % number for number in range(count)]
        do("RPUSH", f"{name} list", *members, b"", members[0])
        do("SADD", f"{name} set", *members)
        do("HSET", f"{name} hash", *(word for member in members for word in (member, member[::-1])))
        do("ZADD", f"{name} zset", *(word for n, member in enumerate(members) for word in (scores[n % 7], member)))
        do("PEXPIREAT", f"{name} list", FAR_MS + 1)
    do("RPUSH", "large elements", *(bytes([number]) * 700_000 for number in range(3)))

    do("XGROUP", "CREATE", "never used", "g", "$", "MKSTREAM")
    do("XADD", "no groups", "MAXLEN", "0", "5-5", "f", "v")
    for key, count in (("deleted", 9), ("trimmed", 9), ("emptied", 9), ("long", 1300)):
        for number in range(1, count + 1):
            do("XADD", key, f"{number}-1", "f", number, "f", BINARY[:9])
        do("XGROUP", "CREATE", key, "workers", "0")
        do("XGROUP", "CREATE", key, b"\xff", "3-0")
        do("XGROUP", "CREATE", key, "-", "$")
        do("XGROUP", "CREATECONSUMER", key, "workers", "idle")
        do("XREADGROUP", "GROUP", "workers", "ann", "COUNT", count - 1, "STREAMS", key, ">")
        do("XREADGROUP", "GROUP", b"\xff", "bob", "STREAMS", key, ">")
        do("XCLAIM", key, "workers", "cy", 0, "2-1", "7-1", "TIME", 1_600_000_000_123, "RETRYCOUNT", 7)
        do("XACK", key, "workers", "4-1")
    do("XDEL", "deleted", "1-1", "5-1", "9-1")
    do("XTRIM", "trimmed", "MAXLEN", 4)
    do("XTRIM", "emptied", "MAXLEN", 0)
    do("XTRIM", "long", "MAXLEN", 700)
    do("XDEL", "long", "1000-1")
    do("PEXPIREAT", "long", FAR_MS)
    pipeline.execute()
    server.client(1).execute_command("SET", "result", "1")
    server.client(15).execute_command("RPUSH", "small list", "another")


def snapshot(client_of, databases=(0, 1, 15)):
    """Read everything without the code under test. `client_of(db)` returns a raw client."""
    found = {}
    for db in databases:
        do = client_of(db).execute_command
        for key in do("KEYS", "*"):
            type = do("TYPE", key)
            found[db, key] = type, do("PEXPIRETIME", key), _value(do, key, type)
    return found


def library(name, result):
    """Return the code of a library with one function of the same name."""
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)".encode()


def libraries(client):
    listed = map(_pairs, client.execute_command("FUNCTION", "LIST", "WITHCODE"))
    return {each[b"library_name"]: each[b"library_code"] for each in listed}


def _pairs(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _hash(do, key):
    """A field with a TTL has a pair of its value and its expiry time."""
    found = _pairs(do("HGETALL", key))
    with suppress(redis.ResponseError):  # Older servers lack the command.
        times = zip(found, do("HPEXPIRETIME", key, "FIELDS", len(found), *found), strict=True)
        return found | {field: (found[field], ms) for field, ms in times if ms != -1}
    return found


def _value(do, key, type):
    if type == b"stream":
        stream = _pairs(do("XINFO", "STREAM", key, "FULL", "COUNT", 0))
        groups = [_pairs(group) for group in stream[b"groups"]]
        for group in groups:
            del group[b"lag"]  # Versions derive it differently.
            group.pop(b"nacked-count", None)  # Only Redis 8.8 has it.
            group[b"consumers"] = [(each[b"name"], each[b"pending"]) for each in map(_pairs, group[b"consumers"])]
        kept = (b"length", b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"entries")
        return [stream[name] for name in kept], groups
    return {
        b"string": lambda: do("GET", key),
        b"list": lambda: do("LRANGE", key, 0, -1),
        b"set": lambda: sorted(do("SMEMBERS", key)),
        b"hash": lambda: _hash(do, key),
        b"zset": lambda: {m: float(s) for m, s in _pairs(do("ZRANGE", key, 0, -1, "WITHSCORES")).items()},
    }[type]()
