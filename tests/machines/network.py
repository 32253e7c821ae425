"""The Ethernet switch between guests. It uses only Unix sockets, so no frame leaves the host."""

import socket
import tempfile
import threading
from contextlib import suppress
from pathlib import Path


class Switch:
    """Forwards each frame to the guest whose number is the last byte of its destination, and a broadcast to all."""

    def __init__(self):
        self._temporary = tempfile.TemporaryDirectory()  # pytest's paths are too long for a socket.
        self.directory = Path(self._temporary.name)
        self._ports = {}
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(self.directory / "switch"))
        self._socket.settimeout(0.1)  # A guest that does not read loses its frames.
        self._is_closed = False
        self._thread = threading.Thread(target=self._forward, daemon=True)
        self._thread.start()

    def connect(self, number):
        """Return QEMU's `-netdev` for the guest 10.0.0.`number`."""
        port = self.directory / str(number)
        port.unlink(missing_ok=True)
        self._ports = self._ports | {number: str(port)}
        return f"dgram,local.type=unix,local.path={port},remote.type=unix,remote.path={self.directory}/switch"

    def _forward(self):
        while not self._is_closed:
            with suppress(TimeoutError):
                frame, sender = self._socket.recvfrom(65536)
                for number, port in self._ports.items():
                    if port != sender and (frame[0] & 1 or frame[5] == number):
                        with suppress(OSError):
                            self._socket.sendto(frame, port)

    def close(self):
        self._is_closed = True
        self._thread.join()
        self._socket.close()
        self._temporary.cleanup()
