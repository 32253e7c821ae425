"""Tests the record and segment listings of `kvnode inspect-log` on intact and corrupt logs."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from kvnode.log.record import encode
from kvnode.log.viewing.listing import list_log
from kvnode.log.viewing.reader import Fault, Found, Item, Reader, Replaced
from tests.support.cli.small_logs import (
    CLUSTER,
    FIRST,
    SHOWN,
    append,
    flip,
    inspect,
    make,
    make_long,
    open_or_make,
    tree,
)


def rows(text: str) -> list[dict[str, str]]:
    """Return each row of a table as a dictionary keyed by column name."""
    heading, *lines = [line.split() for line in text.splitlines() if not line.startswith("#")]
    return [dict(zip(heading, line, strict=True)) for line in lines]


def checksums(path: Path) -> list[str]:
    return [f"{item.record.checksum:08x}" for item in Reader(list_log(path)) if isinstance(item, Found)]


def test_one_line_per_record(tmp_path: Path) -> None:
    before = tree(make(tmp_path / "A"))
    result = inspect(tmp_path / "A", "--records")
    first, second, third = rows(result.stdout)
    assert [first["checksum"], second["checksum"], third["checksum"]] == checksums(tmp_path / "A")
    assert second.pop("checksum")
    assert second == {
        "segment": FIRST,
        "offset": "96",
        "size": "61",
        "first_seq": "2",
        "last_seq": "4",
        "term": "1",
        "time": SHOWN,
        "commit_seq": "1",
        "entries": "3",
        "prev_checksum": first["checksum"],
        "valid": "yes",
    }
    lines = result.stdout.splitlines()
    assert len({len(line) for line in lines[1:-1]}) == 1, "the columns are aligned with the heading"
    assert lines[-1] == "# 5 of 5 entries in 3 records, 152 bytes"
    assert (result.exit_code, result.stderr) == (0, "")
    assert tree(tmp_path / "A") == before


def test_records_as_json(tmp_path: Path) -> None:
    result = inspect(make(tmp_path / "A"), "--records", "--json", "--from", 2, "--to", 2)
    first, second, _ = checksums(tmp_path / "A")
    assert json.loads(result.stdout) == {
        "segment": FIRST,
        "offset": 96,
        "size": 61,
        "first_seq": 2,
        "last_seq": 4,
        "term": 1,
        "time_ms": 1_700_000_000_123,
        "commit_seq": 1,
        "entries": 3,
        "checksum": second,
        "prev_checksum": first,
        "valid": True,
    }


def test_filters_select_the_records_with_matching_entries(tmp_path: Path) -> None:
    make(tmp_path / "A")
    result = inspect(tmp_path / "A", "--records", "--key", "b")
    assert [row["first_seq"] for row in rows(result.stdout)] == ["2", "5"]
    assert result.stdout.splitlines()[-1] == "# 2 of 5 entries in 3 records, 152 bytes"
    assert [row["first_seq"] for row in rows(inspect(tmp_path / "A", "--records", "--term", 2).stdout)] == ["5"]


def test_the_record_listing_continues_after_corruption(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    for number in range(6):
        append(log, ["SET", b"k", b"%d" % number])
    log.close()
    path = tmp_path / "A" / FIRST
    offsets = [item.offset for item in Reader(list_log(path)) if isinstance(item, Found)]
    flip(path, offsets[1] + 20)
    flip(path, offsets[4] + 7)
    result = inspect(tmp_path / "A", "--records")
    lines = result.stdout.splitlines()[2:]
    size = offsets[2] - offsets[1]
    place = f"{path} at offset {offsets[1]}"
    assert lines[1] == f"# corrupt: {place}: checksum mismatch; entry 2 cannot be read"
    assert lines[4].endswith("invalid record length 4278190111; entry 5 cannot be read")
    assert [row["first_seq"] for row in rows(result.stdout)] == ["1", "3", "4", "6"]
    assert lines[6] == f"# 4 of 4 entries in 4 records, {4 * size - 4} bytes"
    assert result.exit_code == 1
    assert "has 2 corrupt ranges" in result.stderr
    objects = [json.loads(line) for line in inspect(tmp_path / "A", "--records", "--json").stdout.splitlines()]
    assert [item["valid"] for item in objects] == [True, False, True, True, False, True]
    assert objects[1] == {
        "segment": FIRST,
        "offset": offsets[1],
        "size": size,
        "first_seq": 2,
        "last_seq": 2,
        "valid": False,
        "state": "damaged",
        "reason": "checksum mismatch",
    }


def test_a_missing_segment_is_reported_on_its_own_line(tmp_path: Path) -> None:
    make_long(tmp_path / "A")
    second = list_log(tmp_path / "A").segments[1]
    third = list_log(tmp_path / "A").segments[2]
    second.path.unlink()
    result = inspect(tmp_path / "A", "--records")
    (notice,) = [line for line in result.stdout.splitlines() if line.startswith("# corrupt")]
    what = f"entries {second.first_seq} to {third.first_seq - 1} cannot be read"
    assert notice == f"# corrupt: {third.path} at offset 0: the records before this segment are missing; {what}"
    assert result.exit_code == 1
    segments = inspect(tmp_path / "A", "--segments")
    assert [row["valid"] for row in rows(segments.stdout)] == ["yes", "no", "yes"]
    list_log(tmp_path / "A").segments[-1].path.unlink()
    segments = inspect(tmp_path / "A", "--segments")
    assert [row["valid"] for row in rows(segments.stdout)] == ["yes", "no"]
    assert segments.stdout.splitlines()[-1].endswith("entries 10 to 12 cannot be read")


def test_an_unfinished_record_is_listed_but_is_not_corruption(tmp_path: Path) -> None:
    log = open_or_make(tmp_path / "A")
    append(log, ["SET", b"a", b"1"])
    path = tmp_path / "A" / FIRST
    with path.open("r+b") as file:
        file.seek(len(path.read_bytes().rstrip(b"\0")))
        file.write(encode(log.last_checksum, 2, 1, 0, 1, [["NOOP"]]).raw[:7])
    result = inspect(tmp_path / "A", "--records")
    log.close()
    assert result.stdout.splitlines()[-2].startswith("# unfinished: ")
    assert (result.exit_code, result.stderr) == (0, "")
    assert inspect(tmp_path / "A", "--segments").exit_code == 0


def test_one_line_per_segment(tmp_path: Path) -> None:
    make_long(tmp_path / "A", 10)
    log = open_or_make(tmp_path / "A")
    append(log, ["NOOP"], ["DEL", b"k"], term=3)
    log.close()
    sizes = [segment.size for segment in list_log(tmp_path / "A").segments]
    names = [segment.path.name for segment in list_log(tmp_path / "A").segments]
    result = inspect(tmp_path / "A", "--segments")
    assert [(row["segment"], row["first_seq"], row["last_seq"], row["records"]) for row in rows(result.stdout)] == [
        (names[0], "1", "3", "3"),
        (names[1], "4", "6", "3"),
        (names[2], "7", "9", "3"),
        (names[3], "10", "12", "2"),
    ]
    assert rows(result.stdout)[3] == {
        "segment": names[3],
        "first_seq": "10",
        "last_seq": "12",
        "records": "2",
        "entries": "3",
        "bytes": str(sizes[3]),
        "first_term": "1",
        "last_term": "3",
        "first_time": SHOWN,
        "last_time": SHOWN,
        "sealed": "no",
        "valid": "yes",
    }
    assert (result.exit_code, result.stderr) == (0, "")
    assert [
        row["segment"] for row in rows(inspect(tmp_path / "A", "--segments", "--from", 5, "--to", 7).stdout)
    ] == names[1:3]
    assert [row["segment"] for row in rows(inspect(tmp_path / "A", "--segments", "--last", 1).stdout)] == names[3:]


def test_segments_as_json_and_an_empty_one(tmp_path: Path) -> None:
    open_or_make(tmp_path / "A").close()
    (row,) = rows(inspect(tmp_path / "A", "--segments").stdout)
    assert (row["last_seq"], row["records"], row["bytes"], row["last_time"], row["valid"]) == (
        "-",
        "0",
        "63",
        "-",
        "yes",
    )
    found = json.loads(inspect(tmp_path / "A", "--segments", "--json").stdout)
    assert found == {
        "segment": FIRST,
        "first_seq": 1,
        "last_seq": None,
        "records": 0,
        "entries": 0,
        "bytes": 63,
        "first_term": None,
        "last_term": None,
        "first_time_ms": None,
        "last_time_ms": None,
        "sealed": False,
        "valid": True,
        "faults": [],
    }


def test_corrupt_segments_are_marked_and_explained_below_the_table(tmp_path: Path) -> None:
    make_long(tmp_path / "A")
    first, second, *_, last = [segment.path for segment in list_log(tmp_path / "A").segments]
    flip(second, 20)
    flip(second, 2000)
    os.truncate(last, 50)
    result = inspect(tmp_path / "A", "--segments")
    valid = {row["segment"]: row["valid"] for row in rows(result.stdout)}
    assert (valid[first.name], valid[second.name]) == ("yes", "no")
    notice = result.stdout.splitlines()[-3:]
    assert notice[0].startswith(f"# corrupt: {second} at offset 0: the segment header is corrupt")
    assert notice[1].startswith(f"# corrupt: {second} at offset 1")
    assert notice[2].startswith(f"# corrupt: {last} at offset 0: the segment header is corrupt")
    assert result.exit_code == 1
    objects = [json.loads(line) for line in inspect(tmp_path / "A", "--segments", "--json").stdout.splitlines()]
    assert [(item["valid"], len(item["faults"])) for item in objects] == [(True, 0), (False, 2), (True, 0), (False, 1)]


@pytest.mark.parametrize("seed", range(20))
def test_all_views_agree_with_the_reader(tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    make_long(tmp_path / "A", random.randrange(1, 20))
    for segment in list_log(tmp_path / "A").segments:
        if random.random() < 0.4:
            flip(segment.path, random.randrange(segment.size))
    items = list(Reader(list_log(tmp_path / "A")))
    good = [item for item in items if isinstance(item, Found)]
    bad = [item for item in items if isinstance(item, Fault)]
    code = 1 if any(not fault.is_torn for fault in bad) else 0
    records = inspect(tmp_path / "A", "--records", "--json")
    shown = [json.loads(line) for line in records.stdout.splitlines()]
    assert [(item["segment"], item["offset"]) for item in shown] == [
        (item.path.name, item.offset) for item in items if isinstance(item, Found | Fault)
    ]
    segments = inspect(tmp_path / "A", "--segments", "--json")
    listed = [json.loads(line) for line in segments.stdout.splitlines()]
    assert sum(item["records"] for item in listed) == len(good)
    assert sum(len(item["faults"]) for item in listed) == len(bad)
    assert {item["segment"] for item in listed if item["valid"]} == {
        segment.path.name for segment in list_log(tmp_path / "A").segments
    } - {fault.path.name for fault in bad if not fault.is_torn}
    seqs = [json.loads(line)["seq"] for line in inspect(tmp_path / "A", "--json").stdout.splitlines()]
    assert seqs == [item.record.first_seq for item in good]
    assert [result.exit_code for result in (records, segments, inspect(tmp_path / "A"))] == [code, code, code]


def test_segments_that_change_while_they_are_read_are_counted_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Cut(Reader):
        reads = 0

        def read(self, progress: Callable[[int], None] | None = None) -> Iterator[Item]:
            Cut.reads += 1
            given = list(super().read(progress))
            yield from [*given, Replaced(1)] if Cut.reads == 1 else given

    monkeypatch.setattr("kvnode.cli.inspect_log.views.Reader", Cut)
    result = inspect(make(tmp_path / "A"), "--segments")
    assert (result.exit_code, rows(result.stdout)[0]["entries"], Cut.reads) == (0, "5", 2)
    assert result.stdout.count(FIRST) == 1


def test_a_discarded_file_is_neither_sealed_nor_open(tmp_path: Path) -> None:
    make(tmp_path / "A")
    log = open_or_make(tmp_path / "A")
    cut = log.truncate(1)
    log.close()
    assert cut is not None
    result = inspect(cut.copy, "--segments")
    assert rows(result.stdout)[0]["sealed"] == "-"
    assert f"# {cut.copy}: node A of cluster {CLUSTER}, 1 segment from seq 2," in result.stdout
