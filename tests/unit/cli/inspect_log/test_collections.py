"""Tests that checkpoints, backups, restores and the log tools handle lists, sets, sorted sets and streams."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.log.files import REAL
from kvnode.log.record import encode
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from kvnode.node.peers.record_validation import find_damage
from kvnode.store.digest import digest
from kvnode.store.keyspace import KEY_EFFECTS
from kvnode.store.types.registry import TYPES
from kvnode.store.view import View
from kvnode.versions import SUPPORTED
from tests.support.cli.compacted_logs import compact, objects
from tests.support.cli.key_states import SOON, run, state
from tests.support.cli.small_logs import TIME, append, entries, inspect, open_or_make
from tests.support.leader import Leader, drain

BEFORE = f"""RPUSH l a b c b d; LPUSH l z; SADD s b a c; ZADD z 2.5 b -inf a 3 c 1 d; PEXPIREAT z {TIME + 1}
    XADD x 1-0 f v; XADD x 2-0 f w g ;; XADD x 3-0 f x; XADD x 4-0 f y; XGROUP CREATE x workers 0
    XGROUP CREATE x gone $; XREADGROUP GROUP workers ann COUNT 3 STREAMS x >; XGROUP CREATE empty idle $ MKSTREAM"""
AFTER = """LPOP l; RPOP l; LSET l 0 first; LREM l 0 b; SREM s c; ZREM z c; XACK x workers 1-0; XTRIM x MAXLEN 3
    XDEL x 4-0; XCLAIM x workers bob 0 3-0; XGROUP CREATECONSUMER x gone eve; XGROUP DELCONSUMER x gone eve
    XGROUP SETID x gone 0; XREADGROUP GROUP gone joe STREAMS x >; ZREMRANGEBYSCORE z 0 2
    XGROUP DESTROY x gone; XSETID x 9-0; RENAME x moved"""
STATE = [
    "empty stream {} last 0-0 groups {idle last 0-0 consumers 0 pending 0}",
    "l list {first; c}",
    'moved stream {2-0 f w g ";"; 3-0 f x} last 9-0 groups {workers last 3-0 consumers 2 pending 2}',
    "s set {a; b}",
    f"z zset {{-inf a; 2.5 b}}  expires {SOON}",
]


class History:
    """A data directory with the log of BEFORE, a checkpoint, and the log of AFTER, all in database `number`."""

    def __init__(self, directory: Path, number: int) -> None:
        self.data, self.number = directory, number
        leader, log = Leader(version=SUPPORTED), open_or_make(directory, 1 << 20)
        leader.keyspace.now_ms = TIME
        append(log, ["VERSION", SUPPORTED])
        append(log, *self._run(leader, BEFORE))
        append(log, ["CHECKPOINT"])
        self.checkpoint_seq = log.last_seq
        log.seal()
        append(log, *self._run(leader, AFTER))
        self.last_seq = log.last_seq
        log.close()
        make_checkpoint(REAL, directory, self.checkpoint_seq)
        self.digest = drain(digest(View(leader.keyspace)))
        self.lines = [f"IN {number} {line}" if number else line for line in STATE]

    def _run(self, leader: Leader, commands: str) -> list:
        leader.keyspace.select(self.number)
        for command in commands.replace("\n", "; ").split("; "):
            assert not isinstance(reply := leader.ask(*command.split()), str), (command, reply)
        leader.keyspace.select(0)
        logged = leader.commit()
        assert find_damage(encode(0, 1, 1, 0, 0, logged).raw) is None
        return logged


@pytest.fixture(params=[0, 9])
def history(request, tmp_path):
    return History(tmp_path / "A", request.param)


def test_the_listing_names_the_operands_of_every_effect(history):
    effects = [effect for entry in objects(history.data)[1:] for effect in entry.get("effects", [entry])]
    effects.remove(next(effect for effect in effects if effect["verb"] == "CHECKPOINT"))
    assert {effect["verb"] for effect in effects} == KEY_EFFECTS.keys() - {
        *TYPES["string"].effects,
        *TYPES["hash"].effects,
        "PERSIST",
        "EVICT",
        "EMPTY",
        "RENAMED",
    }
    assert all("key" in effect and effect.get("db", 0) == history.number for effect in effects)
    shown = [" ".join(words[3:]) for words in entries(inspect(history.data, "--key", "s", "--db", history.number))]
    assert [line.removeprefix("IN 9 ") for line in shown] == ["SADD s b a c", "SREM s c"]


def test_the_state_shows_each_type(history):
    assert state(history.data, history.last_seq)[:-1] == history.lines
    _, list_, stream, set_, zset = objects(history.data, "--state-at", history.last_seq)
    db = {"db": history.number} if history.number else {}
    assert list_ == db | {"key": "l", "type": "list", "elements": ["first", "c"]}
    assert set_ == db | {"key": "s", "type": "set", "members": ["a", "b"]}
    assert (zset["type"], zset["members"], zset["deadline_ms"]) == ("zset", [["-inf", "a"], ["2.5", "b"]], TIME + 1)
    assert stream == db | {
        "key": "moved",
        "type": "stream",
        "entries": [{"id": "2-0", "fields": [["f", "w"], ["g", ";"]]}, {"id": "3-0", "fields": [["f", "x"]]}],
        "last_id": "9-0",
        "entries_added": 4,
        "max_deleted_id": "4-0",
        "groups": [
            {
                "group": "workers",
                "last_id": "3-0",
                "entries_read": 3,
                "consumers": [{"consumer": "ann", "seen_ms": TIME}, {"consumer": "bob", "seen_ms": TIME}],
                "pending": [
                    {"id": "2-0", "consumer": "ann", "delivered_ms": TIME, "deliveries": 1},
                    {"id": "3-0", "consumer": "bob", "delivered_ms": TIME, "deliveries": 2},
                ],
            }
        ],
    }


def test_the_history_of_a_key_starts_with_its_value_in_the_checkpoint(history):
    data = compact(history.data)
    assert "l list {z; a; b; c; b; d}" in inspect(data, "--key", "l").stdout
    stream = objects(data, "--key", "x")[0]
    assert (stream["checkpoint_seq"], len(stream["entries"])) == (history.checkpoint_seq, 4)
    assert [(group["group"], len(group["pending"])) for group in stream["groups"]] == [("gone", 0), ("workers", 3)]


def test_backup_and_restore_keep_each_type(history, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "has 5 keys" in run("verify", history.data).stdout
    assert history.digest in run("backup", history.data, "state").stdout
    assert history.digest in run("backup", "--with-log", compact(history.data), "log").stdout
    member = ("--cluster", "A=127.0.0.1:1", "--cluster-name", "second", "--id", "A")
    for backup in ("state", "log"):
        assert history.digest in run("verify", backup).stdout
        assert history.digest in run("restore", backup, *member, "--data", f"from-{backup}").stdout
        assert state(Path(f"from-{backup}"), history.last_seq)[:-1] == history.lines
