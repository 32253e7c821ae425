"""Makes Python on Linux look like Python on macOS to kvnode and kvclient, so that their portable paths run.

It removes the names that only Linux has, hides /proc, and imitates the few calls that only macOS has. The kernel is
still Linux, and the standard library and psutil still know it. To run any test this way:

    $(.venv/bin/python -m tests.support.like_macos /tmp/macos) -m pytest PATH
"""

import errno
import fcntl
import os
import re
import resource
import select
import signal
import socket
import struct
import sys
import time

LINUX_NAMES = {
    errno: r"EREMOTEIO|EUCLEAN",
    fcntl: r"F_[GS]ET(SIG|PIPE_SZ|LEASE)",
    os: r"fdatasync|posix_fa\w+|POSIX_FADV\w+|\w+xattr|memfd_create|pidfd_open|eventfd|pipe2|splice|waitid|"
    r"copy_file_range|getrandom|sched_[gs]et(affinity|scheduler)|O_(TMPFILE|DIRECT|NOATIME|PATH)",
    resource: r"RUSAGE_THREAD|prlimit",
    select: r"POLLRDHUP|epoll",
    signal: r"SIGRTM\w+|pidfd_send_signal|sigtimedwait|sigwaitinfo",
    socket: r"TCP_(CORK|KEEPIDLE|USER_TIMEOUT|QUICKACK|INFO)|MSG_(NOSIGNAL|MORE)|SO_PEERCRED",
    time: r"CLOCK_BOOTTIME|pthread_getcpuclockid",
}
F_FULLFSYNC = 51
OPEN_MAX = 10_240
_fcntl, _fsync, _getrusage = fcntl.fcntl, os.fsync, resource.getrusage
_getrlimit, _setrlimit = resource.getrlimit, resource.setrlimit


def make_python(directory):
    """Return a Python with this one's packages. It calls `install` at each start, whatever its environment is."""
    import site
    import venv

    venv.create(directory, symlinks=True)
    (packages,) = directory.glob("lib/*/site-packages")
    (packages / "like_macos.py").symlink_to(__file__)
    lines = [*site.getsitepackages(), "import like_macos; like_macos.install()"]
    (packages / "like_macos.pth").write_text("\n".join(lines))
    return str(directory / "bin/python")


def install():
    if "platform" not in vars(sys):  # A virtual environment reads its .pth files twice.
        return
    del sys.platform
    sys.__getattr__ = _platform_for_caller
    socket.TCP_KEEPALIVE, fcntl.F_FULLFSYNC = socket.TCP_KEEPIDLE, F_FULLFSYNC
    socket.socket.setsockopt = _set_socket_option
    select.POLLHUP |= select.POLLRDHUP
    for module, pattern in LINUX_NAMES.items():
        for name in list(filter(re.compile(pattern).fullmatch, vars(module))):
            delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)
    fcntl.fcntl, resource.getrusage = _control_file, _usage_in_bytes
    resource.getrlimit, resource.setrlimit = _get_limit, _set_limit
    _set_limit(resource.RLIMIT_NOFILE, (256, sys.maxsize))
    sys.addaudithook(_refuse_linux_features)


def _package(frame):
    return getattr(frame.f_globals.get("__spec__"), "name", "").partition(".")[0]


def _platform_for_caller(name):
    if name != "platform":
        raise AttributeError(name)
    return "darwin" if _package(sys._getframe(1)) in ("kvnode", "kvclient", "tests") else "linux"


def _refuse_linux_features(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if re.match(r"/(proc|sys|dev/shm|dev/full)\b", str(arguments[0])) and _package(sys._getframe(1)) != "psutil":
            raise FileNotFoundError(errno.ENOENT, "macOS has no such file", arguments[0])
    elif event == "socket.bind" and str(arguments[1][0]).startswith("\0"):
        raise FileNotFoundError(errno.ENOENT, "macOS has no abstract sockets")
    elif event == "ctypes.dlsym" and arguments[1] in ("prctl", "timer_create", "malloc_trim"):
        raise AttributeError(arguments[1])


def _control_file(file, command, argument=0):
    if command == F_FULLFSYNC:
        return _fsync(file)
    if command != fcntl.F_GETLK:
        return _fcntl(file, command, argument)
    try:  # On macOS, F_GETLK also finds the locks of flock(2), without their process.
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return struct.pack("qqihh", 0, 0, -1, fcntl.F_WRLCK, 0)
    fcntl.flock(file, fcntl.LOCK_UN)
    return struct.pack("qqihh", 0, 0, 0, fcntl.F_UNLCK, 0)


def _set_socket_option(sock, level, option, *value):
    is_listener = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
    if is_listener and (level, option) == (socket.IPPROTO_TCP, socket.TCP_KEEPALIVE):
        raise AssertionError("up to macOS 13, the keepalive timer closes a listener")
    socket.SocketType.setsockopt(sock, level, option, *value)


def _usage_in_bytes(who):
    user_s, system_s, peak_kib, *rest = _getrusage(who)
    return resource.struct_rusage((user_s, system_s, 1024 * peak_kib, *rest))


def _get_limit(which):
    soft, hard = _getrlimit(which)
    return soft, sys.maxsize if which == resource.RLIMIT_NOFILE else hard


def _set_limit(which, limits):
    if which == resource.RLIMIT_NOFILE:
        if limits[0] > OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")
        limits = [min(each, _getrlimit(which)[1]) for each in limits]
    _setrlimit(which, limits)


if __name__ == "__main__":
    from pathlib import Path

    print(make_python(Path(sys.argv[1]).absolute()))
