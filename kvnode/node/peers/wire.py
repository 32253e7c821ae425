"""Encodes and decodes peer messages. They are declared in protocol/ and raft/messages.py.

A frame is [code, field, …], with the fields in the order of the message class.

An Append carries its records in one binary field, exactly as they are stored in the log. The type and range of every
incoming field is checked, and an invalid message closes the connection. Records that fail verification are reported to
Raft instead, because a log mismatch before them takes precedence.
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any, Final, get_args, get_type_hints

from kvnode.config.members import why_invalid_id
from kvnode.log.record import BadRecord, Record, split
from kvnode.net.fields import Rule, is_a, is_number, number, row_of, some
from kvnode.net.frames import HELLO_BYTES_MAX as HELLO_BYTES_MAX  # re-exported for handshake code
from kvnode.net.frames import FrameError, frame, frame_head, unpack
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS
from kvnode.node.peers.record_validation import find_damage
from kvnode.node.protocol.checkpoints import Behind, CheckpointMade, CheckpointPiece, CheckpointWanted, FetchCheckpoint
from kvnode.node.protocol.cluster import (
    AdmissionAnswer,
    AdmissionQuestion,
    AdmissionTarget,
    ClockReading,
    ClockReply,
    ClockRequest,
    MemberReply,
    MemberRequest,
    MembersTarget,
    ShuttingDown,
    TransferReply,
    TransferRequest,
)
from kvnode.node.protocol.forwarding import Fence, Forward, ForwardReplies, ForwardScripts, LoggedForward, ReplyPart
from kvnode.node.protocol.peers import (
    Busy,
    ClientsDelayed,
    CommitsWanted,
    IdentityAdopted,
    OriginAdopted,
    UnprotectedQueues,
    WorkerCounts,
    WorkerCountsWanted,
    WorkerHosts,
)
from kvnode.node.protocol.pubsub import KINDS, SubscriberCounts
from kvnode.node.protocol.relay import RelayReply, RelayRequest
from kvnode.node.protocol.repair import CompareAnswer, CompareQuestion, Fetch, Fetched, Resync
from kvnode.node.protocol.reports import (
    FIELD_RULES,
    AbsentMembers,
    ArchiveProgress,
    ArchiverReport,
    StatusQuery,
    StatusReport,
)
from kvnode.node.protocol.script_kill import KillScript, ScriptEnded, ScriptRunning
from kvnode.node.protocol.tracking import Stamps, StampsWanted
from kvnode.raft import messages as m
from kvnode.store.database import DATABASES

CONTROL: Final = "control"
DATA: Final = "data"
RECORDS: Final = "records"
CHANNELS: Final = (CONTROL, DATA, RECORDS)
"""A node has one connection to each peer per channel. The control channel carries urgent messages. The data channel
carries records and forwarded requests, so that bulk traffic never delays a heartbeat. The records channel is for
fetching lost records and checkpoints."""

MAGIC: Final = "kvnode peer"
VERSION: Final = 1
CONTROL_BYTES_MAX: Final = 4096
"""Size limit for a frame on the control channel and for a request on the records channel."""
ENVELOPE_BYTES_MAX: Final = 1024 * 1024
"""The overhead allowed in a frame on top of one record or request of the maximum size."""


# Do not pass these unions to isinstance: compiled code handles a tuple of classes much faster.
# A type's position in Message is its code on the wire, so only append to it.
Message = (
    m.Append
    | m.AppendReply
    | m.Heartbeat
    | m.HeartbeatReply
    | m.ReadIndexRequest
    | m.ReadIndexReply
    | m.LogPosition
    | m.ConflictHint
    | m.Damaged
    | m.HigherTerm
    | m.PreVoteRequest
    | m.PreVoteReply
    | m.VoteRequest
    | m.VoteReply
    | m.TimeoutNow
    | AdmissionQuestion
    | AdmissionAnswer
    | AdmissionTarget
    | Forward
    | ForwardReplies
    | Fetch
    | Fetched
    | CompareQuestion
    | CompareAnswer
    | Resync
    | Behind
    | CheckpointWanted
    | CheckpointMade
    | FetchCheckpoint
    | CheckpointPiece
    | ClockReading
    | ForwardScripts
    | OriginAdopted
    | ClockRequest
    | ClockReply
    | LoggedForward
    | Fence
    | TransferRequest
    | TransferReply
    | ShuttingDown
    | SubscriberCounts
    | StatusQuery
    | StatusReport
    | Busy
    | ReplyPart
    | IdentityAdopted
    | MembersTarget
    | MemberRequest
    | MemberReply
    | CommitsWanted
    | StampsWanted
    | Stamps
    | ClientsDelayed
    | UnprotectedQueues
    | AbsentMembers
    | ScriptRunning
    | KillScript
    | ScriptEnded
    | RelayRequest
    | RelayReply
    | ArchiveProgress
    | WorkerHosts
    | ArchiverReport
    | WorkerCountsWanted
    | WorkerCounts
    | m.PromiseRequest
    | m.PromiseReply
)
RecordsMessage = Fetch | Fetched | FetchCheckpoint | CheckpointPiece
_RECORDS: Final = (Fetch, FetchCheckpoint, Fetched, CheckpointPiece)
ANSWERS: Final = (Fetched, CheckpointPiece)

_TYPES: Final[tuple[type[Any], ...]] = get_args(Message)
_APPEND: Final = 0
_APPEND_FIELDS: Final = 7
_DATA: Final[tuple[type[Any], ...]] = (
    m.Append,
    Forward,
    ForwardReplies,
    ForwardScripts,
    ReplyPart,
    Fence,
    SubscriberCounts,
    StampsWanted,
    Stamps,
    RelayRequest,
    RelayReply,
    UnprotectedQueues,
    WorkerHosts,
    WorkerCounts,
)
_CHANNELS: Final[dict[type[Any], str]] = {
    kind: DATA if issubclass(kind, _DATA) else RECORDS if issubclass(kind, _RECORDS) else CONTROL for kind in _TYPES
}
_CODES: Final = {kind: code for code, kind in enumerate(_TYPES)}
_FIELDS: Final = {kind: [field.name for field in fields(kind)] for kind in _TYPES}

TERM_BITS: Final = 53
"""Limit on terms and on cluster times in ms, which no real cluster reaches. Accepting a value near the integer maximum
would leave no room for a next one, and would block elections or writes permanently."""
_BITS: Final = dict.fromkeys(("term", "last_term", "term_there", "wall_ms", "cluster_ms"), TERM_BITS) | dict.fromkeys(
    ("checksum", "last_checksum", "after_checksum"), 32
)
"""The width of integer fields in bits. The default is 63."""
_TERM_0: Final = (m.PreVoteReply, AdmissionAnswer, Forward, StatusReport)
"""Messages that may carry term 0. All others need a real term, because term 0 has no leader and no candidates."""
REQUESTS_MAX: Final = 16 * 1024
"""Limit on the requests in one Forward. It exceeds the number of commands that a node runs in a turn."""
COMPARED_SEQS_MAX: Final = 64
"""Limit on the seqs in one CompareQuestion."""
REASON_CHARS_MAX: Final = 500

_is_checksum: Final = number(bits=32)
_COMMANDS: Final = some(some(is_a(bytes), 1), 1)
_REQUEST: Final[list[Rule]] = [
    number(1),
    lambda value: type(value) is int and value in (2, 3),
    is_a(bool),
    is_number,
    is_number,
    _COMMANDS,
]
_is_script: Final = row_of(is_a(bytes), lambda value: type(value) in (bytes, bool))
_USER: Final[list[Rule]] = [some(_is_script), lambda n: type(n) is int and 0 <= n < DATABASES, is_a(bytes), is_a(bytes)]
_REQUEST_ENDS: Final[list[list[Rule]]] = [
    [],
    [some(_is_script, 1)],
    [some(_is_script), lambda n: type(n) is int and 0 < n < DATABASES],
    _USER,
    [*_USER, is_a(bytes)],
    [*_USER, is_a(bytes), is_number],
    [*_USER, is_a(bytes), number(bits=2), is_number],
]
_REQUEST_BY_LENGTH: Final = {len(_REQUEST) + len(end): row_of(*_REQUEST, *end) for end in _REQUEST_ENDS}


def _is_request(row: object) -> bool:
    rule = _REQUEST_BY_LENGTH.get(len(row)) if isinstance(row, list) else None
    return rule is not None and rule(row)


_BY_NAME: Final[dict[str, Rule]] = {
    "requests": some(_is_request, most=REQUESTS_MAX),
    "counts": some(row_of(lambda value: type(value) is int and value in KINDS, is_a(bytes), number(bits=32))),
    "voters": some(lambda value: type(value) is str and not why_invalid_id(value), 1),
    "queues": some(row_of(lambda n: type(n) is int and 0 <= n < DATABASES, is_a(bytes), is_a(bool)), most=64),
    "command": some(is_a(bytes), 1),
    "password_hash": lambda value: type(value) is str and value.isascii(),
    "hosts": some(is_a(str), 1),
    "workers": some(row_of(number(bits=4), is_a(str), is_a(bytes), is_a(bytes), is_number, is_number)),
    "sources": some(is_a(bytes)),
    "outcomes": some(row_of(is_number, is_number, is_a(bytes), is_number)),
    "request_ids": some(is_number, 1, REQUESTS_MAX),
    "stamps": some(row_of(is_number, is_number, is_a(bool), is_a(bool), some(is_a(bytes)))),
    "seqs": some(is_number, 1, COMPARED_SEQS_MAX),
    "checksums": some(lambda value: value is None or _is_checksum(value), 1, COMPARED_SEQS_MAX),
    "reason": lambda value: type(value) is str and len(value) <= REASON_CHARS_MAX,
    **FIELD_RULES,
}
"""Rules for fields that need more than a type check or an integer range."""


def _rule(kind: type[Any], name: str, hint: Any) -> Rule:
    if hint is int:
        return number(1 if name == "term" and kind not in _TERM_0 else 0, _BITS.get(name, 63))
    return _BY_NAME.get(name) or is_a(hint)


_RULES: Final = {
    kind: row_of(*(_rule(kind, name, get_type_hints(kind)[name]) for name in _FIELDS[kind]))
    for kind in _TYPES
    if kind is not m.Append
}


def channel_of(message: Message) -> str:
    return _CHANNELS[type(message)]


def encode(message: Message, expected_bytes: int = 0) -> bytes:
    """Encode any message except an Append as a frame."""
    kind = type(message)
    return frame([_CODES[kind], *[getattr(message, name) for name in _FIELDS[kind]]], expected_bytes)


def encode_append(append: m.Append, raw: bytes) -> bytes:
    """Encode an Append as a frame. `raw` is the bytes of its records."""
    fields = _append_fields(append)
    fields.append(raw)
    return frame(fields)


def encode_append_head(append: m.Append, size: int) -> bytes:
    """Encode the part of an Append's frame that precedes the `size` bytes of its records."""
    return frame_head(_append_fields(append), size)


def _append_fields(a: m.Append) -> list[Any]:
    return [_APPEND, a.term, a.prev_seq, a.prev_term, a.commit_seq, a.round, a.catch_up_to, a.last_seq]


def decode(body: bytes) -> Message:
    """Decode the body of a frame. Raises FrameError if it is invalid."""
    array = unpack(body)
    first: Any = array[0] if array else None
    code: int = first if type(first) is int else -1
    if not 0 <= code < len(_TYPES):
        raise FrameError(f"unknown message type {first!r:.50}")
    if code == _APPEND:
        return _decode_append(array)
    kind = _TYPES[code]
    values = array[1 : 1 + len(_FIELDS[kind])]
    if not _RULES[kind](values):
        raise FrameError(f"invalid {kind.__name__}: a field is missing, has the wrong type or is out of range")
    message: Message = kind(*values)
    if isinstance(message, Fetched):
        _check_fetched(message)
    return message


def _decode_append(array: list[Any]) -> m.Append:
    numbers = array[1 : 1 + _APPEND_FIELDS]
    raw = array[1 + _APPEND_FIELDS] if len(array) > 1 + _APPEND_FIELDS else None
    if type(raw) is not bytes or not all(map(is_number, numbers)):
        raise FrameError("invalid Append: a field is missing, has the wrong type or is out of range")
    term: int = numbers[0]
    prev_seq: int = numbers[1]
    prev_term: int = numbers[2]
    last_seq: int = numbers[6]
    if term == 0 or term >> TERM_BITS or prev_term > term or (prev_seq == 0) != (prev_term == 0) or last_seq < prev_seq:
        raise FrameError("invalid Append: inconsistent terms or seqs")
    records: list[Record] = []
    damage = find_damage(raw)
    if damage is None:
        try:
            records = split(raw)
        except BadRecord as error:
            damage = str(error)
    for record in records:
        if record.time_ms >> TERM_BITS:
            raise FrameError(f"record timestamp out of range: {record.time_ms}")
    return m.Append(term, prev_seq, prev_term, numbers[3], numbers[4], numbers[5], last_seq, records, damage)


def _check_fetched(fetched: Fetched) -> None:
    """Check that a Fetched has either records or a reason. The requester checks that the records match its log."""
    if (fetched.why not in (ENDS, DIFFERS, DAMAGED, BEHIND)) if not fetched.records else fetched.why:
        raise FrameError("invalid Fetched: expected either records or a known reason")
    find_damage(fetched.records)
