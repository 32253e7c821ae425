"""The replicated forms of CLIENT PAUSE and CLIENT UNPAUSE. node/sessions/client_pause.py puts a pause into effect."""

from __future__ import annotations

from typing import Final

from kvnode.reply import OK, CommandError, Reply
from kvnode.store.evaluation import Evaluation, TakesLong
from kvnode.store.execution.arguments import INT64_MAX, keyword, parse_int64
from kvnode.store.execution.slicing import LongCommand
from kvnode.store.execution.spec import command

PAUSE: Final[bytes] = b"\0CLIENTPAUSE"
UNPAUSE: Final[bytes] = b"\0CLIENTUNPAUSE"
SETTING: Final[bytes] = b"client-pause"
"""Its value is empty, or the mode and the end in cluster time, as in `WRITE 1798594137000`."""


def parse_setting(value: bytes) -> tuple[int, bool]:
    """Return the end of the pause, or 0, and whether it includes reads."""
    mode, _, end = value[:32].partition(b" ")
    return int(end) if end.isdigit() else 0, mode == b"ALL"


def _pause_alone(store: Evaluation, args: list[bytes]) -> LongCommand:
    """As in Redis, the later end and the stricter mode of two pauses apply."""
    if len(args) > 3:
        raise CommandError("ERR unknown subcommand or wrong number of arguments for 'pause'. Try CLIENT HELP.")
    mode = keyword(args[2]) if len(args) == 3 else b"ALL"
    if mode not in (b"WRITE", b"ALL"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    timeout_ms = parse_int64(args[1], "ERR timeout is not an integer or out of range")
    if not 0 <= timeout_ms <= INT64_MAX - store.now_ms:
        raise CommandError("ERR timeout is negative" if timeout_ms < 0 else "ERR timeout is out of range")
    yield
    end_ms, includes_reads = parse_setting(store.setting(SETTING))
    if end_ms > store.now_ms and includes_reads:
        mode = b"ALL"
    store.apply(("SETTING", SETTING, b"%b %d" % (mode, max(end_ms, store.now_ms + timeout_ms))))
    return OK


@command(
    "CLIENT|PAUSE timeout:int [mode]",
    "write @connection @admin @dangerous",
    "Start or extend a pause",
    internal_name=PAUSE,
    splits=_pause_alone,
)
def _pause(store: Evaluation, args: list[bytes]) -> Reply:
    """Safety: As a long command, it runs alone. The leader looks for a pause only before each run of commands."""
    raise TakesLong("ERR a pause must run alone")


@command("CLIENT|UNPAUSE", "write frees @connection @admin @dangerous", "End a pause", internal_name=UNPAUSE)
def _unpause(store: Evaluation, args: list[bytes]) -> Reply:
    if store.setting(SETTING):
        store.apply(("SETTING", SETTING, b""))
    return OK
