"""A *history* is a state and the records after it. places.py reads one, and `History.state_at` replays it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, dropwhile, takewhile
from pathlib import Path

from kvnode.admin.formatting import moment
from kvnode.admin.history.narrow import ALL_KEYS, Keys, Rows, Selection, records_in
from kvnode.admin.logged_members import last_membership
from kvnode.log.checkpoint import BLOCK_BYTES, PREAMBLE, StoredState, write_state
from kvnode.log.errors import LogError
from kvnode.log.files import REAL, Files, file_size
from kvnode.log.mark import RecordEnd
from kvnode.log.record import SEQ_MAX, Record
from kvnode.membership import Membership
from kvnode.node.checkpoint_builder.fold import Folding
from kvnode.store.effects import Entry, unwrap
from kvnode.store.setting_names import USER

Report = Callable[[int], None]


def ignore_progress(count: int) -> None:
    pass


@dataclass(frozen=True, slots=True)
class History:
    """An initial state and the contiguous records after it, as a place has them for one point.

    `begin` and `begin_ms` are the log position and cluster time of the state. `end` and `end_ms` are those of the last
    record. `size` is the total size in bytes. For an archive, `path` is its location as a string.

    `state` is None if the initial state is empty, and `records` yields the records. Both read the files again on every
    use and may raise BadRecord or OSError, because a running node may have changed its files.
    """

    path: Path | str
    cluster_id: str
    begin: RecordEnd
    begin_ms: int
    end: RecordEnd
    end_ms: int
    size: int
    has_log: bool
    state: StoredState | None
    records: Callable[[], Iterator[Record]]
    until_seq: int = field(default=SEQ_MAX, kw_only=True)
    """The last entry of the point that was read, or SEQ_MAX for all. A requested seq may lie outside the history."""

    @property
    def extent(self) -> str:
        """The first and last state, for messages."""
        start = f"seq {self.begin.seq} ({moment(self.begin_ms)})" if self.begin.seq else "the cluster's start"
        return f"{start} to seq {self.end.seq} ({moment(self.end_ms)})"

    def records_after(self, seq: int) -> Iterator[Record]:
        """Yield the records that end after `seq`. The first one may have earlier entries too."""
        records = self.records.seek(seq) if isinstance(self.records, IndexedRecords) else self.records()
        return dropwhile(lambda record: record.last_seq <= seq, records)

    def state_at(
        self,
        seq: int = SEQ_MAX,
        keys: Keys = ALL_KEYS,
        *,
        place: Path,
        report: Report = ignore_progress,
        on_record: Callable[[Record], object] | None = None,
        files: Files = REAL,
    ) -> State:
        """Replay the records up to the entry `seq`. The state may have other keys than `keys`, with wrong values.

        `report` gets the size in bytes of each piece, and `on_record` each record that is read, as `narrowed` leaves
        it. Temporary files are named `<place>.*.tmp`, and the caller must delete them. Raises LogError if `seq` is
        outside the history, BadRecord or OSError.
        """
        if seq < self.begin.seq:
            raise LogError(
                f"{self.path} cannot be restored to a point before seq {self.begin.seq}"
                + ("." if self.has_log else ": it has no log. Use a backup made with `kvnode backup --with-log`.")
            )
        if seq != SEQ_MAX and seq > self.end.seq:
            raise LogError(f"{self.path} ends at seq {self.end.seq} and does not contain seq {seq}.")
        history = self.narrowed(keys, place, seq)
        state = State(history, Folding(files, place), report)
        for record in history.records():
            if on_record:
                on_record(record)
            if record.first_seq <= seq + 1 <= record.last_seq:
                state.left_out = record
            if record.first_seq > seq:
                break
            state.apply(record, seq)
        return state

    def narrowed(self, keys: Keys, place: Path, until_seq: int = SEQ_MAX) -> History:
        """Return a smaller history that is the same for `keys` up to `until_seq`, and may end with that seq's record.

        Its records keep their positions and times, and all effects without a key except messages. Their `raw` bytes
        can be searched for a verb or a key, but are not a frame. It is stored in two files `<place>.*.tmp`.
        """
        if keys.are_all:
            return self
        selection = Selection(keys)
        rows = Rows(self.records, selection, until_seq)
        log = self._store(Path(f"{place}.log.tmp"), rows)
        if selection.lacks_a_renamed_key:
            if not selection.has_all_renames:
                return self
            selection.add_renamed_keys()
            log = self._store(log.path, rows)
        state = self._store(Path(f"{place}.state.tmp"), selection.in_state(self.state) if self.state else ())
        end, end_ms = (end_of(rows.last), rows.last.time_ms) if rows.last else (self.end, self.end_ms)
        size = file_size(REAL, state.path) + file_size(REAL, log.path)
        records = IndexedRecords(partial(records_in, log))
        return replace(self, end=end, end_ms=end_ms, size=size, state=state, records=records)

    def _store(self, path: Path, entries: Iterable[Entry]) -> StoredState:
        fd = REAL.create(path)
        try:
            write_state(REAL, path, fd, self.cluster_id, self.begin, self.begin_ms, entries)
        finally:
            REAL.close(fd)
        return StoredState(REAL, path)


class State:
    """The result of `History.state_at`.

    `end` is the position of the last entry included, and `time_ms` is the cluster time of the record that contains it.
    `left_out` is the record with the next entry, if the replay has seen one. `base` is what the records apply to.
    """

    def __init__(self, history: History, folding: Folding, report: Report) -> None:
        self.base, self.end, self.time_ms = history.state, history.begin, history.begin_ms
        self.left_out: Record | None = None
        self._folding, self._report = folding, report

    def apply(self, record: Record, until_seq: int) -> None:
        """Add the entries of the next record that follow `end`, up to `until_seq`."""
        self._report(record.size)
        first, last_seq = max(0, self.end.seq + 1 - record.first_seq), min(record.last_seq, until_seq)
        self._folding.add(record.entries[first : last_seq + 1 - record.first_seq], record.size)
        self.end, self.time_ms = RecordEnd(last_seq, record.term, record.checksum), record.time_ms

    def entries(self) -> Iterator[Entry]:
        """Return the minimal sequence of entries that recreates the state. Call this only once."""
        return self._folding.entries(self.base, self._report_block)

    def _report_block(self, block: Sequence[Entry]) -> None:
        """Estimate the block's size. Only its last entry can take it beyond BLOCK_BYTES."""
        self._report(max(BLOCK_BYTES, sum([len(each) for each in unwrap(block[-1])[1] if type(each) is bytes])))


@dataclass(frozen=True, slots=True)
class IndexedRecords:
    """A value for `History.records` whose `seek(seq)` skips most or all of the records that end by `seq`."""

    seek: Callable[[int], Iterator[Record]]

    def __call__(self) -> Iterator[Record]:
        return self.seek(0)


def end_of(record: Record) -> RecordEnd:
    return RecordEnd(record.last_seq, record.term, record.checksum)


def identity_of(source: History) -> str:
    """Return the cluster identity in a source, or "" if it has none. Raises BadRecord or OSError."""
    return first_identity(_without_stored_keys(source.state, source.records()))


def membership_after(state: StoredState | None, records: Iterable[Record]) -> Membership | None:
    """Return the last logged membership, whether or not it is committed. Raises BadRecord or OSError."""
    return last_membership(_without_stored_keys(state, records))


def users_of(source: History) -> dict[bytes, bytes]:
    """Return the SETTING values of the cluster users at the end of a source. Raises BadRecord or OSError."""
    entries = _without_stored_keys(source.state, source.records())
    effects = (effect for entry in entries for effect in (entry[1] if entry[0] == "TX" else (entry,)))
    return {name: rules for name, rules in settings_in(effects).items() if name.startswith(USER)}


def settings_in(entries: Iterable[Entry]) -> dict[bytes, bytes]:
    last = {entry[1]: entry[2] for entry in entries if entry[0] == "SETTING"}
    return {name: value for name, value in last.items() if value}


def _without_stored_keys(state: StoredState | None, records: Iterable[Record]) -> Iterator[Entry]:
    stored = chain.from_iterable(state.blocks() if state else ())
    preamble = takewhile(lambda entry: entry[0] in PREAMBLE, stored)
    return chain(preamble, chain.from_iterable(record.entries for record in records))


def split_preamble(entries: Iterator[Entry]) -> tuple[list[Entry], Iterator[Entry]]:
    """Split the entries of a state into those that precede the first key, and the rest."""
    preamble: list[Entry] = []
    for entry in entries:
        if entry[0] not in PREAMBLE:
            return preamble, chain([entry], entries)
        preamble.append(entry)
    return preamble, entries


def first_identity(entries: Iterable[Entry]) -> str:
    return next((str(entry[1], "ascii", "replace") for entry in entries if entry[0] == "IDENTITY"), "")
