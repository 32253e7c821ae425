"""Takes a restore file from the chart's job to a member's volume, through the peer port of the stopped node.

The init container `hold` runs this module. It sends _GREETING, and the job sends _HEADER and the file. The container
passes the file to `kvnode restore -`, and answers with that command's exit code as one byte, and its output.

Safety: Both sides must have the member's own key. The CA has also certified the archiver, which may only read.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import ssl
import struct
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.admin.errors import Refusal
from kvnode.admin.kubernetes.pod_folders import HOLD
from kvnode.config.config import Config, load

_GREETING: Final = b"kvnode hold 1\n"
"""Safety: The answer of a running node must not be taken for a finished restore."""
_HEADER: Final = struct.Struct(">?Q")
"""Whether to undo the restore, and the size of the file."""
_HANDSHAKE_S: Final = 5
_SILENCE_S: Final = 3600
_PIECE_BYTES: Final = 1 << 20


def _secure(plain: socket.socket, config: Config, *, is_server: bool) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
    context.load_verify_locations(config.tls_ca_file)
    context.load_cert_chain(config.tls_cert_file, config.tls_key_file)
    plain.settimeout(_HANDSHAKE_S)
    connection = context.wrap_socket(plain, server_side=is_server)
    if connection.getpeercert(binary_form=True) != ssl.PEM_cert_to_DER_cert(Path(config.tls_cert_file).read_text()):
        connection.close()
        raise ConnectionError(f"the other side does not have the certificate of {config.id}")
    connection.settimeout(_SILENCE_S)
    return connection


def send(config: Config, file: Path, before: Callable[[], None], *, undo: bool) -> str:
    """Return the member's report. `before` is called once the member is reached. Raises OSError or Refusal."""
    plain = socket.create_connection((config.me.peer_host, config.me.peer_port), _HANDSHAKE_S)
    with plain, _secure(plain, config, is_server=False) as connection, connection.makefile("rwb") as stream:
        if stream.read(len(_GREETING)) != _GREETING:
            raise ConnectionError("its node is still running")
        before()
        stream.write(_HEADER.pack(undo, file.stat().st_size))
        with file.open("rb") as source:
            shutil.copyfileobj(source, stream)
        stream.flush()
        if not (answer := stream.read()):
            raise ConnectionError("the connection was closed")
    text = answer[1:].decode(errors="replace").strip()
    if answer[0]:
        raise Refusal(f"{config.id} was not restored: {text}")
    return text.partition("\n")[0]  # The next steps that follow are for machines.


def _receive(connection: ssl.SSLSocket) -> None:
    connection.sendall(_GREETING)
    with connection.makefile("rb") as stream:
        undo, size = _HEADER.unpack(stream.read(_HEADER.size))
        command, pipe = ["kvnode", "restore", "-", *["--undo"] * undo], subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT) as process:
            assert process.stdin
            while piece := stream.read(min(size, _PIECE_BYTES)):
                size -= len(piece)
                with suppress(BrokenPipeError):  # The command may need only the file's header.
                    process.stdin.write(piece)
            output, _ = process.communicate()
    connection.sendall(bytes([process.returncode % 256]) + output)


def receive_while_held() -> None:
    config, hold = load({}, os.environ), Path(os.environ["KVNODE_CONFIG"]).with_name(HOLD)
    family = socket.AF_INET6 if ":" in config.listen else socket.AF_INET
    with socket.create_server((config.listen, config.me.peer_port), family=family) as server:
        server.settimeout(1)
        print("The node waits for a restore; see the log of the update job.", flush=True)
        while hold.exists():
            with suppress(OSError, struct.error), _secure(server.accept()[0], config, is_server=True) as connection:
                _receive(connection)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))  # As PID 1, the process would ignore it.
    receive_while_held()
