"""TCP proxies that inject network faults between nodes. One process runs a proxy for each directed link.

Node A dials the port of the link A->B, and the proxy dials B. The rule for A->B applies to all bytes from A to B,
whichever side opened the connection. A new rule takes effect immediately, including for data in flight.

    python -m tests.torture.proxy '{"targets": {"B": 13001, ...}, "seed": 1}'

The process first prints its ports as {"A B": port, ...}. Each input line, {"do": name, ...}, then calls a method of
Network and gets a one-line reply. The process exits when standard input closes. links.py is the client.

Differences from a real network:
    - Whole frames are lost, duplicated and reordered, as can happen across successive connections. The handshake is
      exempt. So are forwarded requests, whose exactly-once delivery relies on the TCP stream.
    - The sender's kernel sees all bytes as acknowledged. To emulate TCP_USER_TIMEOUT, the proxy resets the sender's
      end if no bytes have got through for `user_timeout_s`. The other end is not notified and stays half-open.
    - A connection is accepted immediately. If the target is unreachable, it is reset after CONNECT_S.

Two options support servers other than kvnode. With "is_framed": false, the data from each read counts as one frame.
With "is_named": false, all peers dial a node at the same port, {" B": port, ...}. The proxy then identifies the dialer
through /proc, using the process ids from the latest `processes` call, and resets connections from unknown dialers.
"""

from __future__ import annotations

import asyncio
import json
import socket
import struct
import sys
from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, cast

import uvloop

from kvnode.node.peers import wire

HOST = "127.0.0.1"
QUEUE_BYTES_MAX = 1 << 20
"""The sender is paused once one direction of a connection has queued more than this."""
RECEIVE_BUFFER_BYTES = 256 * 1024
CONNECT_S = 2.0
RECORDED_BYTES_MAX = 256 * 1024
"""How much of a connection's traffic is kept for replay."""
RECORDINGS = 6
REPLAY_S = 0.5
PIECES_PER_SECOND = 50
"""A bandwidth limit delivers data in this many pieces per second."""

_LENGTH = struct.Struct(">I")
_RESET = struct.pack("ii", 1, 0)
_FORWARDS = {code for code, kind in enumerate(wire._TYPES) if kind.__module__ == wire.Forward.__module__}


@dataclass(frozen=True, slots=True)
class Rule:
    """The faults on a directed link."""

    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    """The maximum deviation from `delay_ms`. Jitter does not reorder frames within a connection."""
    bytes_per_second: int = 0
    """The bandwidth of each connection, or 0 for no limit."""
    lost: float = 0.0
    """The chance that a frame is dropped. The next three fields are also chances per frame."""
    repeated: float = 0.0
    reordered: float = 0.0
    """A frame overtakes the previous one if that is still queued, so this needs a delay."""
    cuts: float = 0.0
    """The connection breaks in the middle of a frame."""
    held: bool = False
    """Data is held until the rule is removed, like a partition after which TCP retransmits."""
    black_hole: bool = False
    """Data is dropped. A connection that has lost a byte stays open but never delivers again."""
    user_timeout_s: float | None = 5.0
    """When `held` or `black_hole` resets the sender's end.

    None means never, as behind a middlebox that acknowledges.
    """
    refused: bool = False
    """New connections that the sender of this link dials are reset."""

    @property
    def blocks(self) -> bool:
        return self.held or self.black_hole


NO_FAULTS = Rule()
END = b"end"
"""A sentinel in a stream's queue, compared by identity. It means that the sender has closed."""
CUT = b"cut"
"""A sentinel that breaks the connection at this point."""


class Link:
    """A directed link between two members, with its rule and its streams."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.rule = NO_FAULTS
        self.streams: set[Stream] = set()
        self.recordings: deque[list[bytes]] = deque(maxlen=RECORDINGS)
        """The frames of closed connections that the sender dialed."""

    def __repr__(self) -> str:
        return f"{self.name} streams={len(self.streams)} {self.rule}"


class Side(asyncio.Protocol):
    """The proxy's socket to one member. Incoming data goes to `stream`."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.stream: Stream | None = None
        self.other_stream: Stream | None = None
        self.is_write_paused = True
        """Whether the socket cannot accept data, because its buffer is full or it is not connected yet."""
        self.is_closed = False

    @property
    def is_open(self) -> bool:
        return self.transport is not None and not self.is_closed

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.resume_writing()

    def data_received(self, data: bytes) -> None:
        if self.stream is not None:
            self.stream.receive(data)

    def connection_lost(self, error: Exception | None) -> None:
        self.is_closed = True
        if self.stream is not None:
            self.stream.receive_eof()

    def pause_writing(self) -> None:
        self.is_write_paused = True

    def resume_writing(self) -> None:
        self.is_write_paused = False
        if self.other_stream is not None:
            self.other_stream.pump()

    def reset(self) -> None:
        if self.is_open and self.transport is not None:
            self.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            self.transport.abort()


class Stream:
    """One direction of a connection: an ordered queue of frames, each with its delivery time."""

    def __init__(self, network: Network, link: Link, source: Side, target: Side, *, is_from_dialer: bool) -> None:
        self.link = link
        self.source = source
        self.target = target
        self._network = network
        self._loop = network.loop
        self._queue: deque[tuple[float, bytes, bool]] = deque()  # due, bytes, whether another may overtake
        self._queued_bytes = 0
        self._is_waiting = False
        self._rest = bytearray()
        self._frames = 0
        self._last_due = 0.0
        self._free_at = 0.0
        self._is_lost = False
        self._timer: asyncio.TimerHandle | None = None
        self._user_timeout: asyncio.TimerHandle | None = None
        self._recording: deque[bytes] | None = deque() if is_from_dialer else None
        self._recorded_bytes = 0
        link.streams.add(self)

    def __repr__(self) -> str:
        return f"stream {self.link.name} queued={self._queued_bytes} lost={self._is_lost}"

    # Input

    def receive(self, data: bytes) -> None:
        if not self._network.is_framed:
            self._receive_frame(data)
            self.pump()
            return
        rest = self._rest
        rest += data
        position = 0
        while len(rest) - position >= 4:
            end = position + 4 + _LENGTH.unpack_from(rest, position)[0]
            if end > len(rest):
                break
            self._receive_frame(bytes(rest[position:end]))
            position = end
        del rest[:position]
        self.pump()

    def receive_eof(self) -> None:
        if not self._is_black_holed():
            if self._rest:
                self._put(bytes(self._rest), may_move=False)  # The sender closed in the middle of a frame.
            self._put(END, may_move=False)
            self.pump()
        self._maybe_release()

    def _is_black_holed(self) -> bool:
        self._is_lost = self._is_lost or self.link.rule.black_hole
        return self._is_lost

    def _receive_frame(self, frame: bytes) -> None:
        rule, random, count = self.link.rule, self._network.random, self._network.counters
        self._frames += 1
        count["frames"] += 1
        if self._is_black_holed():
            count["vanished"] += 1
            self._arm()
            return
        may_move = self._frames > 1 and len(frame) > 5 and frame[5] not in _FORWARDS
        if self._recording is not None and (may_move or self._frames == 1):
            self._record(frame)
        if random.random() < rule.cuts and self._frames > 1:
            count["cuts"] += 1
            self._put(frame[: random.randrange(1, len(frame))], may_move=False)
            self._put(CUT, may_move=False)
        elif may_move and random.random() < rule.lost:
            count["lost"] += 1
        elif may_move and random.random() < rule.reordered and self._queue and self._queue[-1][2]:
            count["reordered"] += 1
            due, before, _ = self._queue.pop()
            self._queue.append((due, frame, True))
            self._queued_bytes += len(frame) - len(before)
            self._put(before, may_move=True)
        else:
            self._put(frame, may_move=may_move)
            if may_move and random.random() < rule.repeated:
                count["repeated"] += 1
                self._put(frame, may_move=True)

    def _record(self, frame: bytes) -> None:
        recording = self._recording
        assert recording is not None
        recording.append(frame)
        self._recorded_bytes += len(frame)
        while self._recorded_bytes > RECORDED_BYTES_MAX and len(recording) > 1:
            self._recorded_bytes -= len(recording[1])
            del recording[1]  # the first one is the handshake

    def _put(self, data: bytes, *, may_move: bool) -> None:
        rule, now = self.link.rule, self._loop.time()
        rate = rule.bytes_per_second
        size = max(1, rate // PIECES_PER_SECOND) if rate else len(data)
        for start in range(0, len(data), size) if 0 < size < len(data) else (0,):
            piece = data[start : start + size] if size < len(data) else data
            self._free_at = max(self._free_at, now) + (len(piece) / rate if rate else 0.0)
            wait_s = max(0.0, rule.delay_ms + self._network.random.uniform(-1, 1) * rule.jitter_ms) / 1000
            self._last_due = max(self._last_due, (self._free_at if rate else now) + wait_s)
            self._queue.append((self._last_due, piece, may_move and piece is data))
            self._queued_bytes += len(piece)

    # Output

    def pump(self) -> None:
        """Deliver the frames that are due, unless the rule or the target blocks them."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self.link.rule.held:
            if self._queue:
                self._arm()
        else:
            self._disarm()
            self._deliver()
        self._apply_backpressure()

    def _deliver(self) -> None:
        now, queue, target = self._loop.time(), self._queue, self.target
        pieces: list[bytes] = []
        while queue and not target.is_write_paused:
            due, data, _ = queue[0]
            if due > now:
                self._timer = self._loop.call_at(due, self.pump)
                break
            if data is END or data is CUT:
                break
            queue.popleft()
            self._queued_bytes -= len(data)
            pieces.append(data)
        if pieces:
            if target.is_open and target.transport is not None:
                target.transport.write(b"".join(pieces))
            elif target.is_closed:
                self.source.reset()  # The target has closed.
        if queue and queue[0][0] <= now and (queue[0][1] is END or queue[0][1] is CUT):
            self._end(is_cut=queue[0][1] is CUT)

    def _end(self, *, is_cut: bool) -> None:
        self._queue.clear()
        self._queued_bytes = 0
        if is_cut:
            self._is_lost = True
            self.source.reset()
        if self.target.is_open and self.target.transport is not None:
            self.target.transport.close()  # This flushes the written data first.

    def _apply_backpressure(self) -> None:
        """Pause reading from the sender while the queue is full."""
        is_full = self._queued_bytes > QUEUE_BYTES_MAX
        if is_full != self._is_waiting and self.source.is_open and self.source.transport is not None:
            self._is_waiting = is_full
            if is_full:
                self.source.transport.pause_reading()
            else:
                self.source.transport.resume_reading()

    # Timeouts and closing

    def _arm(self) -> None:
        after_s = self.link.rule.user_timeout_s
        if self._user_timeout is None and after_s is not None:
            self._user_timeout = self._loop.call_later(after_s, self._on_user_timeout)

    def _disarm(self) -> None:
        if self._user_timeout is not None and not self._is_lost:
            self._user_timeout.cancel()
            self._user_timeout = None

    def _on_user_timeout(self) -> None:
        """Reset the sender's end, as its kernel would. The other end is not notified."""
        self._network.counters["given up"] += 1
        self._is_lost = True
        self._queue.clear()
        self._queued_bytes = 0
        self.source.reset()

    def reset(self) -> None:
        self._is_lost = True
        self.source.reset()
        self.target.reset()

    def _maybe_release(self) -> None:
        """Release both streams once both ends are closed."""
        if self.source.is_closed and (self.target.is_closed or self.target.transport is None):
            self._release()
            if self.target.stream is not None:
                self.target.stream._release()

    def _release(self) -> None:
        self.link.streams.discard(self)
        for timer in (self._timer, self._user_timeout):
            if timer is not None:
                timer.cancel()
        if self._recording:
            self.link.recordings.append(list(self._recording))
            self._recording = None


class Network:
    """All links between the members. `targets` has each member's peer port."""

    def __init__(self, targets: dict[str, int], seed: int, *, is_framed: bool = True, is_named: bool = True) -> None:
        self.is_framed = is_framed
        self._is_named = is_named
        self._pids: dict[str, int] = {}
        self.loop = asyncio.get_running_loop()
        self.random = Random(f"network {seed}")
        self.counters: Counter[str] = Counter()
        self.links = {(a, b): Link(f"{a}->{b}") for a in targets for b in targets if a != b}
        self._targets = targets
        self._changed = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()

    def __repr__(self) -> str:
        return f"Network {len(self.links)} links {dict(self.counters)}"

    async def listen(self) -> dict[str, int]:
        """Listen on a port for each link, and return the ports by link name."""
        ports = {}
        for dialer, target in self.links if self._is_named else [("", target) for target in self._targets]:
            listening = socket.create_server((HOST, 0))
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            ports[f"{dialer} {target}"] = listening.getsockname()[1]
            make = partial(Dialed, self, dialer, target)
            await self.loop.create_server(make, sock=listening)
        return ports

    def join(self, near: Side, dialer: str, target: str) -> None:
        """Connect an accepted socket to its target, and forward data in both directions."""
        link, back = self.links[dialer, target], self.links[target, dialer]
        if link.rule.refused:
            self.counters["refused"] += 1
            near.reset()
            return
        far = Side()
        near.stream = far.other_stream = Stream(self, link, near, far, is_from_dialer=True)
        far.stream = near.other_stream = Stream(self, back, far, near, is_from_dialer=False)
        self.start(self._dial(link, back, near, far, self._targets[target]))

    def identify_dialer(self, transport: asyncio.BaseTransport) -> str | None:
        """Return the member that opened an accepted connection."""
        inode = _inode_of_socket(transport.get_extra_info("peername")[1], transport.get_extra_info("sockname")[1])
        for name, pid in self._pids.items():
            with suppress(OSError):  # The process may have exited.
                if any(str(each.readlink()) == f"socket:[{inode}]" for each in Path(f"/proc/{pid}/fd").iterdir()):
                    return name
        return None

    def start(self, task: Any) -> None:
        started = self.loop.create_task(task)
        self._tasks.add(started)
        started.add_done_callback(self._tasks.discard)

    async def _dial(self, link: Link, back: Link, near: Side, far: Side, port: int) -> None:
        """Connect to the target once neither direction is blocked."""
        try:
            async with asyncio.timeout(CONNECT_S):
                while link.rule.blocks or back.rule.blocks:
                    await self._changed.wait()
                if near.is_closed:
                    return
                await self.loop.create_connection(lambda: far, HOST, port)
        except (OSError, TimeoutError):
            near.reset()
            return
        self.counters["connections"] += 1
        if near.is_closed:
            far.reset()

    # Commands from links.py

    def set(self, links: Iterable[Iterable[str]], rule: dict[str, Any]) -> None:
        """Replace the rule of these links."""
        made = Rule(**rule)
        for pair in links:
            link = self.links[tuple(pair)]  # type: ignore[index]
            link.rule = made
            for stream in list(link.streams):
                stream.pump()
        self._changed.set()
        self._changed = asyncio.Event()

    def cut(self, links: Iterable[Iterable[str]]) -> int:
        """Reset all connections on these links, and return their number."""
        streams = {stream for pair in links for stream in self.links[tuple(pair)].streams}  # type: ignore[index]
        connections = {frozenset((stream, stream.target.stream)) for stream in streams}
        for stream in streams:
            stream.reset()
        return len(connections)

    def replay(self, links: Iterable[Iterable[str]]) -> int:
        """Resend the frames of closed connections, with their handshakes, over new ones.

        Return the number of frames.
        """
        frames = 0
        for dialer, target in links:
            for recording in self.links[dialer, target].recordings:
                frames += len(recording)
                self.start(self._replay(recording, self._targets[target]))
        self.counters["replayed"] += frames
        return frames

    async def _replay(self, recording: list[bytes], port: int) -> None:
        try:
            reader, writer = await asyncio.open_connection(HOST, port)
        except OSError:
            return
        writer.write(b"".join(recording))
        try:
            async with asyncio.timeout(REPLAY_S):
                while await reader.read(65536):
                    pass
        except (OSError, TimeoutError):
            pass
        writer.transport.abort()

    def processes(self, pids: dict[str, int]) -> None:
        """Set the process IDs that identify dialers on a shared port."""
        self._pids = pids

    def counts(self) -> dict[str, int]:
        """Return the frame and connection counters."""
        return dict(self.counters)

    def connections(self) -> dict[str, int]:
        """Return the number of streams on each link, by link name."""
        return {f"{a} {b}": len(link.streams) for (a, b), link in self.links.items()}


class Dialed(Side):
    """The socket to the member that dialed. `dialer` is empty if it must be looked up."""

    def __init__(self, network: Network, dialer: str, target: str) -> None:
        super().__init__()
        self._network, self._dialer, self._target = network, dialer, target

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        dialer = self._dialer or self._network.identify_dialer(transport)
        if dialer is None:
            self._network.counters["unknown dialers"] += 1
            self.reset()
        else:
            self._network.join(self, dialer, self._target)


def _inode_of_socket(port: int, to_port: int) -> str:
    """Return the inode of the local socket that connects `port` to `to_port`, or "" if there is none."""
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, local, remote, *rest = line.split()
        if int(local.rpartition(":")[2], 16) == port and int(remote.rpartition(":")[2], 16) == to_port:
            return rest[6]
    return ""


async def serve(options: dict[str, Any]) -> None:
    network = Network(**options)
    print(json.dumps(await network.listen()), flush=True)
    calls = {name: getattr(network, name) for name in ("set", "cut", "replay", "processes", "counts", "connections")}
    lines = asyncio.StreamReader()
    await network.loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        arguments = json.loads(line)
        print(json.dumps(calls[arguments.pop("do")](**arguments)), flush=True)


if __name__ == "__main__":
    uvloop.run(serve(json.loads(sys.argv[1])))
