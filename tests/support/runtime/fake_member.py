"""A fake member that serves records on a real socket, with optional faults."""

from __future__ import annotations

import socket
import threading
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

from kvnode.config.members import Address
from kvnode.log.checkpoint import read_part
from kvnode.log.files import REAL
from kvnode.log.record import Record
from kvnode.net.frames import Frames, frame, unpack
from kvnode.node.disk_ops import DAMAGED, DIFFERS, ENDS
from kvnode.node.peers import wire
from kvnode.node.protocol.checkpoints import CheckpointPiece, FetchCheckpoint
from kvnode.node.protocol.repair import Fetch, Fetched
from kvnode.node.repair.transfer import piece_of

WAIT_S = 10.0
PIECE_BYTES = 200


class FakeMember:
    """A context manager that serves `records`, one per reply, except those that contain a seq in `damaged`.

    It closes a connection after `hangs_up_after` replies. `asked` lists the after_seq of each request for records.
    It serves the checkpoints of the data directory `directory`.
    """

    def __init__(
        self,
        cluster_id: str,
        records: Sequence[Record],
        *,
        damaged: Sequence[int] = (),
        hangs_up_after: int | None = None,
        directory: Path | None = None,
    ) -> None:
        self.asked: list[int] = []
        self.hellos: list[list[Any]] = []
        self.faults: list[BaseException] = []
        self._cluster_id = cluster_id
        self._following = {(0, 0): records[0]} | {(a.last_seq, a.checksum): b for a, b in pairwise(records)}
        self._end = records[-1]
        self._damaged = set(damaged)
        self._hangs_up_after = hangs_up_after
        self._directory = directory
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._thread = threading.Thread(target=self._run, name="fake member")
        self._is_stopped = False
        self.address = Address("127.0.0.1", self._listener.getsockname()[1])

    def __enter__(self) -> FakeMember:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()
        assert not self.faults, self.faults

    def stop(self) -> None:
        """Stop listening."""
        if not self._is_stopped:
            self._is_stopped = True
            self._listener.shutdown(socket.SHUT_RDWR)
            self._thread.join(WAIT_S)
            self._listener.close()

    def _run(self) -> None:
        links: list[socket.socket] = []
        try:
            while True:
                try:
                    link, _ = self._listener.accept()
                except OSError:
                    return
                links.append(link)
                link.settimeout(WAIT_S)
                self._serve(link)
        except BaseException as fault:
            self.faults.append(fault)
        finally:
            for link in links:
                link.close()

    def _serve(self, link: socket.socket) -> None:
        frames = Frames(1024 * 1024)
        is_open = False
        answers = 0
        while not self._is_stopped and (data := link.recv(65536)):
            for body in frames.feed(data):
                if not is_open:
                    is_open = self._handshake(link, unpack(body))
                    continue
                request = wire.decode(body)
                assert isinstance(request, (Fetch, FetchCheckpoint))
                if answers == self._hangs_up_after:
                    link.close()
                    return
                answers += 1
                link.sendall(wire.encode(self._answer(request)))
        link.close()

    def _handshake(self, link: socket.socket, hello: list[Any]) -> bool:
        self.hellos.append(hello)
        if hello[2] != self._cluster_id:
            link.sendall(frame(["refused", "another cluster"]))
            return False
        link.sendall(frame(["welcome", wire.VERSION]))
        return True

    def _answer(self, request: Fetch | FetchCheckpoint) -> Fetched | CheckpointPiece:
        if isinstance(request, FetchCheckpoint):
            part = self._directory and read_part(REAL, self._directory, request.seq, request.offset, PIECE_BYTES)
            return piece_of(request.token, *(part or (0, 0, b"")))
        self.asked.append(request.after_seq)
        place = request.after_seq, request.after_checksum
        record = self._following.get(place)
        if record is None:
            why = ENDS if place == (self._end.last_seq, self._end.checksum) else DIFFERS
            return Fetched(request.token, b"", why, False)
        if self._damaged & set(range(record.first_seq, record.last_seq + 1)):
            return Fetched(request.token, b"", DAMAGED, False)
        return Fetched(request.token, record.raw, "", False)
