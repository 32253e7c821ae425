"""Redis's settings for the log level and the slow log, which only CONFIG SET changes."""

from __future__ import annotations

from typing import Final

from kvnode.config.config import Config
from kvnode.reply import CommandError
from kvnode.store.execution.arguments import INT64_MAX, parse_int64, printable

LEVELS: Final = {"debug": "debug", "verbose": "debug", "notice": "info", "warning": "warning", "nothing": "error"}
"""Maps Redis's levels to kvnode's. Errors are always logged, because they say why a node has stopped."""
SLOWLOG_LEN_MAX: Final = 100_000
_NUMBERS: Final = {
    "slowlog-log-slower-than": ("slowlog_threshold_us", -1, INT64_MAX),
    "slowlog-max-len": ("slowlog_len_max", 0, SLOWLOG_LEN_MAX),
}
"""For each name: the field of Config, the minimum and the maximum."""
NAMES: Final = ("loglevel", *_NUMBERS)


def values(config: Config) -> dict[bytes, bytes]:
    """`loglevel` keeps the name that it was set to, until `log_level` is changed."""
    level = next(name for name in (config.redis_log_level, *LEVELS) if LEVELS.get(name) == config.log_level)
    numbers = {name.encode(): b"%d" % getattr(config, field) for name, (field, _, _) in _NUMBERS.items()}
    return {b"loglevel": level.encode(), **numbers}


def parse(name: str, value: bytes) -> dict[str, object]:
    """Return the new values of the fields of Config. Raises Redis's error."""
    failure = f"ERR CONFIG SET failed (possibly related to argument '{name}') - argument"
    if name == "loglevel":
        level = printable(value).lower()
        if level not in LEVELS:
            raise CommandError(f"{failure}(s) must be one of the following: {', '.join(LEVELS)}")
        return {"redis_log_level": level, "log_level": LEVELS[level]}
    field, minimum, maximum = _NUMBERS[name]
    number = parse_int64(value, f"{failure} couldn't be parsed into an integer")
    if not minimum <= number <= maximum:
        raise CommandError(f"{failure} must be between {minimum} and {maximum} inclusive")
    return {field: number}
