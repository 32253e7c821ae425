"""The timestamps that `restore --until-time` and `inspect-log` accept."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from kvnode.admin.formatting import moment
from kvnode.cli.timestamps import parse_moment

SPELLINGS = {
    "2026-12-25T09:58:00.000Z": [
        "2026-12-25 9:58",
        "2026-12-25_09:58",
        "2026-12-25-09:58",
        "20261225T0958",
        "20261225-095800",
        "2026-W52-5T09:58",
        "2026-12-25 03:58:00-06",
        "2026-12-25T15:28:00+0530",
        "Fri Dec 25 09:58:00 UTC 2026",
        "Fri Dec 25 12:58:00 +03 2026",
        "Fri Dec 25 06:58:00 PM JST 2026",
        "Fri 25 Dec 2026 12:58:00\u202fAM AKST",
        "Fri 25 Dec 09:58:00 GMT 2026",
        "Fri, 25 Dec 2026 10:58:00 +0100",
        "Fri 2026-12-25 10:58:00 CET",
        "@1798192680",
    ],
    "2026-12-25T09:58:00.123Z": [
        "25 Dec 2026 09:58:00.123",
        "4711:M 25 Dec 2026 09:58:00.123",
        "2026-12-25T09:58:00,123999999+00:00",
        "@1798192680.123999999",
        "@1798192680123",
        "20261225_095800123",
    ],
    "2026-12-05T00:00:00.000Z": [
        "Sat Dec  5 00:00:00 UTC 2026",
        "20261205",
        "2026-12-05 UTC",
        "2026-12-05T00",
        "2026-12-05T01+01",
        "2026-12-04T18-06:00",
    ],
}


@pytest.mark.parametrize(("text", "expected"), [(text, key) for key, texts in SPELLINGS.items() for text in texts])
def test_accepted_forms(text, expected):
    assert moment(parse_moment(text)) == expected


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-25_10-06",
        "2026-12-25T10-06",
        "2026-12-25-10-06",
        "2026-12-25_10-0630",
        "2026-12-25_10-06-30",
        "2026-12-25 10.06",
        "2026-12-25 10:06.30",
        "2026-12-25 10:06-20",
        "2026-12-25+01:00",
        "2026-12-25 +01:00",
        "2026122510",
        "20261225100630",
        "2026-12-25 13:06 AM",
        "2026-12-25 10:06 XYZ",
        "Thu Dec 25 09:58:00 UTC 2026",
        "01/02/2026 10:06",
    ],
)
def test_forms_that_could_be_misread_are_refused(text):
    with pytest.raises(ValueError, match=r"is not a time|is ambiguous"):
        parse_moment(text)


@pytest.mark.parametrize("days_ago", [0, 1, 200, 360])
def test_a_journal_timestamp_is_the_most_recent_such_date(days_ago):
    then = datetime.now(UTC) - timedelta(days=days_ago)
    assert parse_moment(f"{then:%b %d %H:%M:%S}") == int(then.timestamp()) * 1000


def test_an_ambiguous_zone_is_accepted_only_if_it_is_the_local_zone(monkeypatch):
    try:
        with monkeypatch.context() as context:
            context.setenv("TZ", "CST6CDT,M3.2.0,M11.1.0")
            time.tzset()
            assert moment(parse_moment("2026-11-01 01:30 CDT")) == "2026-11-01T06:30:00.000Z"
            assert moment(parse_moment("2026-11-01 01:30 CST")) == "2026-11-01T07:30:00.000Z"
            assert moment(parse_moment("2026-11-01 01:30")) == "2026-11-01T01:30:00.000Z"
            with pytest.raises(ValueError, match="IST is unknown or ambiguous"):
                parse_moment("2026-11-01 01:30 IST")
    finally:
        time.tzset()


@pytest.mark.parametrize(
    ("text", "time_ms"),
    [
        ("2026-11-23T05:22:41.145Z", 1795411361145),
        ("2026-11-23T05:22:41.145", 1795411361145),
        (" '2026-11-23 06:22:41.145 +0100' ", 1795411361145),
        ("2026-11-23 05:22 utc", 1795411320000),
        ("2026-11-23", 1795392000000),
        ("1795411361", 1795411361000),
        ("1795411361.145", 1795411361145),
        ("1795411361145", 1795411361145),
    ],
)
def test_iso_and_unix_times_are_parsed(text: str, time_ms: int) -> None:
    assert parse_moment(text) == time_ms


@pytest.mark.parametrize("text", ["", "now", "14:05", "23.11.2026", "179541136", "2026-13-01", "1969-12-31", "1e12"])
def test_invalid_times_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"is not a time|is before 1970"):
        parse_moment(text)
