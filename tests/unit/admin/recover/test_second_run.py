"""Tests that a run after an earlier recovery skips only the keys for which a replay would find nothing."""

import pytest

from kvclient.migration.pieces import temporary_name
from tests.support.undoing import contents, log, lost_keys


@pytest.mark.parametrize("verb", ["RPUSH", "SADD"])
@pytest.mark.parametrize(
    ("earlier", "written", "option", "again", "left"),
    [
        (b"--undo 2", [b"a", b"b"], "--undo 2", False, 0),
        (b"--undo 2", [b"a"], "--undo 2", False, 1),
        (b"--undo 2", [b"a", b"b"], "--undo 2", True, 2),
        (b"--undo 1", [b"a", b"b"], "--undo 2", False, 2),
        (b"--undo 2", [b"a", b"b"], "--undo 2-4", False, 2),
    ],
    ids=["all", "a part", "again", "another mistake", "lost once more"],
)
def test_a_flushed_key_is_skipped_only_if_all_of_it_is_back(verb, earlier, written, option, again, left, tmp_path):
    marker = "SET", temporary_name(b"kvnode-recover-1"), b"1 identity " + earlier
    entries = [(verb, b"k", b"a", b"b"), ("FLUSHALL",), ("TX", [(verb, b"k", *written), marker]), ("FLUSHALL",)]
    rows = lost_keys(log(*((1, each) for each in entries)), option, tmp_path, again=again)
    assert sum(len(contents(row.effects)) for row in rows) == left
