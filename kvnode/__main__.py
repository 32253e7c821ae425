"""The entry point of the `kvnode` command and of `python -m kvnode`.

It imports the command line only after it has checked the operating system and is ready for Ctrl-C.
"""

import os
import signal
import sys


def main() -> None:
    if sys.platform in ("linux", "darwin"):
        _run()
        return
    # Elsewhere, a tool such as `status` works as long as it needs no module or system call that this system lacks.
    cause = ""
    if sys.argv[1:2] not in (["start"], ["redis-server"], ["cluster"]):
        try:
            _run()
            return
        except (ImportError, AttributeError) as error:
            cause = f" ({error})"
    sys.stderr.write(
        f"kvnode: Linux or macOS is required, but this system is {sys.platform}. Run kvnode in a Linux container or "
        f"virtual machine{cause}.\n"
    )
    sys.exit(2)


def _run() -> None:
    previous = signal.getsignal(signal.SIGINT)
    if previous != signal.SIG_IGN:
        # Catching KeyboardInterrupt is not enough, because an import can swallow it or turn it into another error.
        signal.signal(signal.SIGINT, lambda number, frame: os._exit(128 + number))
    from kvnode import cli

    if len(sys.argv) > 1:
        cli.main.commands.get(sys.argv[1])  # Import the command while that handler is in place.
    try:
        signal.signal(signal.SIGINT, previous)
        cli.main(prog_name="kvnode")
    except KeyboardInterrupt:  # click handles it only once it has begun to parse the arguments.
        sys.exit(128 + signal.SIGINT)


if __name__ == "__main__":
    main()
