"""The operator's side of `kvclient import --follow`: the rounds' output, and their end."""

from __future__ import annotations

import json
import time
from collections.abc import Callable

from kvclient.cli.confirmation import Confirmation
from kvclient.cli.import_export_display import KEY_BYTES_SHOWN, Display, keys_text
from kvclient.cli.render import quoted
from kvclient.cli.terminal import echo
from kvclient.migration.files.jsonl_values import encode_bytes
from kvclient.migration.follow.following import GROWING_ROUNDS, ROUND_S, Follower, Round, Writes, is_falling_behind
from kvclient.migration.pieces import Report

PRINT_S = 10.0
"""As text, rounds with a similar estimate are printed only this often, so that they do not disturb typing."""


class Cutover:
    """Runs the rounds after the first copy. Create it early, because SIGUSR1 ends a process without a handler."""

    def __init__(self, display: Display, *, as_json: bool) -> None:
        self._display, self._as_json = display, as_json
        self._confirmation = Confirmation()
        self._rounds: list[Round] = []
        self._printed: tuple[float, Round] | None = None

    def run(self, follower: Follower, verify: Callable[[], None] | None) -> None:
        how = self._confirmation.how
        echo(f"Following changes. When the estimate is short enough, stop all writers. Then {how}.", err=True)
        while True:
            self._follow(follower)
            echo("Running the last round. Keep the writers stopped.", err=True)
            if (writes := self._finish(follower, verify)) is None:
                return
            self._confirmation.wait(0)  # Safety: whoever confirmed twice did not know of this writer yet.
            self._show_refusal(writes)

    def _follow(self, follower: Follower) -> None:
        pause_s = 0.0
        while not self._confirmation.wait(pause_s):
            self._show_round(latest := follower.round())
            pause_s = ROUND_S - latest.seconds

    def _finish(self, follower: Follower, verify: Callable[[], None] | None) -> Writes | None:
        display, begin = self._display, time.monotonic()
        follower.last_round()
        if writes := follower.writes():
            return writes
        follower.finish(report := Report(display.show))
        display.copy = report
        display.follow = {"rounds": follower.rounds, "last_round_seconds": round(time.monotonic() - begin, 3)}
        if verify is None:
            return None
        self._event("verifying")
        echo("The last round is complete. Keep the writers stopped for --verify, or skip it with Ctrl-C.", err=True)
        verify()
        if writes := follower.writes():
            display.copy, display.verify, display.follow = follower.attempts, None, None
        return writes

    def _event(self, name: str, **fields: object) -> None:
        if self._as_json:
            rounded = {key: round(value, 3) if isinstance(value, float) else value for key, value in fields.items()}
            echo(json.dumps({"event": name, **rounded}))

    def _show_round(self, latest: Round) -> None:
        self._rounds = [*self._rounds[-GROWING_ROUNDS:], latest]
        if is_behind := is_falling_behind(self._rounds):
            self._display.show(
                f"{GROWING_ROUNDS} rounds in a row have grown, because keys change faster than they are copied. "
                "Waiting will not shorten the last round; stop some writers first"
            )
        self._event("round", **latest._asdict(), falling_behind=is_behind)
        if not self._as_json and self._is_news(latest):
            self._printed = time.monotonic(), latest
            echo(
                f"Round {latest.number}: {keys_text(latest.keys)} in {latest.seconds:.1f} s"
                f"{f'; {latest.failed:,} cannot be copied' if latest.failed else ''}. "
                f"The last round would take about {latest.last_round_seconds:.1f} s.",
                err=True,
            )

    def _is_news(self, latest: Round) -> bool:
        if self._printed is None:
            return True
        when, printed = self._printed
        is_similar = 2 / 3 < latest.last_round_seconds / printed.last_round_seconds < 3 / 2
        is_due = time.monotonic() - when >= PRINT_S and bool(latest.keys or printed.keys)
        return is_due or not is_similar or latest.failed != printed.failed

    def _show_refusal(self, writes: Writes) -> None:
        keys = ", ".join(quoted(key[:KEY_BYTES_SHOWN]) for key in writes.keys)
        lines = [
            "Not finished: the source is still being written. Do not use the cluster yet.",
            f"  Changed keys include: {keys}" if keys else "  A consumer group or a function library has changed.",
            *([f"  Active clients include: {', '.join(writes.clients)}"] if writes.clients else []),
            *(["  If those keys need not move, you can start again with --exclude."] if keys else []),
            f"Still following. Stop that writer. Then {self._confirmation.how}.",
        ]
        echo("\n".join(lines), err=True)
        self._event("still_written", keys=[*map(encode_bytes, writes.keys)], clients=writes.clients)
