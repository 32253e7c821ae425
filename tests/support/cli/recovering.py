"""Runs `kvnode recover` in this process, so that a test can act between its steps."""

import re
import shlex
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvclient.migration.servers.server import Server
from tests.support.cli.running import output_of

UNDO = "--undo", "flush", "--yes"
COMPACTING = {"retain_bytes": 0, "checkpoint_min_bytes": 4096}
ASK = "--on-conflict", "ask"
LARGE = [b"%06d" % number * 200 for number in range(2000)]


def recover(*words, code=0):
    return output_of("recover", *words, code=code)


def commands_in(output):
    return [shlex.split(line) for line in re.findall(r"^  kvnode recover (.*)", output, re.MULTILINE)]


def seq_of(client):
    return client.info("raft")["commit_seq"]


def saved(pattern):
    return sorted(Path("state").glob(f"kvnode/recover/*/{pattern}"))


def write_keys(client, *names):
    """The name of a key starts with its kind."""
    for name in names:
        if name.startswith("string"):
            client.set(name, "old")
        else:
            client.rpush(name, *(LARGE if name.startswith("large") else ["old"]))


@contextmanager
def at_transaction(word, act):
    """Call `act` in place of sending the first transaction that contains `word`. It gets the function that sends."""
    exchange, acts = Server.exchange, [act]

    def intercept(server, db, commands, bytes_max=None):
        if acts and commands[-1].endswith(b"EXEC\r\n") and any(word in each for each in commands):
            return acts.pop()(lambda: exchange(server, db, commands))
        return exchange(server, db, commands, bytes_max)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Server, "exchange", intercept)
        yield
    assert not acts


def interrupt(send):
    send()
    raise KeyboardInterrupt


def compact(tools, client):
    last_seq = seq_of(client)

    def is_gone():
        client.set("filler", "x" * 5000)
        tools.sleep(1)
        return client.info("everything")["earliest_restorable_seq"] > last_seq

    tools.cluster.run_until(is_gone, ms_max=600_000)
    client.delete("filler")
