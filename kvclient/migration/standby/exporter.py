"""Keeps a standby in step with the cluster. Each round applies the change feed up to its present end."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain
from math import inf
from typing import NamedTuple, Self

from kvclient.calls import dedicate_to_copy
from kvclient.client import KVClient
from kvclient.errors import CommandError, Compacted, Diverged, NotApplied, PermissionDenied, Unknown, WrongCluster
from kvclient.feed import Change, ChangePage
from kvclient.migration.pieces import Libraries, MigrationError, Outcome, Problem
from kvclient.migration.reading.field_expiry import why_no_field_expiry
from kvclient.migration.servers.connection import Endpoint
from kvclient.migration.servers.libraries import LIST_LIBRARIES, parse_libraries
from kvclient.migration.servers.receipts import RECEIPTS
from kvclient.migration.servers.server import Interrupted, Server
from kvclient.migration.standby.standby import START, START_OVER, Marker, Moved, Standby, State, check_kind, read_marker
from kvclient.migration.standby.steps import Native, Steps
from kvclient.replies import ErrorReply
from kvclient.requests import command
from kvclient.wire import pack

ROUND_S = 0.1
"""The shortest time between the starts of two rounds. Shorter rounds would cost the cluster more reads."""
BEAT_S = 1.0
"""How often the libraries are compared, and the marker is written even without a change."""
TAKEOVER_S = 3.0
"""A marker that has not changed for this long is taken over. If its exporter is only slow, that one then stops."""
PAGE_CHANGES = 10_000
EXAMPLES = 10
COPYING, FOLLOWING, WAITING = "copying", "following", "waiting"
LACKS_FIELD_TTLS = "its fields are copied without their TTLs, which need Redis 7.4 or Valkey 9"
TO_FINISH = "To use the standby as it is, repeat the command with --finish in place of --follow"
Inspect = Callable[[Server, list[Change]], None]


class Progress(NamedTuple):
    """The standby after a page. It has every write that the cluster had acknowledged `lag_seconds` ago.

    That is None during the first copy. `behind` counts log entries, and `problem` says why the exporter is waiting."""

    phase: str
    seq: int
    behind: int | None
    keys: int
    lag_seconds: float | None
    problem: str = ""


class Exporter:
    """One run of `kvclient export --follow`. All methods raise MigrationError, or KVError if the cluster refuses.

    `cluster` is a new client. `say` gets the warnings, and `foresee` what the standby cannot hold."""

    def __init__(
        self,
        cluster: KVClient,
        identity: str,
        target: Endpoint,
        say: Callable[[str], None],
        foresee: Callable[[Problem], None],
    ) -> None:
        dedicate_to_copy(cluster, identity)
        self._cluster, self._identity, self._target = cluster, identity, target
        self._say, self._foresee = say, foresee
        self._owner = secrets.token_hex(8)
        self._standby: Standby | None = None
        self._state = State(identity=identity)
        self._keys = self._end_seq = 0
        self._run_id = ""  # that of the server, once this run has written to it
        self._is_too_old = False
        self._libraries: Libraries | None = None
        self._libraries_s = self._beat_s = -inf
        self._clock_offset_ms = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()

    def _close(self) -> None:
        if self._standby is not None:
            self._standby.server.close()
            self._standby = None

    def round(self, inspect: Inspect | None = None) -> Iterator[Progress]:
        """Yield after each page. The last item is FOLLOWING if the round is complete, and otherwise WAITING.

        With `inspect`, which sees each page before the standby does, the libraries are compared in any case."""
        try:
            try:
                yield from self._round(inspect)
            except (NotApplied, Unknown) as error:
                if type(error) not in (NotApplied, Unknown):
                    raise
                self._store(Steps(), self._state)
                yield self._progress(WAITING, f"the cluster is unavailable ({error})")
        except Interrupted as error:
            self._close()
            problem = "has a marker that was changed" if isinstance(error, Moved) else f"is unavailable ({error})"
            yield self._progress(WAITING, f"{self._target.name} {problem}")
        except (Diverged, WrongCluster):
            raise MigrationError(self._of_another_history()) from None

    def _round(self, inspect: Inspect | None) -> Iterator[Progress]:
        if not self._run_id:
            self._check_access()
        standby = self._standby or self._attach()
        asked_s = time.monotonic()
        seconds, microseconds = self._cluster.execute(command("TIME"))
        started_ms = 1000 * int(seconds) + int(microseconds) // 1000
        self._clock_offset_ms = started_ms - 1000 * asked_s
        if inspect or time.monotonic() >= self._libraries_s + BEAT_S:
            self._copy_libraries(standby)
        for page in self._pages():
            if page.cursor != self._state.cursor:
                self._check_access()
            if inspect:
                inspect(standby.server, page.changes)
            before = self._state
            self._apply(standby, page, started_ms)
            yield self._progress(FOLLOWING if self._state.has_caught_up else COPYING, before=before)

    def inspect_rest(self, server: Server, inspect: Inspect) -> None:
        """Show the changes after the last round to `inspect`, without applying them. Raises KVError."""
        for page in self._cluster.changes(cursor=self._state.cursor, follow=False, retry_s=0):
            server.retry(partial(inspect, server, page.changes))

    def _check_access(self) -> None:
        """Safety: the feed silently omits what its user may not read. Only an admin of all keys may name RECEIPTS."""
        try:
            self._cluster.execute(command("EXISTS", RECEIPTS))
        except PermissionDenied as error:
            raise MigrationError(
                f"--follow needs an admin of the cluster, who sees all keys and jobs ({error})"
            ) from None

    def _pages(self) -> Iterator[ChangePage]:
        cursor = START if self._is_too_old else self._state.cursor
        try:
            feed = self._cluster.changes(cursor=cursor, follow=False, count=PAGE_CHANGES, retry_s=0)
            self._end_seq = int(feed.end_seq or 0)
            for page in feed:
                yield page
                self._is_too_old = False
        except Compacted:
            self._is_too_old = True
            self._say(
                f"the cluster no longer has its log after the standby's seq {self._state.seq:,}, so everything is "
                "copied again. A larger retain_bytes allows longer interruptions"
            )
            yield from self._pages()
        except CommandError as error:
            if "output_bytes_max" not in error.text:
                raise
            raise MigrationError(
                f"a transaction after seq {self._state.seq:,} is too large for one reply. Raise the limit with "
                "`kvnode config set output_bytes_max SIZE`, then repeat the command"
            ) from None

    def _apply(self, standby: Standby, page: ChangePage, started_ms: int) -> None:
        takes_field_ttls = not why_no_field_expiry(standby.server)
        steps, state = Steps(page.changes, takes_field_ttls=takes_field_ttls), self._state
        if self._is_too_old:
            state = State(identity=self._identity, owner=self._owner)
        if takes_field_ttls and steps.field_ttls:
            state = replace(state, has_field_ttls=True)
        elif steps.field_ttls:
            for db, key in steps.field_ttls:
                self._foresee(Problem(Outcome.FAILED, LACKS_FIELD_TTLS, db, key))
            examples = dict.fromkeys([*state.lacking, *((db, key[:200].hex()) for db, key in steps.field_ttls)])
            state = replace(state, lacking=tuple(examples)[:EXAMPLES])
        if page.seq >= self._end_seq:
            state = replace(state, current_ms=started_ms, has_caught_up=True)
        elif page.seq and page.changes:
            state = replace(state, current_ms=max(state.current_ms, page.changes[-1].time_ms))
        is_due = bool(page.changes) or state.has_caught_up != self._state.has_caught_up
        self._store(steps, replace(state, cursor=page.cursor), is_due=is_due)

    def _store(self, steps: Steps, state: State, *, is_due: bool = False) -> None:
        if self._standby is not None and (is_due or time.monotonic() >= self._beat_s + BEAT_S):
            for reply in self._standby.apply(steps, state):
                if isinstance(reply, ErrorReply):  # Safety: the standby now lacks a change.
                    self._standby.apply(Steps(), State(identity=self._identity, owner=self._owner))
                    raise MigrationError(f"{self._standby.server.refusal(reply)}. Repeat the command to copy again")
            self._keys, self._beat_s = self._standby.keys, time.monotonic()
        self._state = state

    def _progress(self, phase: str, problem: str = "", before: State | None = None) -> Progress:
        """The lag is greatest just before a page takes effect, so it counts from the state `before` that."""
        state, now_ms = self._state, 1000 * time.monotonic() + self._clock_offset_ms
        current_ms = (before if before and before.has_caught_up else state).current_ms
        lag_s = max(0.0, now_ms - current_ms) / 1000 if state.has_caught_up else None
        behind = None if phase == WAITING else max(0, self._end_seq - state.seq)
        return Progress(phase, state.seq, behind, self._keys, lag_s, problem)

    # --- libraries ---

    def _wanted_libraries(self) -> Libraries:
        listed = self._cluster.execute(command(*LIST_LIBRARIES))
        return parse_libraries([[*chain.from_iterable(each.items())] for each in listed])

    def _copy_libraries(self, standby: Standby) -> None:
        """The feed omits libraries. One that the standby refuses is tried again when any of them changes."""
        wanted = self._wanted_libraries()
        self._libraries_s = time.monotonic()
        if wanted == self._libraries:
            return
        existing, steps = _libraries_of(standby.server), Steps()
        deleted = [name for name, code in existing.items() if wanted.get(name) != code]
        loaded = [name for name, code in wanted.items() if existing.get(name) != code]
        for name in deleted:
            steps.add_native(Native(0, (b"FUNCTION", b"DELETE", name.encode())))
        for name in loaded:
            steps.add_native(Native(0, (b"FUNCTION", b"LOAD", wanted[name])))
        for name, reply in zip(deleted + loaded, standby.apply(steps, self._state), strict=True):
            if isinstance(reply, ErrorReply):
                self._foresee(Problem(Outcome.FAILED, f"library {name}: {standby.server.refusal(reply)}"))
        self._libraries = wanted

    # --- connecting ---

    def _attach(self) -> Standby:
        """Connect, and continue from the marker. Only the first connection must succeed at once."""
        try:
            server = Server(self._target)
        except MigrationError as error:
            if not self._run_id:
                raise
            raise Interrupted(str(error).partition(": ")[2]) from None
        try:
            check_kind(server)
            marker = self._free_marker(server)
            state = self._state_to_continue(server, marker)
            standby = Standby(server, marker and marker.state, self._say)
            standby.apply(Steps(), state)
        except BaseException:
            server.close()
            raise
        self._standby, self._state, self._keys, self._run_id = standby, state, standby.keys, server.info["run_id"]
        self._libraries, self._libraries_s, self._is_too_old = None, -inf, False
        return standby

    def _free_marker(self, server: Server) -> Marker | None:
        marker = read_marker(server)
        if marker is None or marker.state.owner in ("", self._owner) or marker.age_s >= TAKEOVER_S:
            return marker
        deadline = time.monotonic() + TAKEOVER_S - max(0, marker.age_s)
        while time.monotonic() < deadline:
            time.sleep(ROUND_S)
            if (later := read_marker(server)) and later.state != marker.state:
                raise MigrationError(f"another `kvclient export` is writing to {server.name}, so this one has stopped")
        return read_marker(server)

    def _state_to_continue(self, server: Server, marker: Marker | None) -> State:
        new = State(identity=self._identity, owner=self._owner)
        if marker is None:
            if self._run_id == server.info.get("run_id"):
                raise MigrationError(
                    f"{server.name} was flushed, or --finish has made it ready; the export has stopped"
                )
            wanted = self._wanted_libraries()
            if others := sorted(name for name, code in _libraries_of(server).items() if wanted.get(name) != code):
                raise MigrationError(
                    f"{server.name} has function libraries of its own ({', '.join(others)}). Nothing was written. Use "
                    "an empty server, or delete them with FUNCTION FLUSH if they are not needed"
                )
            if self._run_id:
                self._say(f"{server.name} has restarted without its data, so everything is copied again")
            return new
        if not marker.state.owner:
            raise MigrationError(
                f"--finish has begun in {server.name}, so the export has stopped. If it was interrupted, repeat it"
            )
        if marker.state.identity != self._identity:
            raise MigrationError(self._of_another_history())
        if marker.fault:
            self._say(f"an earlier run could not apply a change ({marker.fault}), so it is copied again")
            return new
        return replace(marker.state, owner=self._owner)

    def _of_another_history(self) -> str:
        return (
            f"{self._target.name} is the standby of another cluster, or the cluster has been restored since, so the "
            f"standby may have writes that the cluster lacks. It is unchanged. {TO_FINISH}. {START_OVER}"
        )


def _libraries_of(server: Server) -> Libraries:
    [reply] = server.exchange(0, [pack(LIST_LIBRARIES)])
    if isinstance(reply, ErrorReply):
        raise MigrationError(f"--follow needs to list function libraries, but {server.refusal(reply)}")
    return parse_libraries(reply)
