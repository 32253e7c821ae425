"""Tests the JSON Lines format of `kvclient import` and `kvclient export`, without a server."""

from __future__ import annotations

import gzip
import json
import os
import re
import resource
import shutil
import stat
import subprocess
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from kvclient.migration.files import jsonl_reader
from kvclient.migration.files.jsonl_reader import JsonLinesSource
from kvclient.migration.files.jsonl_values import decode, encode
from kvclient.migration.files.jsonl_writer import JsonLinesTarget
from kvclient.migration.pieces import (
    HASH,
    LIST,
    NO_EXPIRY,
    PIECE_ELEMENTS,
    SET,
    STREAM,
    STRING,
    ZSET,
    Batch,
    Entries,
    Group,
    Large,
    MigrationError,
    Pending,
    Problem,
    Report,
    StreamEnd,
    Uncopyable,
    field_expiry,
    with_field_expiry,
)
from kvnode.cli import main as kvnode
from kvnode.log.backup_format import HEAD
from tests.support.forms import size

LATER = 4_000_000_000_000
HEADER = '{"format":"kvclient-export","version":1}'
GOOD = '{"key":"good","value":"é"}'
GOOD_KEY = (0, b"good", STRING, NO_EXPIRY, "é".encode())
SMALL = [
    (b"text", STRING, LATER, 'é "\n\x1b\x7f\x9b\u2028'.encode()),
    (b"\xff", STRING, NO_EXPIRY, b""),
    (b"", LIST, NO_EXPIRY, [b"a", b"\xfe", b"a"]),
    (b"set", SET, NO_EXPIRY, [b"1", b'{"b64":"AA=="}']),
    (b"like base64", HASH, NO_EXPIRY, [b"b64", b"AA=="]),
    (b"binary field", HASH, NO_EXPIRY, [b"\xff", b"\xfe"]),
    (b"zset", ZSET, NO_EXPIRY, [b"a", b"-inf", b"b", b"-0.0", b"c", b"0.1", b"d", b"3.0", b"e", b"1e+300"]),
]
STREAM_PIECES = [
    Group(b"workers", b"3-0", 3, [b"ann", b"\xff"]),
    Group(b"new", b"0-0", None, []),
    Entries([(b"2-0", [b"f", b"1", b"f", b"\xff"])], [Pending(b"1-0", b"workers", b"\xff", 1234, 2)]),
    Entries([(b"3-0", [b"f", b"3"])], [Pending(b"3-0", b"workers", b"ann", 5678, 1)]),
    StreamEnd(b"9-0", 7, b"9-0"),
]


class Read:
    """All that a file yields. A large value is the list of its pieces, and is left out if it cannot be read."""

    def __init__(self, path: Path, databases: set[int] | None = None) -> None:
        self.keys: list[tuple[Any, ...]] = []
        self.problems: list[str] = []
        self.warnings: list[str] = []
        for item in JsonLinesSource(path).read(databases, Report(self._show)):
            if isinstance(item, Batch):
                self.keys += [(item.db, *key) for key in item.keys]
                continue
            try:
                self.keys.append((*item[:4], list(item.pieces)))
            except Uncopyable as error:
                self.problems.append(str(error))

    def _show(self, what: Problem | str) -> None:
        if isinstance(what, Problem):
            self.problems.append(what.reason)
        else:
            self.warnings.append(what)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "keys.jsonl"


def export(path: Path, items: Iterable[Batch | Large], *, replace: bool = False) -> Report:
    report = Report(lambda _: None)
    with JsonLinesTarget(path, replace=replace) as target:
        for item in items:
            target.write(item, report)
        target.finish(report)
    return report


def read_lines(path: Path, *lines: str) -> Read:
    path.write_text("\n".join(lines), encoding="utf-8", errors="surrogateescape")
    return Read(path)


def large_list() -> Large:
    return Large(0, b"list", LIST, NO_EXPIRY, iter([[b"a"], [b"b"], [b"c"]]))


def test_an_element_whose_escapes_would_not_fit_in_a_line_is_written_in_base64(path, monkeypatch) -> None:
    monkeypatch.setattr("kvclient.migration.files.jsonl_values.TEXT_BYTES_MAX", 10)
    flat = [b"plain text stays text", bytes(30)]
    export(path, [Large(0, b"k", HASH, NO_EXPIRY, iter([flat]))])
    assert '"plain text stays text":{"b64":' in path.read_text()
    assert Read(path).keys == [(0, b"k", HASH, NO_EXPIRY, flat)]


def test_field_ttls_stay_with_their_fields(path: Path) -> None:
    flat = [b"\xff", b"1", *(b"%d" % number for number in range(3 * PIECE_ELEMENTS))]
    times = {b"\xff": LATER, flat[-2]: LATER + 1}
    small = (b"small", HASH, NO_EXPIRY, with_field_expiry(flat[-4:], times))
    export(path, [Batch(0, [small, (b"long line", HASH, LATER, with_field_expiry(flat, times))])])
    first, second = Read(path).keys
    assert first == (0, *small)
    assert [*map(field_expiry, second[4])] == [{b"\xff": LATER}, {flat[-2]: LATER + 1}]


@pytest.mark.parametrize(
    ("type_", "times", "message"),
    [
        ("hash", {"other": LATER}, 'has the field "other"'),
        ("hash", {"f": 3600}, "looks like seconds or a TTL"),
        ("hash", {"f": -1}, "omit it for a field"),
        ("hash", LATER, "must be an object"),
        ("zset", {"f": LATER}, "only a hash"),
    ],
)
def test_a_hash_with_an_invalid_field_ttl_is_not_imported(path: Path, type_: str, times: Any, message: str) -> None:
    read = read_lines(path, json.dumps({"key": "k", "type": type_, "value": {"f": 1}, "field_expires_ms": times}))
    assert (read.keys, message in read.problems[0]) == ([], True)


def test_every_type_comes_back_equal(path: Path) -> None:
    empty = [StreamEnd(b"0-0", 0, b"0-0")]
    streams = [(1, b"stream", STREAM, LATER, STREAM_PIECES), (1, b"empty", STREAM, NO_EXPIRY, empty)]
    export(path, [Batch(3, SMALL), *(Large(*stream[:4], iter(stream[4])) for stream in streams), Batch(0, SMALL[:1])])
    read = Read(path)
    assert read.keys == [*((3, *key) for key in SMALL), *streams, (0, *SMALL[0])]
    assert read.problems == read.warnings == []
    assert JsonLinesSource(path).count(None) == 10
    assert path.read_text(encoding="utf-8").replace("\n", "").isprintable()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert Read(path, {1}).keys == streams


def test_the_lines_are_as_documented(path: Path) -> None:
    export(path, [Batch(0, [SMALL[1], SMALL[6]]), large_list()])
    assert path.read_text().splitlines() == [
        HEADER,
        '{"db":0,"key":{"b64":"/w=="},"type":"string","value":""}',
        '{"db":0,"key":"zset","type":"zset","value":{"a":"-inf","b":"-0","c":0.1,"d":3,"e":1e+300}}',
        '{"db":0,"key":"list","type":"list","part":1,"value":["a"]}',
        '{"db":0,"key":"list","type":"list","part":2,"value":["b"]}',
        '{"db":0,"key":"list","type":"list","part":3,"last":true,"value":["c"]}',
        '{"end":"kvclient-export","keys":3,"failed":0}',
    ]


@settings(max_examples=size(20, 20, long=50))
@given(st.dictionaries(st.binary(max_size=3), st.floats(allow_nan=False), max_size=4))
def test_scores_are_exact(scores: dict[bytes, float]) -> None:
    flat = [word for member, score in scores.items() for word in (member, repr(score).encode())]
    assert decode(ZSET, json.loads(json.dumps(encode(ZSET, flat), allow_nan=False))) == flat


def test_long_text_stays_text_when_a_piece_ends_inside_a_character(path: Path) -> None:
    data = "a€b".encode()
    export(path, [Large(0, b"k", STRING, NO_EXPIRY, iter([data[:2], data[2:] + b"\xe2"]))])
    values = [json.loads(line)["value"] for line in path.read_bytes().splitlines()[1:-1]]
    assert values == ["a", "€b", {"b64": "4g=="}]


def test_a_long_line_is_cut_into_pieces(path: Path) -> None:
    elements = [str(number) for number in range(PIECE_ELEMENTS + 1)]
    entries = [{"id": f"1-{number}", "fields": {"f": "v"}} for number in elements]
    lines = [{"type": "list", "value": elements}, {"type": "stream", "value": {"entries": entries}}]
    list_, stream = (key[4] for key in read_lines(path, *(json.dumps({"key": "k", **line}) for line in lines)).keys)
    assert [len(piece) for piece in list_] == [PIECE_ELEMENTS, 1]
    assert [len(piece.entries) for piece in stream[:2]] == [PIECE_ELEMENTS, 1]
    assert stream[2:] == [StreamEnd(b"1-1000", 1001, b"0-0")]


def test_every_truncation_is_reported(path: Path) -> None:
    export(path, [Batch(0, SMALL[:1]), large_list()])
    data, whole = path.read_bytes(), Read(path).keys
    for length in range(len(data) - 1):
        path.write_bytes(data[:length])
        try:
            read = Read(path)
        except MigrationError:
            assert length < len(HEADER)
        else:
            assert "is truncated" in read.problems[-1]
            assert read.keys == whole[: len(read.keys)]


@pytest.mark.parametrize("order", ["12", "13", "23", "3", "213", "1223"])
def test_a_value_with_a_missing_part_is_not_imported(path: Path, order: str) -> None:
    export(path, [large_list()])
    lines = path.read_text().splitlines()
    read = read_lines(path, *(lines[int(part)] for part in order), GOOD)
    assert read.keys == [GOOD_KEY]
    assert "part" in read.problems[0]


def test_a_value_that_fails_during_the_export_is_not_imported(path: Path) -> None:
    def pieces() -> Iterator[list[bytes]]:
        yield from ([b"a"], [b"b"])
        raise Uncopyable("it changed")

    assert export(path, [Large(0, b"k", LIST, NO_EXPIRY, pieces())]).has_problems
    read = Read(path)
    assert read.keys == []
    assert "part 2 is missing" in read.problems[0]
    assert "is incomplete" in read.problems[1]


def test_the_counts_of_a_closing_line_can_be_text(path: Path) -> None:
    read = read_lines(path, GOOD, '{"end":"kvclient-export","keys":"1","failed":"0"}')
    assert (len(read.keys), read.problems, read.warnings) == (1, [], [])
    assert "2 failures" in read_lines(path, GOOD, '{"end":"kvclient-export","failed":"2"}').problems[0]


@pytest.mark.system
@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")
def test_the_filter_in_the_manual_keeps_binary_keys_and_detects_truncation(path: Path) -> None:
    (program,) = re.findall(
        r"jq -c '(.*)'", (Path(__file__).parents[4] / "docs/reference/IMPORT_EXPORT.md").read_text()
    )
    export(path, [Batch(0, [(key, STRING, NO_EXPIRY, b"v") for key in (b"user:1", b"user:\xff", b"job", b"\xff")])])
    lines = subprocess.check_output(["jq", "-c", program, path], text=True).splitlines()
    read = read_lines(path, *lines)
    assert ([key[1] for key in read.keys], read.problems) == ([b"user:1", b"user:\xff"], [])
    assert "is truncated" in read_lines(path, *lines[:-1]).problems[0]


def test_exports_can_be_filtered_and_concatenated(path: Path) -> None:
    export(path, [Batch(0, SMALL[:2])])
    header, first, second, end = path.read_text().splitlines()
    read = read_lines(path, header, first, end, f"\ufeff{header}", first, second, end, GOOD)
    assert (len(read.keys), read.problems) == (4, [])
    assert read.warnings == [f"{path} was edited: it had 2 keys and now has 1"]
    assert "is truncated" in read_lines(path, header, first, header, first, second, end).problems[0]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("newline", ["\r\n", "\r"])
def test_files_are_read_as_editors_save_them(path: Path, encoding: str, newline: str) -> None:
    path.write_bytes(newline.join(["", f" {GOOD}\t", "", GOOD]).encode(encoding))
    read = Read(path)
    assert (read.keys, read.problems) == ([GOOD_KEY] * 2, [])


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('{"key":"k","value":"v"', "invalid JSON at column 23"),
        ('{"key":"k","value":"v"},', "unexpected text"),
        ("# a note", "cannot contain comments"),
        ("[" * 100_000, "nested too deeply"),
        ('{"key":"k","value":"caf\udce9"}', "not valid UTF-8"),
        ('{"key":"k"}', 'no "value"'),
        ('{"key":"k","value":"v","ttl":5}', 'unknown field "ttl"'),
        ('{"key":"k","value":"v","expires_ms":1800000000}', "looks like seconds"),
        ('{"key":"k","value":"v","expires_ms":-1}', "omit it"),
        ('{"key":"k","value":"v","db":-1}', '"db" must be an integer'),
        ('{"key":"k","value":1.10}', "in quotes"),
        ('{"key":"k","value":true}', "in quotes"),
        ('{"key":"k","value":{"b64":"?"}}', "invalid base64"),
        ('{"key":"k","value":["a"]}', '"type" must be one of'),
        ('{"key":"k","type":"set","value":[]}', "cannot be empty"),
        ('{"key":"k","type":"hash","value":["f","v"]}', "array of pairs"),
        ('{"key":"k","type":"zset","value":{"m":NaN}}', "a score must be"),
        ('{"key":"k","type":"zset","value":{"m":1e999}}', "a score must be"),
        ('{"key":"k","type":"stream","value":{"entries":[{"id":"*","fields":{"f":"v"}}]}}', "a stream ID"),
        ('{"key":"k","type":"stream","value":{"entries":[{"id":"0-0","fields":{"f":"v"}}]}}', "not greater"),
    ],
    ids=lambda value: value[:50],
)
def test_an_invalid_line_is_named_and_skipped(path: Path, line: str, reason: str) -> None:
    read = read_lines(path, GOOD, "", line, GOOD)
    assert read.keys == [GOOD_KEY] * 2
    (problem,) = read.problems
    assert problem.startswith(f"line 3 of {path}: ")
    assert reason in problem


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"\n", "is empty"),
        (b'{"format":"kvclient-export","version":2}', "newer release"),
        (b'{\n  "key": "k"\n}', "jq -c"),
        (b"key,value\n", "must be a JSON Lines file"),
        (gzip.compress(b"REDIS0010", mtime=0), "gzip -d"),
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "append-only file"),
        (HEAD, "kvnode restore"),
        (GOOD.encode("utf-16")[:-1], "not valid UTF-16"),
        (b"{}\n" * 200, "after 100 invalid lines"),
        (b" " * 2000, "longer than 1,000 characters"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_unusable_file_is_explained(path: Path, data: bytes, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jsonl_reader, "LINE_MAX", 1000)
    path.write_bytes(data)
    with pytest.raises(MigrationError, match=message):
        Read(path)


def test_an_existing_file_is_replaced_only_on_request(path: Path) -> None:
    def another_process_creates_it() -> Iterator[Batch]:
        path.write_text("theirs")
        yield Batch(0, SMALL)

    for items in (another_process_creates_it(), []):
        with pytest.raises(MigrationError, match="--replace"):
            export(path, items)
        assert path.read_text() == "theirs"
    export(path, [Batch(0, SMALL)], replace=True)
    assert len(Read(path).keys) == len(SMALL)
    assert list(path.parent.iterdir()) == [path]


def test_a_failed_write_keeps_the_old_file(path: Path) -> None:
    path.write_text("old")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, limits[1]))
    try:
        with pytest.raises(MigrationError, match=r"File too large\. No export was saved"):
            export(path, [Batch(0, SMALL)], replace=True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert [file.read_text() for file in path.parent.iterdir()] == ["old"]


@pytest.mark.system
def test_a_fifo_is_written_in_place(path: Path) -> None:
    os.mkfifo(path)
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(Read, path)
        export(path, [Batch(0, SMALL)])
        assert len(reading.result().keys) == len(SMALL)
        pool.submit(lambda: path.open("rb").close())
        with pytest.raises(MigrationError, match="closed the pipe"):
            export(path, [Batch(0, [(b"k", STRING, NO_EXPIRY, b"v" * 2**21)])])
    assert path.is_fifo()


@pytest.mark.parametrize("data", [b"REDIS0010\xfa", b"VALKEY080\xfa", HEADER.encode()])
@pytest.mark.parametrize("command", ["restore", "restore --id A --cluster-name new", "verify", "inspect-log"])
def test_kvnode_points_to_kvclient_import(
    data: bytes, command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("dump").write_bytes(data)
    result = CliRunner().invoke(kvnode, [*command.split(), "dump"])
    assert result.exit_code == 2
    assert "`kvclient import dump`" in result.output
