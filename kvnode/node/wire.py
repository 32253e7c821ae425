"""Messages between members as frames: [code, field, …], fields in the order of the message's class.

An Append carries its records as one binary field, byte for byte as they stand in the log. What comes in is checked
field by field, in type and range, and what no member says is refused: a bad message is the sender's fault and drops the
link. Records that do not verify are for consensus to judge, since a mismatch before them comes first.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, fields
from operator import call
from typing import Any, Final, get_type_hints

from kvnode.log.record import BadRecord, Record, split
from kvnode.net.frames import HELLO_BYTES_MAX as HELLO_BYTES_MAX  # for those who shake hands
from kvnode.net.frames import FrameError, frame, unpack
from kvnode.node.disk_ops import BEHIND, DAMAGED, DIFFERS, ENDS
from kvnode.node.record_validation import find_damage
from kvnode.raft import messages as m

CONTROL: Final = "control"
DATA: Final = "data"
RECORDS: Final = "records"
CHANNELS: Final = (CONTROL, DATA, RECORDS)
"""Connections to each member: what must not wait goes on the control channel, records and forwarded commands on the
data channel, so that bulk never holds up a heartbeat. On the records channel a member asks for some that it has
lost."""

MAGIC: Final = "kvnode peer"
VERSION: Final = 1
CONTROL_BYTES_MAX: Final = 4096
"""A frame on the control channel, and a question on the records channel."""
ENVELOPE_BYTES_MAX: Final = 1024 * 1024
"""What a frame may hold besides one record or one request of the largest size."""


@dataclass(frozen=True, slots=True)
class AdmissionQuestion:
    """I may not vote yet; `nonce` is new with this start of mine. Are you empty? What is your term?"""

    nonce: int


@dataclass(frozen=True, slots=True)
class AdmissionAnswer:
    """At your question I was `empty` (no record and no hard state) or not, and no term that I know was above `term`."""

    nonce: int
    empty: bool
    term: int


@dataclass(frozen=True, slots=True)
class AdmissionTarget:
    """I led `term` after your question, had committed in it, and `seq` was committed then."""

    nonce: int
    term: int
    seq: int


@dataclass(frozen=True, slots=True)
class Forward:
    """For the leader of `term` and nobody else: requests as [request id, protocol, tells seq, last write seq,
    milliseconds left, commands]. I send nothing later of their sessions before they are resolved.

    From cluster version 2 on, a request may end with the list of its scripts (forwarded_scripts.py)."""

    term: int
    requests: list[list[Any]]


@dataclass(frozen=True, slots=True)
class ForwardReplies:
    """Outcomes as [request id, commands done, replies, last write seq]. What is not done never will be, by me."""

    outcomes: list[list[Any]]


@dataclass(frozen=True, slots=True)
class ForwardScripts:
    """Tells a follower about the scripts of a request. The request's connection must keep `sources`.

    `is_refused`: the leader lacks a source and ran no command. `is_flushed`: it ran SCRIPT FLUSH, so the connection
    must first drop its other scripts."""

    request_id: int
    is_refused: bool
    is_flushed: bool
    sources: list[bytes]


@dataclass(frozen=True, slots=True)
class CompareQuestion:
    """I lead `term`. Which checksums do the records of your log have that end at `seqs`?"""

    nonce: int
    term: int
    seqs: list[int]


@dataclass(frozen=True, slots=True)
class CompareAnswer:
    """These, when your question came; None where no record ends. `voting`: I had the right to vote."""

    nonce: int
    checksums: list[int | None]
    voting: bool


@dataclass(frozen=True, slots=True)
class StandAside:
    """I lead `term`. Your log is mine up to `after_seq`, where both have `after_checksum`. At `seq` mine has `checksum`
    and yours another one, and a majority of all members has my record where they part."""

    term: int
    after_seq: int
    after_checksum: int
    seq: int
    checksum: int
    reason: str


@dataclass(frozen=True, slots=True)
class Fetch:
    """I lack records: those after `after_seq`, where my log has `after_checksum`; some `bytes_max` bytes of them."""

    token: int
    after_seq: int
    after_checksum: int
    bytes_max: int


@dataclass(frozen=True, slots=True)
class Fetched:
    """These `records` follow there in my log, durably; or none do, and `why` says what is there instead (disk
    operations.py). With `leads` I lead a term in which I have committed, so that what I do not have is not
    committed."""

    token: int
    records: bytes
    why: str
    leads: bool


@dataclass(frozen=True, slots=True)
class Behind:
    """I lead `term`. Your log ends before mine begins, after `seq`: fetch a checkpoint from there or later on."""

    term: int
    seq: int


@dataclass(frozen=True, slots=True)
class CheckpointWanted:
    """Somebody has asked me for a checkpoint. Log one, if you lead `term`."""

    term: int


@dataclass(frozen=True, slots=True)
class CheckpointMade:
    """My checkpoint at `seq`, where my log has this checksum, has this digest."""

    seq: int
    checksum: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class ClockReading:
    """The sender's wall clock, sent periodically. It is only needed below cluster version 2."""

    wall_ms: int


@dataclass(frozen=True, slots=True)
class ClockRequest:
    """Asks for a ClockReply. It is sent only to members that support cluster version 2."""

    round: int


@dataclass(frozen=True, slots=True)
class ClockReply:
    """The sender's wall clock and its cluster time (0 if unknown). `leads`: it is a leader whose time is confirmed."""

    round: int
    wall_ms: int
    cluster_ms: int
    leads: bool


@dataclass(frozen=True, slots=True)
class OriginAdopted:
    """Completes the handshake of a member that had no origin then. It is valid on every channel."""

    origin: str


@dataclass(frozen=True, slots=True)
class FetchCheckpoint:
    """Give me some `bytes_max` bytes of your checkpoint at `seq`, from `offset` on; with `seq` 0 of your newest, with
    1 of your oldest."""

    token: int
    seq: int
    offset: int
    bytes_max: int


@dataclass(frozen=True, slots=True)
class CheckpointPiece:
    """These bytes stand there; my checkpoint at `seq` has `size` in all. Or I have none, and `why` says so."""

    token: int
    records: bytes
    why: str
    leads: bool
    seq: int
    size: int


# isinstance asks for the classes of a union one by one: compiled, it has Python look for the union itself.
ComparingMessage = CompareQuestion | CompareAnswer | StandAside
PeerMessage = (
    m.Message
    | AdmissionQuestion
    | AdmissionAnswer
    | AdmissionTarget
    | Forward
    | ForwardReplies
    | ForwardScripts
    | OriginAdopted
    | ComparingMessage
    | Behind
    | CheckpointWanted
    | CheckpointMade
    | ClockReading
    | ClockRequest
    | ClockReply
)
RecordsMessage = Fetch | Fetched | FetchCheckpoint | CheckpointPiece
RECORDS_MESSAGES: Final = (Fetch, FetchCheckpoint, Fetched, CheckpointPiece)
QUESTIONS: Final = (Fetch, FetchCheckpoint)
ANSWERS: Final = (Fetched, CheckpointPiece)

# The position is the code on the wire: append only.
_TYPES: Final[tuple[type[Any], ...]] = (
    m.Append,
    m.AppendReply,
    m.Heartbeat,
    m.HeartbeatReply,
    m.ReadIndexRequest,
    m.ReadIndexReply,
    m.LogPosition,
    m.ConflictHint,
    m.Damaged,
    m.HigherTerm,
    m.PreVoteRequest,
    m.PreVoteReply,
    m.VoteRequest,
    m.VoteReply,
    m.TimeoutNow,
    AdmissionQuestion,
    AdmissionAnswer,
    AdmissionTarget,
    Forward,
    ForwardReplies,
    Fetch,
    Fetched,
    CompareQuestion,
    CompareAnswer,
    StandAside,
    Behind,
    CheckpointWanted,
    CheckpointMade,
    FetchCheckpoint,
    CheckpointPiece,
    ClockReading,
    ForwardScripts,
    OriginAdopted,
    ClockRequest,
    ClockReply,
)
_APPEND: Final = 0
_APPEND_FIELDS: Final = 7
_CODES: Final = {kind: code for code, kind in enumerate(_TYPES)}
_FIELDS: Final = {kind: [field.name for field in fields(kind)] for kind in _TYPES}

TERM_BITS: Final = 53
"""Neither terms nor log times, in ms, grow so large in any life of a cluster. Were one believed that is close to the
largest number, there would be no next one, and nobody could be elected, or write, ever again."""
_BITS: Final = dict.fromkeys(("term", "last_term", "term_there", "wall_ms", "cluster_ms"), TERM_BITS) | dict.fromkeys(
    ("checksum", "last_checksum", "after_checksum"), 32
)
"""Of fields that are numbers; others have 63."""
_TERM_0: Final = (m.PreVoteReply, AdmissionAnswer, Forward)
"""What may name a term before there was any. Nobody leads term 0, and nobody stands for election in it."""
REQUESTS_MAX: Final = 16 * 1024
"""In one Forward: more than the commands that a node runs in a turn."""
COMPARED_SEQS_MAX: Final = 64
"""Seqs in one CompareQuestion."""
REASON_CHARS_MAX: Final = 500


Rule = Callable[[Any], bool]
"""Whether a value fits where it stands."""


def _number(least: int = 0, bits: int = 63) -> Rule:
    def fits(value: Any) -> bool:
        if type(value) is not int:
            return False
        number: int = value
        return number >> bits == 0 and number >= least  # `number < 2**bits` makes no small number in compiled code

    return fits


def _a(kind: type[Any]) -> Rule:
    return lambda value: type(value) is kind


def _some(rule: Rule, least: int = 0, most: int = 2**32) -> Rule:
    return lambda value: type(value) is list and least <= len(value) <= most and all(map(rule, value))


def _row(*rules: Rule) -> Rule:
    return lambda value: type(value) is list and len(value) == len(rules) and all(map(call, rules, value))


_is_number: Final = _number()
_is_checksum: Final = _number(bits=32)
_COMMANDS: Final = _some(_some(_a(bytes), 1), 1)
_REQUEST: Final[list[Rule]] = [
    _number(1),
    lambda value: type(value) is int and value in (2, 3),
    _a(bool),
    _is_number,
    _is_number,
    _COMMANDS,
]
_is_request: Final = _row(*_REQUEST)
_is_script_request: Final = _row(*_REQUEST, _some(_row(_a(bytes), lambda value: type(value) in (bytes, bool)), 1))
_BY_NAME: Final[dict[str, Rule]] = {
    "requests": _some(lambda value: _is_request(value) or _is_script_request(value), most=REQUESTS_MAX),
    "sources": _some(_a(bytes)),
    "outcomes": _some(_row(_is_number, _is_number, _a(bytes), _is_number)),
    "seqs": _some(_is_number, 1, COMPARED_SEQS_MAX),
    "checksums": _some(lambda value: value is None or _is_checksum(value), 1, COMPARED_SEQS_MAX),
    "reason": lambda value: type(value) is str and len(value) <= REASON_CHARS_MAX,
}
"""Of fields that are more than a number, a truth or some bytes."""


def _rule(kind: type[Any], name: str, hint: Any) -> Rule:
    if hint is int:
        return _number(1 if name == "term" and kind not in _TERM_0 else 0, _BITS.get(name, 63))
    return _BY_NAME.get(name) or _a(hint)


_RULES: Final = {
    kind: _row(*(_rule(kind, name, get_type_hints(kind)[name]) for name in _FIELDS[kind]))
    for kind in _TYPES
    if kind is not m.Append
}


def channel_of(message: PeerMessage | RecordsMessage) -> str:
    if isinstance(message, (m.Append, Forward, ForwardReplies, ForwardScripts)):
        return DATA
    return RECORDS if isinstance(message, RECORDS_MESSAGES) else CONTROL


def encode(message: PeerMessage | RecordsMessage) -> bytes:
    """The frame of any message but Append."""
    kind = type(message)
    return frame([_CODES[kind], *[getattr(message, name) for name in _FIELDS[kind]]])


def encode_append(append: m.Append, raw: bytes) -> bytes:
    """The frame of an Append with the bytes of its records."""
    a = append
    return frame([_APPEND, a.term, a.prev_seq, a.prev_term, a.commit_seq, a.round, a.catch_up_to, a.last_seq, raw])


def decode(body: bytes) -> PeerMessage | RecordsMessage:
    """The message of a frame's body. Raises FrameError."""
    array = unpack(body)
    code = array[0] if array else None
    if type(code) is not int or not 0 <= code < len(_TYPES):
        raise FrameError(f"a message of unknown type {code!r:.50}")
    if code == _APPEND:
        return _decode_append(array)
    kind = _TYPES[code]
    values = array[1 : 1 + len(_FIELDS[kind])]
    if not _RULES[kind](values):
        raise FrameError(f"a {kind.__name__} with a field missing, of a wrong type or out of range")
    message: PeerMessage | RecordsMessage = kind(*values)
    if isinstance(message, Fetched):
        _check_fetched(message)
    return message


def _decode_append(array: list[Any]) -> m.Append:
    numbers = array[1 : 1 + _APPEND_FIELDS]
    raw = array[1 + _APPEND_FIELDS] if len(array) > 1 + _APPEND_FIELDS else None
    if type(raw) is not bytes or not all(map(_is_number, numbers)):
        raise FrameError("an Append with a field missing, of a wrong type or out of range")
    term: int = numbers[0]
    prev_seq: int = numbers[1]
    prev_term: int = numbers[2]
    last_seq: int = numbers[6]
    if term == 0 or term >> TERM_BITS or prev_term > term or (prev_seq == 0) != (prev_term == 0) or last_seq < prev_seq:
        raise FrameError("an Append with fields that contradict each other")
    records: list[Record] = []
    damage = find_damage(raw)
    if damage is None:
        try:
            records = split(raw)
        except BadRecord as error:
            damage = str(error)
    for record in records:
        if record.time_ms >> TERM_BITS:
            raise FrameError(f"a record with a time that will never be: {record.time_ms}")
    return m.Append(term, prev_seq, prev_term, numbers[3], numbers[4], numbers[5], last_seq, records, damage)


def _check_fetched(fetched: Fetched) -> None:
    """Either records, or why there are none. Whether they fit is for the asker to judge."""
    if (fetched.why not in (ENDS, DIFFERS, DAMAGED, BEHIND)) if not fetched.records else fetched.why:
        raise FrameError("a Fetched with neither records nor a reason, or with both")
    find_damage(fetched.records)
