"""Parses the requests that list `FIELDS numfields field ...`. Redis words the errors differently for each command."""

from __future__ import annotations

from typing import Final

from kvnode.reply import CommandError
from kvnode.store.commands.keys.expiry import CONDITIONS, UNIT_MS, UNIT_OF_COMMAND, parse_expiry
from kvnode.store.execution.arguments import keyword, parse_at_least, parse_int64, printable
from kvnode.store.execution.spec import ARGUMENTS_PER_SLICE
from kvnode.store.types.hashes import EXPIRES_MS_MAX


class FieldRequest:
    """A parsed request that lists hash fields. The fields, with their values in HSETEX, are `args[start:end]`.

    `ttl_option` is b"", PERSIST, KEEPTTL or a unit such as EX. With a unit, `expires_ms` is the new expiry time."""

    def __init__(self, args: list[bytes]) -> None:
        self.args = args
        self.name = args[0].decode().lower()
        self.key = args[1]
        self.start = self.end = 0
        self.condition = self.key_condition = self.ttl_option = b""
        self.expires_ms = 0

    def slices(self) -> list[list[bytes]]:
        starts = range(self.start, self.end, ARGUMENTS_PER_SLICE)
        return [self.args[at : min(at + ARGUMENTS_PER_SLICE, self.end)] for at in starts]

    def take_time(self, now_ms: int, unit: bytes, number: bytes) -> None:
        if parse_int64(number) < 0:
            raise CommandError("ERR invalid expire time, must be >= 0")
        self.ttl_option, self.expires_ms = unit, parse_expiry(now_ms, unit, number, self.name)
        if self.expires_ms > EXPIRES_MS_MAX:
            raise CommandError(f"ERR invalid expire time in '{self.name}' command")

    def take_last_fields(self, at: int, bad_count: str) -> None:
        if keyword(self.args[at]) != b"FIELDS":
            raise CommandError("ERR Mandatory argument FIELDS is missing or not at the right position")
        self.start, self.end = at + 2, len(self.args)
        if parse_at_least(self.args[at + 1], 1, bad_count) != self.end - self.start:
            raise CommandError("ERR The `numfields` parameter must match the number of arguments")


def parse_fields(args: list[bytes]) -> FieldRequest:
    """Parse a request without options, such as HTTL."""
    request = FieldRequest(args)
    request.take_last_fields(2, "ERR Number of fields must be a positive integer")
    return request


def parse_hexpire(args: list[bytes], now_ms: int) -> FieldRequest:
    request = FieldRequest(args)
    request.take_time(now_ms, UNIT_OF_COMMAND[request.name[1:]], args[2])
    if keyword(args[3]) in CONDITIONS:
        request.condition = keyword(args[3])
    request.take_last_fields(4 if request.condition else 3, "ERR Parameter `numFields` should be greater than 0")
    return request


_WRONG_COUNT: Final = "ERR wrong number of arguments"


def parse_options(args: list[bytes], now_ms: int, *, has_values: bool) -> FieldRequest:
    """Parse HGETEX, or HSETEX if `has_values` is set. Their options may precede or follow the fields."""
    request = FieldRequest(args)
    no_time = b"KEEPTTL" if has_values else b"PERSIST"
    at = 2
    while at < len(args):
        word = keyword(args[at])
        at += 1
        if word == b"FIELDS":
            at = _take_fields(request, at, 2 if has_values else 1)
        elif word == no_time or word in UNIT_MS:
            at = _take_ttl_option(request, at, now_ms, no_time)
        elif has_values and word in (b"NX", b"XX") and not request.key_condition:  # These are Valkey's.
            request.key_condition = word
        elif not has_values or word not in (b"FNX", b"FXX"):
            raise CommandError(f"ERR unknown argument: {printable(args[at - 1])}")
        elif request.condition:
            raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
        else:
            request.condition = word
    if not request.start:
        raise CommandError("ERR missing FIELDS argument")
    return request


def _take_fields(request: FieldRequest, at: int, group: int) -> int:
    """`at` is the position after the keyword. Return that of the next option."""
    if request.start:
        raise CommandError("ERR FIELDS keyword specified multiple times")
    if at + group > len(request.args):
        raise CommandError(f"{_WRONG_COUNT} for '{request.name}' command")
    count = parse_at_least(request.args[at], 1, bad_count := "ERR invalid number of fields")
    if count >= 2**31:
        raise CommandError(bad_count)
    request.start, request.end = at + 1, at + 1 + group * count
    if request.end > len(request.args):
        raise CommandError(_WRONG_COUNT)
    return request.end


def _take_ttl_option(request: FieldRequest, at: int, now_ms: int, no_time: bytes) -> int:
    if request.ttl_option:
        raise CommandError(f"ERR Only one of EX, PX, EXAT, PXAT or {no_time.decode()} arguments can be specified")
    request.ttl_option = keyword(request.args[at - 1])
    if request.ttl_option == no_time:
        return at
    if at == len(request.args):
        raise CommandError("ERR missing expire time")
    request.take_time(now_ms, request.ttl_option, request.args[at])
    return at + 1
