"""The replicated forms of CONFIG SET and CONFIG GET, for the setting that belongs to the whole cluster."""

from __future__ import annotations

from typing import Final

from kvnode.reply import OK, CommandError, Reply
from kvnode.store import events
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.spec import command
from kvnode.store.view import View

SET: Final = b"\0CONFIGSET"
GET: Final = b"\0CONFIGGET"
CLUSTER_SET: Final = b"\0CLUSTERSET"
"""The node declares this one. In a transaction, it stands for CONFIG SET maxmemory or maxmemory-policy."""
INTERNAL_COMMANDS: Final[tuple[bytes, ...]] = (SET, GET, CLUSTER_SET)


def refusal(reason: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{events.SETTING.decode()}') - {reason}")


def checked_classes(text: bytes) -> bytes:
    """Return a value of notify-keyspace-events in the form in which it is logged. Raises CommandError."""
    if text.translate(None, b"Am" + events.LETTERS):
        raise refusal("Invalid event class character. Use 'Ag$lshzxeKEtdn'.")
    if b"m" in text:
        raise refusal("the class 'm' (key misses) is not supported, because reads do not pass through the log")
    return events.format_classes(events.parse_classes(text))


@command("CONFIG|SET classes", "write frees", "Choose the keyspace notifications", internal_name=SET)
def _set(store: Evaluation, args: list[bytes]) -> Reply:
    """Applications repeat this at every start. That logs nothing, and works even if the disk is full."""
    value = checked_classes(args[1])
    if value != store.setting(events.SETTING):
        store.apply(("SETTING", events.SETTING, value))
    return OK


@command("CONFIG|GET [name value [name value ...]]", "read", "Read the cluster's setting", internal_name=GET)
def _get(view: View, args: list[bytes]) -> Reply:
    """The arguments are the rest of the reply, which comes from the client's node."""
    return {**dict(zip(args[1::2], args[2::2], strict=False)), events.SETTING: view.setting(events.SETTING)}
