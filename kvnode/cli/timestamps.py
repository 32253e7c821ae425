"""Parse the timestamps given on the command line.

A misread time restores the wrong data, so only the layouts below are accepted. General parsers guess: for example,
`datetime.fromisoformat` reads `2026-12-25_10-06` as 10:00 at UTC-6.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

from kvnode.config.parsing import clean

EXAMPLES = "like 2026-11-23T14:05 (UTC), 2026-11-23 15:05:00+01:00, the output of `date`, or @1795442700"

_MONTHS = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
_WEEKDAYS = ("MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN")
_ZONE_HOURS = {
    "Z": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "BST": 1, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "MSK": 3,
    "WAT": 1, "CAT": 2, "SAST": 2, "EAT": 3, "PKT": 5, "WIB": 7, "HKT": 8, "JST": 9, "KST": 9, "AWST": 8, "ACST": 9.5,
    "ACDT": 10.5, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13, "EST": -5, "EDT": -4, "MST": -7, "MDT": -6,
    "PDT": -7, "AKST": -9, "AKDT": -8, "HST": -10,
}  # fmt: skip
"""Abbreviations with one meaning in the tz database. CST, CDT, IST and PST have several."""

_WEEKDAY = rf"(?:(?P<weekday>{'|'.join(_WEEKDAYS)}),? )?"
_MONTH = rf"(?P<month>{'|'.join(_MONTHS)})"
_DAY = r"(?P<day>\d\d?)"
_YEAR = r"(?P<year>\d{4})"
_ISO_DATE = r"(?P<iso>\d{4}-\d\d-\d\d|\d{8}|\d{4}-W\d\d(?:-\d)?|\d{4}W\d{2,3})"
_SECOND = r"(?P<second>\d\d)(?:(?:[.,:]|(?=\d{3}))(?P<fraction>\d+))?"
_CLOCK = rf"(?P<hour>\d\d?):(?P<minute>\d\d)(?::{_SECOND})?(?: ?(?P<half>[AP]M))?"
_ZONE = r"(?: ?(?P<zone>Z|[A-Z]{3,5}|[+-]\d\d(?::?[0-5]\d){0,2}))?"
_LAYOUTS = (
    rf"{_WEEKDAY}{_ISO_DATE}[^\d+]{_CLOCK}{_ZONE}",  # ISO 8601, systemctl
    rf"{_ISO_DATE}[^\d+](?P<hour>\d\d)(?P<minute>\d\d)(?:{_SECOND})?{_ZONE}",
    # After an hour alone, "-06" and "-0630" may be minutes and seconds. `date -Ihours` writes "-06:00".
    rf"{_ISO_DATE}[^\d+](?P<hour>\d\d)(?!-(?!\d\d:\d\d$)){_ZONE}",
    rf"{_ISO_DATE}(?: ?(?P<zone>Z|UTC|GMT|\+00:?00))?",
    rf"{_WEEKDAY}{_MONTH} {_DAY} {_CLOCK}{_ZONE}(?: {_YEAR})?",  # date, journalctl
    rf"{_WEEKDAY}{_DAY} {_MONTH} {_CLOCK}{_ZONE}(?: {_YEAR})?",  # date in a British locale
    rf"(?:\d+:[MSCX] )?{_WEEKDAY}{_DAY} {_MONTH} {_YEAR},? {_CLOCK}{_ZONE}",  # Redis's log, date -R
)
_UNIT_SECONDS = {"S|SECS?|SECONDS?": 1, "M|MINS?|MINUTES?": 60, "H|HOURS?": 3600, "D|DAYS?": 86400, "WEEKS?": 604800}


def parse_age(text: str) -> int | None:
    """Return the milliseconds in a text such as "10 minutes ago" or "now", or None for any other text."""
    given = " ".join(clean(text).upper().split())
    for unit, seconds in _UNIT_SECONDS.items():
        if match := re.fullmatch(rf"(\d{{1,9}}(?:\.\d{{1,3}})?) ?(?:{unit}) AGO", given, re.ASCII):
            return int(Decimal(match[1]) * seconds * 1000)
    return 0 if given == "NOW" else None


def parse_moment(text: str) -> int:
    """Return Unix time in milliseconds. A time without a zone is UTC, as in `inspect-log`. Raises ValueError."""
    given = " ".join(clean(text).upper().split())
    if match := re.fullmatch(r"(?:@?(\d{13})|\d{10}|@\d{1,10})(?:\.\d*)?", given, re.ASCII):
        if re.fullmatch(r"20\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])([01]\d|2[0-3])", given):
            hour = f"{given[:4]}-{given[4:6]}-{given[6:8]}T{given[8:]}:00"
            raise ValueError(f"{text!r} is ambiguous: write {hour} for the date, or @{given} for Unix time")
        return int(Decimal(given.removeprefix("@")) * (1 if match[1] else 1000))
    match = next(filter(None, (re.fullmatch(layout, given, re.ASCII) for layout in _LAYOUTS)), None)
    if match is None:
        raise ValueError(f"{text!r} is not a time ({EXAMPLES})")
    fields = {name: value for name, value in match.groupdict().items() if value}
    try:
        wall = _wall_time(fields)
        seconds = int(wall.timestamp()) - _offset_seconds(fields.get("zone", "UTC"), wall)
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{text!r} is not a time: {error}") from None
    if seconds < 0:
        raise ValueError(f"{text!r} is before 1970")
    return seconds * 1000 + int(fields.get("fraction", "").ljust(3, "0")[:3])


def _wall_time(fields: dict[str, str]) -> datetime:
    """Return the date and time as written, ignoring the zone."""
    day = _date(fields)
    if fields.get("weekday") not in (None, _WEEKDAYS[day.weekday()]):
        raise ValueError(f"{day} is a {day:%A}")
    hour, minute, second = (int(fields.get(name, 0)) for name in ("hour", "minute", "second"))
    if "half" in fields:
        if not 1 <= hour <= 12:
            raise ValueError("the hour must be in 1..12 with AM or PM")
        hour = hour % 12 + (12 if fields["half"] == "PM" else 0)
    return datetime(day.year, day.month, day.day, hour, minute, second, tzinfo=UTC)


def _date(fields: dict[str, str]) -> date:
    if "iso" in fields:
        return date.fromisoformat(fields["iso"])
    month, day = _MONTHS.index(fields["month"]) + 1, int(fields["day"])
    # Without a year, use the most recent such date. East of UTC it may already be tomorrow.
    latest = datetime.now(UTC) + timedelta(days=1)
    year = latest.year if (month, day) <= (latest.month, latest.day) else latest.year - 1
    return date(int(fields.get("year", year)), month, day)


def _offset_seconds(zone: str, wall: datetime) -> int:
    """Return how far the zone is ahead of UTC."""
    if zone[0] in "+-":
        digits = zone[1:].replace(":", "").ljust(6, "0")
        seconds = int(digits[:2]) * 3600 + int(digits[2:4]) * 60 + int(digits[4:])
        if seconds > (14 if zone[0] == "+" else 12) * 3600:
            raise ValueError(f"no time zone has the offset {zone}")
        return seconds if zone[0] == "+" else -seconds
    if zone in _ZONE_HOURS:
        return int(_ZONE_HOURS[zone] * 3600)
    for fold in (0, 1):  # An hour repeats when daylight saving time ends.
        with suppress(OSError):
            local = time.localtime(wall.replace(tzinfo=None, fold=fold).timestamp())
            if local.tm_zone.upper() == zone:
                return local.tm_gmtoff
    raise ValueError(f"the time zone {zone} is unknown or ambiguous; replace it with an offset such as -06:00")
