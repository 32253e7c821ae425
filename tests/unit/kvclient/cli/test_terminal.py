"""The layout of tables."""

from kvclient.cli.terminal import aligned


def test_each_column_is_as_wide_as_its_widest_cell():
    rows = [["id", "lag", "state"], ["first", "7", "ok"]]
    assert aligned(rows, right=[1]) == ["id     lag  state", "first    7  ok"]


def test_the_note_of_a_short_row_does_not_widen_its_column():
    rows = [["id", "role", "term"], ["first", "connection refused"]]
    assert aligned(rows) == ["id     role  term", "first  connection refused"]
