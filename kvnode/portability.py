"""Everything that kvnode does differently on Linux and on macOS. docs/internals/PORTABILITY.md has the sources.

On macOS, psutil takes the place of /proc. Linux does not use it, because it reports no states of threads and counts
descriptors slowly. The module also loads on other systems, so that the tools can run there or say why they cannot.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import IO, Any

if sys.platform != "win32":
    import fcntl
    import resource

if sys.platform == "darwin":
    import psutil

    @contextmanager
    def _process(pid: int | None = None) -> Iterator[psutil.Process]:
        """Fail with OSError, as reading /proc does."""
        try:
            yield psutil.Process(pid)
        except psutil.Error as error:
            raise OSError(str(error)) from None


def why_unsupported() -> str:
    """Return why no node can run on this system, or ""."""
    is_supported = sys.platform in ("linux", "darwin")
    return "" if is_supported else f"Linux or macOS is required, but this system is {sys.platform}"


# Files

LINUX_READ_ERRORS = {number for number, name in errno.errorcode.items() if name in ("EREMOTEIO", "EUCLEAN")}
LOCKS = Path("/proc/locks")
_MACOS_FLOCK = struct.Struct("qqihh")
"""struct flock: start, length, process, type and whence."""
_MACOS_OPEN_MAX = 10_240


def fsync(fd: int) -> None:
    """Make a file or a directory durable. Safety: On macOS, fsync(2) leaves the data in the drive's cache."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Safety: Fall back only on a file system without this call, such as SMB. After an I/O error, a second
            # attempt could succeed although the data is lost.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(fd)


if sys.platform == "linux":
    fdatasync = os.fdatasync
else:
    fdatasync = fsync


def is_only_descriptor(fd: int) -> bool:
    """Return whether it is certain that nobody else has the file open. Linux grants a write lease only then."""
    if sys.platform == "linux":
        with suppress(OSError):
            fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # An open during the lease would otherwise kill with SIGIO.
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            return True
    return False


def drop_cache(fd: int) -> None:
    """Evict a file's clean pages, and disable readahead on `fd`. On macOS, the pages stay cached."""
    if sys.platform != "darwin":
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)


def copy_extended_attributes(source: Path, fd: int) -> None:
    """On Linux, they include POSIX ACLs and SELinux labels. Not all file systems have them."""
    if sys.platform == "linux":
        with suppress(OSError):
            for name in os.listxattr(source):
                with suppress(OSError):
                    os.setxattr(fd, name, os.getxattr(source, name))


def lock_holder(lock: Path) -> int | None:
    """Return the process that has locked this file with flock(2) and written its id there. Raises OSError.

    This does not try the lock, because that could make a starting node fail."""
    owner = lock.read_text("ascii", "replace").strip()
    if sys.platform == "darwin":
        with lock.open("rb") as file:
            found = fcntl.fcntl(file, fcntl.F_GETLK, _MACOS_FLOCK.pack(0, 0, 0, fcntl.F_WRLCK, os.SEEK_SET))
        return int(owner) if owner.isdigit() and _MACOS_FLOCK.unpack(found)[3] != fcntl.F_UNLCK else None
    status = lock.stat()
    locks = LOCKS.read_text("ascii", "replace")  # 1: FLOCK  ADVISORY  WRITE 4711 fe:00:2146330 0 EOF
    device = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}"
    for process, place in re.findall(rf"^\d+: FLOCK +\w+ +\w+ +(\d+) (\S+):{status.st_ino} ", locks, re.MULTILINE):
        # Some file systems (overlay, btrfs) report different devices in stat and in /proc/locks.
        if place == device or process == owner:
            return int(process)
    return None


def private_file() -> tuple[IO[str], str]:
    """Create a file for a secret, which lasts until it is closed. Return it with a path that opens it again."""
    file: IO[str]
    if sys.platform == "darwin":  # All readers of a path in /dev/fd would share one offset.
        file = tempfile.NamedTemporaryFile("w")  # noqa: SIM115
        return file, file.name
    if hasattr(os, "memfd_create"):  # A Python that was built for an old glibc, as conda's is, lacks it.
        file = os.fdopen(os.memfd_create("tls"), "w")
    else:
        file = tempfile.TemporaryFile("w", dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)  # noqa: SIM115
    return file, f"/proc/self/fd/{file.fileno()}"


def open_files_max() -> int:
    """Return the highest limit on open files that this process can set.

    The hard limit of macOS is usually infinite, but its setrlimit(2) and poll(2) can refuse more than OPEN_MAX."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if sys.platform == "darwin" and not 0 <= hard <= _MACOS_OPEN_MAX:
        return _MACOS_OPEN_MAX
    return hard


# Sockets

if sys.platform == "darwin":
    TCP_KEEPIDLE = socket.TCP_KEEPALIVE
    POLL_BROKEN = select.POLLERR
    POLL_INPUT_ENDED = select.POLLHUP  # It comes with the peer's FIN, even if input is still unread.
elif sys.platform == "linux":
    TCP_KEEPIDLE = socket.TCP_KEEPIDLE
    POLL_BROKEN = select.POLLERR | select.POLLHUP
    POLL_INPUT_ENDED = select.POLLRDHUP
MSG_NOSIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)  # A Python that was built for an old macOS lacks it.
_MACOS_TCP_RXT_CONNDROPTIME = 0x80


def set_unacknowledged_timeout(sock: socket.socket, timeout_ms: int) -> None:
    """Close the connection if sent data stays unacknowledged for this long. 0 selects the system's default."""
    if sys.platform == "darwin":
        sock.setsockopt(socket.IPPROTO_TCP, _MACOS_TCP_RXT_CONNDROPTIME, timeout_ms // 1000)
    else:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)


def cork(sock: socket.socket) -> None:
    """Hold back output until the connection closes. macOS sends it at once."""
    if sys.platform == "linux":
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)


def refuse_overlapping_listener(address: str, port: int) -> None:
    """Raise OSError if a listener on loopback and one on all addresses would share a port, as Linux's bind(2) does.

    With SO_REUSEADDR, macOS allows that, and a node would take the clients of another server."""
    loopback = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, address)
    if sys.platform == "darwin" and loopback in ("127.0.0.1", "::1"):
        try:
            socket.create_connection((loopback, port), timeout=1).close()
        except OSError:
            return
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


# This process

_CLOCK_THREAD_CPUTIME_ID = 3
_SIGEV_THREAD_ID = 4


if sys.platform in ("linux", "darwin"):
    boot_clock_s = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
    """A monotonic clock that goes on while the machine is suspended. On macOS, CLOCK_MONOTONIC does."""


def memory_bytes() -> tuple[int, int]:
    """Return the virtual and the resident size. Raises OSError."""
    if sys.platform == "darwin":
        with _process() as process:
            sizes = process.memory_info()
        return sizes.vms, sizes.rss
    with open("/proc/self/statm", "rb") as statm:  # noqa: PTH123 - a Path would only be slower
        virtual, resident = statm.read().split()[:2]
    return int(virtual) * resource.getpagesize(), int(resident) * resource.getpagesize()


def peak_resident_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def thread_cpu_s() -> tuple[float, float]:
    """Return this thread's user and system time. On macOS, all of it counts as user time."""
    if sys.platform == "darwin":
        return time.thread_time(), 0.0
    return resource.getrusage(resource.RUSAGE_THREAD)[:2]


def start_time_s() -> float:
    """Return the Unix time at which this process started. Raises OSError."""
    if sys.platform == "darwin":
        with _process() as process:
            return float(process.create_time())
    ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")


def open_descriptors() -> int:
    """Count them. Raises OSError."""
    if sys.platform == "darwin":
        with _process() as process:
            return int(process.num_fds())
    directory = Path("/proc/self/fd")  # Since Linux 6.2, its size is their number. Before that, it is 0.
    return directory.stat().st_size or len(os.listdir(directory))  # noqa: PTH208 - A Path for each would be slower.


def lower_thread_priority(niceness: int) -> None:
    """Do nothing on macOS, where nice(3) would affect the whole process."""
    if sys.platform == "linux":
        with suppress(OSError):  # This is optional, and a seccomp filter may forbid it.
            os.nice(niceness)


def thread_cpu_timer(handler: object) -> Callable[[int], object] | None:
    """Create a timer on this thread's CPU time, which interrupts the thread with a C function. macOS has none.

    The result sets the timer to fire after that many seconds, and then every second. 0 disarms it."""
    if sys.platform == "linux":
        libc = timers = ctypes.CDLL(None)
        with suppress(OSError):
            timers = ctypes.CDLL("librt.so.1")  # Before 2.34, glibc had the timer functions here.
        number, timer = signal.SIGRTMIN, ctypes.c_void_p()  # SIGPROF is left to profilers.
        event = struct.pack("Piii64x", 0, number, _SIGEV_THREAD_ID, threading.get_native_id())  # struct sigevent
        if timers.timer_create(_CLOCK_THREAD_CPUTIME_ID, event, ctypes.byref(timer)) == 0:
            libc.signal(number, handler)
            return lambda first_s: timers.timer_settime(timer, 0, struct.pack("llll", 1, 0, first_s, 0), None)
    return None


# Other processes

_LINUX_DIE_WITH_PARENT = """
import ctypes, fcntl
PR_SET_PDEATHSIG = 1
if ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
    sys.exit("this system does not allow prctl(PR_SET_PDEATHSIG)")
fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
"""
_MACOS_DIE_WITH_PARENT = """
import select
child = os.getpid()
exited, running = os.pipe()
os.set_inheritable(running, True)
if not os.fork():
    os.setsid()
    if os.fork():  # The guard must not be a child of the command, which may wait for its children.
        os._exit(0)
    os.dup2(exited, 0)
    os.dup2(lifeline, 1)
    os.closerange(2, max(map(int, os.listdir("/dev/fd"))) + 1)
    try:
        while not select.select([0, 1], [], [], 1)[0]:
            os.kill(parent, 0)  # This raises once the parent is gone.
    finally:
        if not select.select([0], [], [], 0)[0]:  # Otherwise the id may belong to another process by now.
            os.kill(child, signal.SIGKILL)
        os._exit(0)
try:
    if os.wait()[1]:
        sys.exit("cannot start the guard process")
except ChildProcessError:  # SIGCHLD is ignored.
    pass
"""
DIE_WITH_PARENT = _MACOS_DIE_WITH_PARENT if sys.platform == "darwin" else _LINUX_DIE_WITH_PARENT
"""The part of the launcher in local/processes.py that asks for SIGKILL once `parent` exits or `lifeline` is closed.

Linux sends it itself. On macOS, a guard process does, which exits with the child."""


def start_child(arguments: list[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a process that uses DIE_WITH_PARENT. `options` are those of Popen."""
    if sys.platform == "darwin" or threading.get_native_id() == os.getpid():
        return subprocess.Popen(arguments, **options)
    results: SimpleQueue[subprocess.Popen[bytes] | Exception] = SimpleQueue()

    def start_and_stay() -> None:
        """Linux kills a child when the thread that started it ends, and the caller's thread may end early."""
        try:
            process = subprocess.Popen(arguments, **options)
        except Exception as error:
            results.put(error)
            return
        results.put(process)
        with suppress(ChildProcessError):
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

    threading.Thread(target=start_and_stay, name="kvnode child process", daemon=True).start()
    result = results.get()
    if isinstance(result, Exception):
        raise result
    return result


def cpu_time_s(pid: int) -> float:
    """Raises OSError."""
    if sys.platform == "darwin":
        with _process(pid) as process:
            times = process.cpu_times()
        return float(times.user + times.system)
    return time.clock_gettime(~pid << 3 | 2)  # This is clock_getcpuclockid(3), which Python lacks.


def children(pid: int) -> list[int]:
    if sys.platform == "darwin":
        with suppress(OSError), _process(pid) as process:
            return [child.pid for child in process.children()]
        return []
    return [int(child) for text in _thread_files(pid, "children") for child in text.split()]


def thread_states(pid: int) -> set[str]:
    """Return the letters of ps(1) for a process's threads, or none if it is gone. macOS has one state for them all."""
    if sys.platform == "darwin":
        with suppress(OSError), _process(pid) as process:
            return {{psutil.STATUS_STOPPED: "T", psutil.STATUS_ZOMBIE: "Z"}.get(process.status(), "R")}
        return set()
    return {chr(text.rpartition(b") ")[2][0]) for text in _thread_files(pid, "stat") if text}


def _thread_files(pid: int, name: str) -> list[bytes]:
    """Read a file in /proc for each thread that still exists."""
    texts = []
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                texts.append((thread / name).read_bytes())
    return texts
