"""Tests that the log tools, backups and restores keep the databases apart, and do not treat channels as keys."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.log.files import REAL
from kvnode.node.checkpoint_builder.fold import make_checkpoint
from kvnode.store.digest import digest
from kvnode.store.keyspace import KeySpace
from kvnode.store.view import View
from tests.support.cli.compacted_logs import compact, objects
from tests.support.cli.key_states import SOON, run, state
from tests.support.cli.small_logs import TIME, append, entries, first_words, inspect, open_or_make
from tests.support.leader import drain

LOG = [
    ["VERSION", 2],
    ["SET", b"k", b"zero"],
    ["IN", 1, ["SET", b"k", b"one"]],
    ["TX", [["IN", 15, ["HSET", b"k", b"f", b"v"]], ["IN", 15, ["EXPIREAT", b"k", TIME + 1]], ["PUBLISH", b"k", b"m"]]],
    ["CHECKPOINT"],
    ["IN", 15, ["RENAME", b"k", b"new"]],
    ["SPUBLISH", b"k", b"m"],
    ["IN", 1, ["FLUSHDB"]],
    ["IN", 2, ["SET", b"other", b"two"]],
]
AT_5 = ["k zero", "IN 1 k one", f"IN 15 k {{f v}}  expires {SOON}", "# 3 keys at seq 5"]
AT_9 = ["k zero", "IN 2 other two", f"IN 15 new {{f v}}  expires {SOON}", "# 3 keys at seq 9"]


def make(directory: Path, log_entries: list = LOG) -> Path:
    """Write one record for each entry, and the checkpoint at seq 5."""
    log = open_or_make(directory)
    for entry in log_entries:
        append(log, entry)
        if entry == ["CHECKPOINT"]:
            log.seal()
    log.close()
    make_checkpoint(REAL, directory, 5)
    return directory


def test_the_listing_names_the_database(tmp_path):
    data = make(tmp_path / "A")
    assert [" ".join(words[3:]) for words in entries(inspect(data, "--from", 2, "--to", 4))] == [
        "SET k zero",
        "IN 1 SET k one",
        f"TX IN 15 HSET k f v; IN 15 EXPIREAT k {SOON}; PUBLISH k m",
    ]
    zero, one, transaction = objects(data, "--from", 2, "--to", 4)
    assert zero == {"seq": 2, "term": 1, "time_ms": TIME, "verb": "SET", "key": "k", "value": "zero"}
    assert one == zero | {"seq": 3, "db": 1, "value": "one"}
    assert transaction["effects"][1:] == [
        {"db": 15, "verb": "EXPIREAT", "key": "k", "deadline_ms": TIME + 1},
        {"verb": "PUBLISH", "channel": "k", "message": "m"},
    ]


@pytest.mark.parametrize(
    ("options", "seqs"),
    [
        ("--db 0", "2 10 11"),
        ("--db 1", "3 8 11"),
        ("--key k", "2 3 4 6 8 10 11"),
        ("--key k --db 0", "2 10 11"),
        ("--key new --db 15", "6 11"),
        ("--verb set", "2 3 9"),
        ("--verb in", "3 4 6 8 9"),
        ("--verb flushdb --db 1", "8"),
        ("--verb publish", "4"),
        ("--verb publish --key k", ""),
    ],
)
def test_filters(tmp_path, options, seqs):
    data = make(tmp_path / "A", [*LOG, ["FLUSHDB"], ["FLUSHALL"]])
    assert first_words(inspect(data, *options.split())) == seqs.split()


@pytest.mark.parametrize("options", ["--db 16", "--db -1", "--db x", "--db 0 --segments"])
def test_invalid_use_of_db_is_refused(tmp_path, options):
    result = inspect(make(tmp_path / "A"), *options.split())
    assert result.exit_code == 2
    assert "--db" in result.stderr


def test_the_state_lists_the_databases_in_order(tmp_path):
    data = make(tmp_path / "A")
    assert state(data, 4)[:3] == AT_5[:3]
    assert (state(data, 5), state(data, 9)) == (AT_5, AT_9)
    assert state(data, 5, "--db", "0") == ["k zero", "# 1 key at seq 5"]
    assert objects(data, "--state-at", 5, "--key", "k", "--db", 1) == [{"db": 1, "key": "k", "value": "one"}]


def test_the_history_of_a_key_starts_with_its_values_in_the_checkpoint(tmp_path):
    data = compact(make(tmp_path / "A"))

    def in_checkpoint(*options):
        lines = inspect(data, "--key", "k", *options).stdout.splitlines()
        return [line.partition(": ")[2] for line in lines if line.startswith("# checkpoint")]

    assert in_checkpoint() == AT_5[:3]
    assert in_checkpoint("--db", 1) == ["IN 1 k one"]
    assert in_checkpoint("--db", 2) == ["the key does not exist"]


def test_diff_shows_a_different_database(tmp_path):
    other = [*LOG[:-1], ["IN", 3, LOG[-1][2]]]
    (found,) = objects("--diff", make(tmp_path / "A"), make(tmp_path / "B", other))
    assert [found[side]["entry"]["db"] for side in "ab"] == [2, 3]


def test_backup_restore_and_verify_cover_all_databases(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data, keyspace = make(tmp_path / "A"), KeySpace()
    keyspace.apply(LOG)
    expected = drain(digest(View(keyspace)))
    assert "has 3 keys" in run("verify", data).stdout
    assert expected in run("backup", data, "state").stdout
    assert expected in run("backup", "--with-log", compact(data), "log").stdout
    assert "3 keys" in run("verify", "log").stdout
    assert state(Path("state"), 9) == state(Path("log"), 9) == AT_9
    assert "IN 1 k one" in inspect("log", "--key", "k", "--db", 1).stdout
    member = ("--cluster", "A=127.0.0.1:1", "--cluster-name", "second", "--id", "A")
    assert expected in run("restore", "state", *member, "--data", "latest").stdout
    run("restore", "log", *member, "--data", "earlier", "--until-seq", 5)
    assert (state(Path("earlier"), 5), state(Path("latest"), 9)) == (AT_5, AT_9)
