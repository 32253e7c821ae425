"""Tests that a narrowed source has the same history as the whole one for the wanted keys."""

from dataclasses import replace
from fnmatch import fnmatchcase
from random import Random

import pytest

from kvnode.admin.history import narrow
from kvnode.admin.history.backup_file import read_backup
from kvnode.admin.history.build import write_backup
from kvnode.admin.history.download import empty_source
from kvnode.admin.history.narrow import EMPTY, Keys
from kvnode.log.checkpoint import BLOCK_BYTES, key_entries, place_of
from kvnode.log.files import REAL
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, BadRecord, encode
from kvnode.store.effects import wrap
from kvnode.store.keyspace import DATABASE_EFFECTS, KEY_EFFECTS, KeySpace
from tests.support.forms import size
from tests.support.node.folds import NAMES, NUMBERS, random_entry, state_of, stored


def backup(folder, state, *batches):
    """Return a source with `state` at seq 1, and a record for each batch of entries."""
    records, seq, checksum = [], 1, 0
    for batch in batches:
        records.append(encode(checksum, seq + 1, 1, 1000 + seq, seq, batch))
        seq, checksum = records[-1].last_seq, records[-1].checksum
    source = replace(
        empty_source("cluster"),
        begin=RecordEnd(1, 1, 0),
        state=stored(REAL, folder, 1, state),
        records=lambda: iter(records),
    )
    write_backup(REAL, folder / "backup", source, with_log=True)
    return read_backup(REAL, folder / "backup")


def random_backup(folder, random):
    databases = {number: KeySpace() for number in NUMBERS}

    def entry():
        effects = [random_entry(random, databases) for _ in range(random.choice((1, 1, 3)))]
        return effects[0] if len(effects) == 1 else ("TX", effects)

    for _ in range(40):
        entry()
    state = [wrap(number, each) for number in NUMBERS for each in state_of(databases[number], NAMES)]
    batches = [[entry() for _ in range(random.randint(1, 4))] for _ in range(random.randrange(30))]
    return backup(folder, [("VERSION", 2), ("IDENTITY", b"one"), *state], *batches)


def narrowed(source, place, until_seq=SEQ_MAX, **keys):
    return source.narrowed(Keys(**keys), place, until_seq)


def replayed(source, seq, wanted):
    state = source.state_at(seq, place=source.path)
    return state.end, state.time_ms, [entry for entry in key_entries(state.entries()) if place_of(entry) in wanted]


def entries_of(source):
    return [entry for record in source.records() for entry in record.entries]


@pytest.mark.parametrize("seed", range(size(12, 60, long=1000)))
def test_the_wanted_keys_have_the_values_of_a_full_replay_at_every_seq(seed, tmp_path):
    random = Random(seed)
    source = random_backup(tmp_path, random)
    every = [(number, key) for number in NUMBERS for key in NAMES]
    pattern, names = random.choice(
        [(b"key 3", None), (b"*[12]", None), (b"*", random.sample(every, 3)), (b"key [1-3]", random.sample(every, 20))]
    )
    wanted = [name for name in names or every if fnmatchcase(name[1], pattern)]
    until_seq = random.choice((source.end.seq, random.randint(1, source.end.seq)))
    result = narrowed(source, tmp_path / "narrow", pattern=pattern, names=names, until_seq=until_seq)
    for seq in range(1, until_seq + 1):
        assert replayed(result, seq, wanted) == replayed(source, seq, wanted), f"{seq=}"
    for seq in range(1, until_seq):
        assert next(result.records_after(seq)).first_seq == next(source.records_after(seq)).first_seq


def test_rename_is_the_only_effect_that_involves_two_keys():
    assert DATABASE_EFFECTS.keys() - KEY_EFFECTS.keys() == {"RENAME", "FLUSHDB"}, "narrow.py must handle the new effect"


@pytest.mark.parametrize("wanted", [{"pattern": b"a"}, {"names": [(0, b"a")]}])
def test_only_other_keys_and_messages_are_left_out(wanted, tmp_path):
    mine, other = ("SET", b"a", b"1"), ("SET", b"b", b"a")
    kept = [("RENAME", b"a", b"c"), ("IN", 2, ("FLUSHDB",)), ("FLUSHALL",), ("SETTING", b"name", b"value")]
    log = [other, ("PUBLISH", b"a", b"text"), ("RENAME", b"b", b"c"), ("TX", (other, mine))]
    source = backup(tmp_path, [("IDENTITY", b"one"), mine, other], log, kept)
    result = narrowed(source, tmp_path / "narrow", **wanted)
    assert list(result.state.blocks()) == [(("IDENTITY", b"one"), mine)]
    assert entries_of(result) == [EMPTY, EMPTY, EMPTY, ("TX", (mine,)), *kept]
    assert [b"FLUSH" in record.raw for record in result.records()] == [False, True]


def test_keys_are_found_at_any_position_in_the_blocks_of_a_state(tmp_path):
    every = [(db, key) for db in (0, 1, 15) for key in (b"", b"a", b"aa", b"ab", b"ac", b"ad", b"b", b"ba")]
    source = backup(tmp_path, [wrap(db, ("SET", key, bytes(BLOCK_BYTES // 3))) for db, key in every])

    def found(**wanted):
        blocks = narrowed(source, tmp_path / "narrow", **wanted).state.blocks()
        return [place_of(entry) for block in blocks for entry in block]

    for name in every:
        assert found(names=[name]) == [name]
        assert found(pattern=name[1] + b"*") == [each for each in every if each[1].startswith(name[1])]
        assert found(pattern=b"*" + name[1]) == [each for each in every if each[1].endswith(name[1])]


@pytest.mark.parametrize("renames_max", [1, 2, 3])
def test_a_value_is_traced_through_several_renames(renames_max, tmp_path, monkeypatch):
    monkeypatch.setattr(narrow, "RENAMES_MAX", renames_max)
    log = [("RENAME", b"a", b"b"), ("APPEND", b"b", b"2"), ("RENAME", b"b", b"c"), ("RENAME", b"c", b"d")]
    source = backup(tmp_path, [("SET", b"a", b"1")], log)
    result = narrowed(source, tmp_path / "narrow", pattern=b"d")
    assert replayed(result, 5, [(0, b"d")])[2] == [("SET", b"d", b"12")]
    assert (result is source) == (renames_max < 3)
    assert narrowed(source, tmp_path / "unrelated", pattern=b"e") is not source


def test_no_filter_keeps_the_source_and_an_empty_one_keeps_no_key(tmp_path):
    source = backup(tmp_path, [], [("SET", b"a", b"1")])
    assert narrowed(source, tmp_path / "narrow") is source
    assert entries_of(narrowed(source, tmp_path / "narrow", names=[])) == [EMPTY]


@pytest.mark.parametrize("value", [b"stored", b"logged"])
def test_corruption_in_another_key_is_detected(value, tmp_path):
    source = backup(tmp_path, [("SET", b"b", b"stored")], [("SET", b"c", b"logged")])
    source.path.write_bytes(source.path.read_bytes().replace(value, value.upper()))
    with pytest.raises(BadRecord):
        narrowed(source, tmp_path / "narrow", pattern=b"a")
