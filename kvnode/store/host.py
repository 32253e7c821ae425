"""What the evaluation of commands needs from the node around it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NoReturn

from kvnode.invariant import InvariantError


@dataclass
class EvaluationHost:
    """The functions and objects that the node supplies to running commands.

    Safety: No field has a default, so that no check can be left out by accident."""

    why_not_version: Callable[[int], str]  # why entries of this cluster version cannot be logged yet, or ""
    why_not_settings: Callable[[dict[str, str], dict[str, str]], str]  # gets the old and the new cluster settings
    admit_events: Callable[[int], bool]  # whether the disk has space for notifications of this size
    admits_above_maxmemory: Callable[[Any, list[bytes]], bool]  # gets a spec and a request; may raise CommandError
    eviction_ceiling: Callable[[], int]  # the size above which writes wait for evictions, or 0 if there will be none
    check_script_call: Callable[[Any, list[bytes]], None]  # gets a spec and a request; raises CommandError to deny it
    count_subscribers: Callable[[bytes, bool], int]  # of a channel, or of a shard channel
    stopwatch: Callable[[], float]  # returns seconds, and decides when long work yields
    pulse: Callable[[], None]  # keeps heartbeats going during work that cannot yield
    scripts: Any  # the `Scripts` of scripting/, which the store does not import


def _fail(*arguments: object) -> NoReturn:
    raise InvariantError("a command was evaluated without a node")


REPLAY: Final = EvaluationHost(
    _fail, _fail, _fail, _fail, _fail, _fail, _fail, stopwatch=float, pulse=lambda: None, scripts=None
)
"""The host while the log is replayed, which applies effects but evaluates no command."""
