"""Lenient parsing of user input: whitespace, quotes, units and file encodings."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB

_INVISIBLE: Final = "\ufeff\u200b"  # byte-order mark and zero-width space
_QUOTES: Final = {'"': '"', "'": "'", "“": "”", "‘": "’", "„": "“"}
_NUMBER: Final = re.compile(r"([0-9]{1,19})\s*([a-z]*)", re.IGNORECASE)
# As in redis.conf: 1k is 1000 bytes, 1kb is 1024.
SIZES: Final = {"": 1, "b": 1, "k": 1000, "m": 1000**2, "g": 1000**3} | {
    unit: size for size, units in ((KIB, "kb kib"), (MIB, "mb mib"), (GIB, "gb gib")) for unit in units.split()
}
TIMES: Final = {"": 1, "ms": 1, "s": 1000, "min": 60_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
SECONDS: Final = {"": 1} | {unit: ms // 1000 for unit, ms in TIMES.items() if ms >= 1000}
COUNTS: Final = {"": 1}
KEY_PATTERNS_CHARS_MAX: Final = 4 * KIB
PASSWORD_SETTINGS: Final = ("password", "requirepass")
PASSWORD_BYTES_MAX: Final = 4 * KIB
REDIS_SETTING_HINTS: Final = {
    **dict.fromkeys(PASSWORD_SETTINGS, "settings hold no secrets; use password_file or KVNODE_PASSWORD"),
    "aclfile": "use acl_file",
    "appendfsync": "kvnode always fsyncs a write before it replies",
    "appendonly": "kvnode always keeps a write-ahead log",
    "bind": "use listen",
    "dir": "use data",
    "maxclients": "use clients_max",
    "port": "ports are part of the cluster setting, or of --port for a single node",
}
"""Advice for settings that are carried over from redis.conf."""
_PASTE_ARTIFACTS: Final[dict[str, Iterable[str]]] = {
    'curly quotes instead of "': "“”„‘’",
    "a no-break space (U+00A0) instead of a normal space": "\u00a0",
    "a Markdown code fence (```)": ("```",),
}
_SWITCHES: Final = {"true": 1, "yes": 1, "on": 1, "false": 0, "no": 0, "off": 0}
_EXAMPLES: Final = {
    id(SIZES): "size (like 65536, 64KiB, 16MB)",
    id(TIMES): "time (like 100, 100ms, 5s)",
    id(SECONDS): "time in seconds (like 300, 300s, 5min)",
}


def clean(text: str, invisible_in_quotes: str = _INVISIBLE) -> str:
    """Strip the whitespace and paired quotes that editors, env files and spreadsheets leave around a value.

    kvclient has its own copy of this and of the rules for passwords. A test runs both through the same cases."""
    text = text.strip().strip(_INVISIBLE).strip()
    while len(text) >= 2 and _QUOTES.get(text[0]) == text[-1] and not {text[0], text[-1]} & set(text[1:-1]):
        text = text[1:-1].strip().strip(invisible_in_quotes).strip()
    return text


def paste_hints(text: str) -> str:
    """Name the common copy-and-paste artifacts in a file that could not be parsed."""
    return "".join(f"; it contains {what}" for what, signs in _PASTE_ARTIFACTS.items() if any(map(text.count, signs)))


def units_of(setting: str) -> dict[str, int]:
    """Return the units that a numeric setting accepts."""
    if setting in ("timeout", "tcp_keepalive"):
        return SECONDS
    return SIZES if "bytes" in setting or setting == "maxmemory" else TIMES if setting.endswith("_ms") else COUNTS


def parse_number(value: object, minimum: int, maximum: int, units: dict[str, int] = COUNTS) -> int:
    """Parse a number with an optional unit and check its inclusive bounds. Raises ValueError.

    `false` is accepted if the minimum is 0, and `true` if the maximum is 1.
    """
    text = clean(str(value)) if isinstance(value, int | str) else ""
    switch = _SWITCHES.get(text.lower())
    if switch is not None and (maximum == 1 or switch == minimum == 0):
        return switch
    match = _NUMBER.fullmatch(text)
    if match is None or match[2].lower() not in units:
        expected = "number, true or false" if maximum == 1 else _EXAMPLES.get(id(units), "number")
        raise ValueError(f"{value!r} is not a {expected}")
    number = int(match[1]) * units[match[2].lower()]
    if not minimum <= number <= maximum:
        raise ValueError(f"{value} is out of range ({minimum} to {maximum})")
    return number


def decode_file(data: bytes) -> str:
    """Decode a UTF-8 text file and normalize its newlines to LF. Raises ValueError for other encodings."""
    if data.startswith((b"\xff\xfe", b"\xfe\xff")) or data[:200].count(0) > len(data[:200]) // 4:
        raise ValueError("it is saved as UTF-16; save it as UTF-8")
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8 (possibly Latin-1 or Windows-1252); save it as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def parse_password(text: str) -> bytes:
    """Return a password without the whitespace around it. Quotes are part of it. Raises ValueError.

    Safety: An empty password is an error, so that an unset variable or an empty file cannot open the node."""
    password = text.strip().strip(_INVISIBLE).strip().encode("utf-8", "surrogateescape")
    if not password:
        raise ValueError("it is empty")
    if b"\n" in password:
        raise ValueError("it has more than one line")
    if len(password) > PASSWORD_BYTES_MAX:
        raise ValueError(f"it is longer than {PASSWORD_BYTES_MAX} bytes")
    return password


def parse_cluster_name(value: object) -> str:
    if not isinstance(value, str) or len(value.encode("utf-8", "surrogateescape")) > 256 or not value.isprintable():
        raise ValueError(f"{value!r} is not a printable string of at most 256 bytes")
    return value


def parse_choice(names: tuple[str, ...], value: object) -> str:
    name = str(value).lower()
    if name not in names:
        raise ValueError(f"{value!r} is not one of " + ", ".join(names))
    return name


def parse_service_name(value: object) -> str:
    """Accept only characters that need no escaping in a URL or in INFO."""
    if not isinstance(value, str) or not re.fullmatch(r"[A-Za-z0-9_.-]{1,256}", value):
        raise ValueError(f"{value!r} is not a service name (1 to 256 letters, digits or _.-)")
    return value


def parse_worker_user(value: object) -> str:
    if not isinstance(value, str) or not value.isprintable() or " " in value:
        raise ValueError("must be the name of one user")
    if value == "default":
        raise ValueError("must not be default, which producers use too; create a user with `kvnode user add`")
    return value


def parse_key_patterns(value: object) -> str:
    """Return glob patterns, given as a list or separated by spaces or commas, as one line with spaces between them."""
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        patterns = [re.sub("[ ,]", _escaped, each) for each in value]
    elif isinstance(value, str):
        patterns = [clean(each) for each in re.split(r"[ ,\t\r\n]+", value)]
    else:
        raise ValueError(f"{value!r} is not a list of patterns, such as 'queue:* jobs'")
    text = re.sub(r"[\x00-\x1f\x7f]", _escaped, " ".join(filter(None, patterns)))
    if re.search(r"""^\[\s*["']""", text):
        raise ValueError(f"{value!r} looks like an array; separate the patterns with spaces, such as 'queue:* jobs'")
    if re.search(r"(?<!\\)\\x(?![0-9a-fA-F]{2})", text):
        raise ValueError(f"{value!r} has a \\x that is not followed by two hexadecimal digits")
    if len(text) > KEY_PATTERNS_CHARS_MAX:
        raise ValueError(f"the patterns are too long ({len(text)} characters, the limit is {KEY_PATTERNS_CHARS_MAX})")
    return text


def _escaped(found: re.Match[str]) -> str:
    return f"\\x{ord(found[0]):02x}"


def key_patterns(text: str) -> list[bytes]:
    r"""Return the globs in a result of `parse_key_patterns`, where \xNN stands for a literal byte."""
    patterns = text.encode("utf-8", "surrogateescape").split()
    return [re.sub(rb"\\x([0-9a-fA-F]{2})", lambda found: b"\\%c" % int(found[1], 16), each) for each in patterns]
