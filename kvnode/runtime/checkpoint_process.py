"""Builds checkpoints in a child process, because a build takes seconds and would compete with the node for the GIL.

The child is throttled to limit its effect on clients: it works in short slices, and sleeps RESTS times the CPU time of
each. It sleeps less as the log grows. It does not sleep if the node is idle, if disk space is low, or if the log is
about to reach twice the size that triggers a checkpoint.

The request and the result use a dedicated socket, because code such as `sitecustomize` may use the standard streams.
The child exits when the node's end of that socket closes.

Safety: the child runs only if the package's files are those that the node started with. Another version, or a partly
installed one, could write a checkpoint with different contents, and the node would then delete the log that it
replaces.
"""

from __future__ import annotations

import gc
import json
import os
import socket
import subprocess
import sys
import threading
import time
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvnode import portability
from kvnode.log.checkpoint import Checkpoint, checkpoint_path, checkpoint_seqs
from kvnode.log.files import REAL, file_size
from kvnode.log.mark import RecordEnd
from kvnode.log.space import measure_space, segment_sizes
from kvnode.log.viewing.listing import read_mark
from kvnode.node import events as ev
from kvnode.node.checkpoint_builder.job import PACKAGE_REPLACED, failure, run_job
from kvnode.node.disk_ops import MakeCheckpoint

WORK_S: Final = 0.001
"""A request may have to wait for a slice of work, so this is short compared with the latency of a write."""
RESTS: Final = 8.0
IDLE_ENTRIES_PER_S: Final = 50
IDLE_CPU_SHARE: Final = 0.3
"""A node is idle below both limits. CPU time reveals reads, but background work alone can take a fifth of a core."""
LOOK_S: Final = 0.25
AHEAD_S: Final = 10.0
"""Approximate duration of an unthrottled build. Throttling is based on the log size projected this far ahead."""
BOOTSTRAP: Final = """
import sys
sys.path[:] = sys.argv[2:]
try:
    from kvnode.runtime.checkpoint_process import serve
except Exception as error:
    import json, os
    os.write(int(sys.argv[1]), json.dumps({"import_error": repr(error)}).encode() + b"\\n")
else:
    serve(int(sys.argv[1]))
"""
"""The child's startup code. It uses the node's module search path, so that it imports the same package."""
REPLACED: Final = "the kvnode package has been replaced since this node started; restart the node"


def _fingerprint() -> int:
    """Return a checksum of the package's modules as they are on the disk now."""
    checksum = 0
    with suppress(OSError):  # The package is being replaced, and the checksum will differ.
        for folder, folders, names in os.walk(Path(__file__).parents[1]):
            folders[:] = sorted(set(folders) - {"__pycache__"})
            for name in sorted(names):
                if name.endswith((".py", ".so")):
                    with open(f"{folder}/{name}", "rb", buffering=0) as file:  # noqa: PTH123 - pathlib slows the start
                        checksum = zlib.crc32(file.read(), checksum)
    return checksum


LOADED_FINGERPRINT: Final = _fingerprint()


class CheckpointProcess:
    """Runs each MakeCheckpoint in a child process. A Worker thread (runtime/disk/disk.py) calls it and waits."""

    pause_s: float | None = None
    rest_s = 0.0
    group_bytes = 1  # There are no appends to group.

    def __init__(self, directory: Path, due_bytes: int, post_all: Callable[[list[ev.Event]], None]) -> None:
        self._directory = directory
        self._due_bytes = due_bytes
        self._post_all = post_all
        self._process: subprocess.Popen[bytes] | None = None
        self._is_ended = False

    def begin(self) -> None:
        pass

    def pause(self) -> None:
        pass

    def perform(self, ops: Sequence[Any]) -> None:
        for op in ops:
            if not self._is_ended:
                self._post_all([self._fold(op)])

    def end(self) -> None:
        """Kill the running build, if any, and ignore further operations. The next incarnation starts over."""
        self._is_ended = True
        if self._process is not None:
            self._process.kill()

    def _fold(self, op: MakeCheckpoint) -> ev.Event:
        try:
            answer = self._run(op.seq)
        except (OSError, ValueError) as error:
            if isinstance(error, (ChildProcessError, FileNotFoundError)) and _fingerprint() != LOADED_FINGERPRINT:
                return failure(op.seq, REPLACED, PACKAGE_REPLACED)
            return failure(op.seq, f"the checkpoint process failed: {error}")
        if "failed" in answer:
            return failure(op.seq, answer["failed"], answer["cause"], answer["size"], answer["after_seq"])
        cluster_id, end, time_ms, entries, size, digest = answer["made"]
        path = checkpoint_path(self._directory, op.seq)
        made = Checkpoint(path, cluster_id, RecordEnd(*end), time_ms, entries, size, bytes.fromhex(digest))
        return ev.CHECKPOINT_MADE(made, answer["verified"], answer["repaired"], answer["lost"])

    def _run(self, seq: int) -> Any:
        request = [LOADED_FINGERPRINT, str(self._directory.absolute()), seq, self._due_bytes]
        ours, theirs = socket.socketpair()
        with ours, theirs, ours.makefile("rb") as answers:
            ours.settimeout(None)
            ours.sendall(json.dumps(request).encode() + b"\n")
            with subprocess.Popen(
                [sys.executable, "-c", BOOTSTRAP, str(theirs.fileno()), *sys.path],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            ) as process:
                self._process = process
                if self._is_ended:
                    process.kill()
                theirs.close()
                answer = b""
                with suppress(ConnectionResetError):  # It exited without reading the request.
                    answer = answers.readline()
        if not answer:
            raise ChildProcessError(f"it exited with status {process.returncode}")
        result = json.loads(answer)
        if "import_error" in result:
            raise ChildProcessError(result["import_error"])
        return result


class Throttle:
    """Throttles a build, which calls this object regularly. `seq` is the seq of the newest existing checkpoint."""

    def __init__(self, directory: Path, seq: int, due_bytes: int) -> None:
        self._directory = directory
        self._seq = seq
        self._due_bytes = due_bytes
        self._rests = 0.0 if self._lacks_space() else RESTS
        self._first_bytes = self._bytes_since()
        self._began_s = self._since_s = self._looked_s = time.perf_counter()
        self._cpu_s = time.thread_time()
        self._node_cpu_s, self._durable_seq = _node_cpu_s(), self._read_durable_seq()

    def __call__(self) -> None:
        now_s = time.perf_counter()
        if now_s - self._since_s < WORK_S:
            return
        if now_s - self._looked_s >= LOOK_S:
            self._adjust(now_s)
        if self._rests:  # Waiting for a CPU or for the disk is not work.
            time.sleep(self._rests * (time.thread_time() - self._cpu_s))
        self._cpu_s = time.thread_time()
        self._since_s = time.perf_counter()

    def _adjust(self, now_s: float) -> None:
        node_cpu_s, durable_seq, passed_s = _node_cpu_s(), self._read_durable_seq(), now_s - self._looked_s
        is_idle = (
            node_cpu_s - self._node_cpu_s < IDLE_CPU_SHARE * passed_s
            and durable_seq - self._durable_seq < IDLE_ENTRIES_PER_S * passed_s
        )
        self._looked_s, self._node_cpu_s, self._durable_seq = now_s, node_cpu_s, durable_seq
        if is_idle or self._lacks_space():
            self._rests = 0.0
        else:
            size = self._bytes_since()
            expected = size + AHEAD_S * max(0, size - self._first_bytes) / (now_s - self._began_s)
            self._rests = RESTS * min(1.0, max(0.0, 2 - expected / self._due_bytes))

    def _read_durable_seq(self) -> int:
        mark = read_mark(self._directory)
        return 0 if mark is None else mark.seq

    def _bytes_since(self) -> int:
        return sum(size for seq, size in segment_sizes(REAL, self._directory) if seq > self._seq)

    def _lacks_space(self) -> bool:
        space = measure_space(REAL, self._directory, segment_sizes(REAL, self._directory))
        return space.spare < space.margin or space.needs_checkpoint or space.history_to_delete > 0


def make_throttle(directory: Path, due_bytes: int) -> Callable[[], None]:
    """If a file cannot be examined, the job runs at full speed, and repairs or reports that file."""
    try:
        seq = max(checkpoint_seqs(REAL, directory), default=0)
        size = file_size(REAL, checkpoint_path(directory, seq)) if seq else 0
        return Throttle(directory, seq, max(due_bytes, size))
    except OSError:
        return lambda: None


def _node_cpu_s() -> float:
    """Return the CPU time of the parent process. If it is unavailable, the node appears to use a whole core."""
    try:
        return portability.cpu_time_s(os.getppid())
    except OSError:
        return time.perf_counter()


def _exit_with_node(fd: int) -> None:
    with suppress(OSError):
        os.read(fd, 1)
    os._exit(1)


def build_checkpoint(node_fd: int, directory: Path, seq: int, due_bytes: int) -> str:
    """Run the job and return its result as JSON. The process exits as soon as `node_fd` reaches end of file."""
    gc.disable()  # The job creates no reference cycles.
    threading.Thread(target=_exit_with_node, args=(node_fd,), daemon=True).start()
    kind, arguments = run_job(REAL, directory, seq, make_throttle(directory, due_bytes))
    if kind is ev.CHECKPOINT_FAILED:
        _, reason, cause, size, after_seq = arguments
        return json.dumps({"failed": reason, "cause": cause, "size": size, "after_seq": after_seq})
    made, verified, repaired, lost = arguments
    end = (made.end.seq, made.end.term, made.end.checksum)
    fields = made.cluster_id, end, made.time_ms, made.entries, made.size, made.digest.hex()
    damage = "; ".join(repaired)  # Release 0.2.0 reads this field.
    return json.dumps({"made": fields, "verified": verified, "repaired": repaired, "lost": lost, "damage": damage})


def serve(fd: int) -> None:
    """The entry point of the checkpoint process: answer one request on the socket `fd`."""
    os.set_blocking(fd, True)
    with (
        suppress(ConnectionError),  # The node was killed.
        open(fd, "rb", closefd=False) as requests,
        open(fd, "wb", closefd=False) as answers,
    ):
        fingerprint, *request = json.loads(requests.readline())
        if fingerprint != LOADED_FINGERPRINT:
            os._exit(1)
        directory, seq, due_bytes = request
        answers.write(build_checkpoint(fd, Path(directory), seq, due_bytes).encode() + b"\n")
    os._exit(0)  # Skip interpreter cleanup.
