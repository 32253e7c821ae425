"""Builds kvnode, compiling the modules on the hot path with mypyc.

Other modules, such as dialing, log repair and the command line, stay interpreted. If compiling fails for any reason,
such as a missing C compiler or a lack of memory, kvnode is built as pure Python. KVNODE_PURE=1 skips compiling, and
KVNODE_PURE=never makes a failure fatal. An editable installation is never compiled.
"""

from __future__ import annotations

import ctypes
import errno
import multiprocessing
import os
import pickle
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

COMPILED = {
    "kvnode": "invariant latencies packing record_head reply versions",
    "kvnode/access": "patterns permissions state",
    "kvnode/log": "checkpoint files mark metadata operations record recovery segment stored timed_files trash wal "
    "window",
    "kvnode/log/repair": "runs",
    "kvnode/net": "fields frames replies requests",
    "kvnode/node": "applying committed_settings context disk_health disk_ops events long_turns node read_barriers "
    "restart storage turn",
    "kvnode/node/cache": "cache hand pool rules sizes",
    "kvnode/node/checkpoint_builder": "changes fold renames runs",
    "kvnode/node/cluster": "cluster cluster_time cluster_users voter_admission",
    "kvnode/node/commands": "cache_preview",
    "kvnode/node/feed": "blocked page readers request scope source",
    "kvnode/node/forwarding": "outcomes scripts sender",
    "kvnode/node/peers": "catch_up_progress clocks commit_notices links peers record_validation tail wire",
    "kvnode/node/protocol": "checkpoints cluster forwarding peers repair",
    "kvnode/node/pubsub": "counts order subscriptions",
    "kvnode/node/queues": "delays disk_margin job_commands margin queues receipts replica_waits waiters workers",
    "kvnode/node/service": "active_expiry batches common_steps eviction executor follower leader long_writes pipelines "
    "read_queues reads receiver scheduler services transactions",
    "kvnode/node/sessions": "clearance client_pause clients deadlines gate intake logins memory parts placeholders "
    "requests session sessions",
    "kvnode/node/stats": "command_stats error_stats",
    "kvnode/node/tracking": "changes inbox probes stamps tables tracker tracking",
    "kvnode/raft": "candidate core follower index leader lease messages progress promise read_index rounds state",
    "kvnode/runtime": "client_output connections loop",
    "kvnode/runtime/disk": "disk log_writer",
    "kvnode/runtime/http": "stream",
    "kvnode/runtime/tls": "connection transport",
    "kvnode/scripting": "clock machine memory scripts source stopped_calls values",
    "kvnode/store": "command_table contents database digits effects evaluation events expiries field_expiry host "
    "journal key_batches key_index keyspace libraries limits loading memory_limit nested_calls running scan_order "
    "script_sources sequence stored_digest table use_counts verbs view watches",
    "kvnode/store/commands": "functions lists receipts scripts transactions",
    "kvnode/store/commands/hashes": "field_requests field_ttls hashes",
    "kvnode/store/commands/keys": "expiry",
    "kvnode/store/commands/sets": "sets",
    "kvnode/store/commands/sorted_sets": "pops ranges scores sorted_sets",
    "kvnode/store/commands/streams": "arguments streams",
    "kvnode/store/commands/strings": "strings",
    "kvnode/store/execution": "arguments spec",
    "kvnode/store/types": "hashes interface lists packed ranking registry sets sorted_sets sorted_table "
    "stream_blocks stream_dumps stream_entries stream_value streams strings tables",
}
"""The modules on the hot path, and those that subclass their classes. Compiling more would only slow down the build.

Declare constants in these modules as Final, or they are looked up by name on every use. The limits that the simulator
overrides (tests/simulation/options.py) must not be Final, because mypyc inlines such values. net/refused.py is left out
because mypyc does not support its subclass of list.
"""

BUILD = Path("build/kvnode")
"""Every build starts with this directory empty, so that no file of an earlier build gets into the wheel."""
UNIT_BYTES_MAX = 2_500_000
"""The C code that one compiler process gets. Its memory grows with this size."""
COMPILER_MEMORY_BYTES = 350_000_000
"""The memory of one compiler process, with a share of pip's."""
MYPYC_MEMORY_BYTES = 600_000_000
"""The memory of the translation to C, with pip's."""

FLAGS = [
    # The compiled modules call each other directly, and call Python without a detour through the linker's stubs.
    "-fvisibility=hidden",
    "-fno-plt",
    # Only a missing declaration is fatal in generated code. The warning about indentation makes gcc reread the source.
    "-Wno-error",
    "-Werror=implicit-function-declaration",
    "-Wno-misleading-indentation",
]
GCC_FLAGS = [
    f"-fno-{name}" for name in ("code-hoisting", "gcse", "ipa-icf", "schedule-insns2", "tree-pre", "tree-vectorize")
]
"""These passes of -O2 take a sixth of gcc's time and gain little on generated code. Clang rejects the options."""


class CannotCompile(Exception):
    """The message gives the cause."""


def compiler_flags() -> list[str]:
    """Check that the compiler and the headers are there, and return the flags for this compiler."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    if shutil.which(compiler[0]) is None:
        raise CannotCompile(f"the C compiler {compiler[0]} is not installed")
    if not (Path(sysconfig.get_path("include")) / "Python.h").is_file():
        raise CannotCompile("the Python headers are not installed (Debian: python3-dev)")
    version = subprocess.run([*compiler, "--version"], capture_output=True, check=False).stdout
    return FLAGS + GCC_FLAGS if b"Free Software Foundation" in version else FLAGS


def translate() -> list[Extension]:
    """Translate the modules to C. A child process does this, so that mypyc's memory is free before compiling starts."""
    result = BUILD / "extensions.pickle"
    child = multiprocessing.get_context("fork").Process(target=run_mypyc, args=[compiler_flags(), result])
    child.start()
    child.join()
    if child.exitcode == -signal.SIGKILL:
        raise CannotCompile("mypyc was killed, probably for lack of memory")
    if child.exitcode == errno.ENOMEM:
        raise CannotCompile("mypyc ran out of memory")
    if child.exitcode:  # mypy reports some MemoryErrors as internal errors.
        raise CannotCompile("mypyc failed or ran out of memory (`pip install -v` shows its errors)")
    extensions: list[Extension] = pickle.loads(result.read_bytes())
    return extensions


def run_mypyc(flags: list[str], result: Path) -> None:
    from mypyc.build import mypycify

    paths = [f"{package}/{name}.py" for package, names in COMPILED.items() for name in names.split()]
    try:
        extensions = mypycify(
            [f"--cache-dir={BUILD / 'cache'}", "--always-true=_IN_MYPYC", *paths],  # See kvnode/__init__.py.
            opt_level="2",  # -O2 produces faster code than -O1, at the cost of a longer build. -O3 gains nothing more.
            debug_level="0",
            multi_file=True,
            include_runtime_files=True,
            target_dir=str(BUILD),
        )
    except MemoryError:
        os._exit(errno.ENOMEM)
    library, *stubs = extensions  # Each module is a small stub that loads its code from the library.
    library.sources = join_into_units([Path(source) for source in library.sources])
    library.extra_compile_args = [*library.extra_compile_args, *flags]
    for stub in stubs:
        stub.extra_compile_args = ["-O0", "-g0", "-w"]
    result.write_bytes(pickle.dumps(extensions))


def join_into_units(sources: list[Path]) -> list[str]:
    """Join neighboring modules, so that the compiler can inline between them and reads the large headers less often."""
    (header,) = BUILD.glob("__native_internal_*.h")
    # Code that runs once, at import, is a sixth of the whole and needs no optimization.
    top_levels = re.findall(r"^extern .*___top_level__\(void\);$", header.read_text(), re.MULTILINE)
    # mypyc includes its optional helpers only in the main file, although the modules call their inline functions.
    (main_file,) = (source for source in sources if not source.name.startswith("__native_kvnode"))
    helpers = re.findall(r"^#include <(\w+_extra_ops)\.c>$", main_file.read_text(), re.MULTILINE)
    prelude = [
        '#include "CPy.h"',
        *(f'#include "{name}.h"' for name in helpers),
        "#pragma GCC visibility push(hidden)",
        f'#include "{header.name}"',
        "#pragma GCC visibility pop",
        *(f'__attribute__((optimize("O0"))) {declaration}' for declaration in top_levels),
    ]
    modules = sorted(source for source in sources if source.name.startswith("__native_kvnode"))
    groups: list[list[Path]] = [[]]
    for module in modules:
        if sum(source.stat().st_size for source in [*groups[-1], module]) > UNIT_BYTES_MAX:
            groups.append([])
        groups[-1].append(module)
    units = [BUILD / f"unit{number}.c" for number in range(len(groups))]
    for unit, group in zip(units, groups, strict=True):
        unit.write_text("\n".join([*prelude, *(f'#include "{module.name}"' for module in group), ""]))
    return [str(source) for source in [*units, *sources] if source not in modules]


def memory_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yield the machine's available memory, and the limits of this process's cgroup and its ancestors, in bytes."""
    with suppress(OSError):
        for kib in re.findall(r"MemAvailable: +(\d+)", (root / "proc/meminfo").read_text()):
            yield int(kib) * 1024
        groups = (root / "proc/self/cgroup").read_text()
        for controller, group in re.findall(r"^\d+:(memory|):/(.*)", groups, re.MULTILINE):
            name = "memory.limit_in_bytes" if controller else "memory.max"  # cgroup v1 and v2
            for directory in (Path(group), *Path(group).parents):
                with suppress(OSError, ValueError):  # The file is missing or says "max".
                    yield int((root / "sys/fs/cgroup" / controller / directory / name).read_text())


def compiler_jobs() -> int:
    """Run one compiler per CPU, as far as the memory allows."""
    cpus = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, min([cpus, *(limit // COMPILER_MEMORY_BYTES for limit in memory_limits())]))


def check_memory() -> None:
    """Do not start what cannot finish. The kernel might kill another process, or the whole container with pip."""
    available = min(memory_limits(), default=MYPYC_MEMORY_BYTES)
    if available < MYPYC_MEMORY_BYTES:
        needed_mb, available_mb = MYPYC_MEMORY_BYTES // 10**6, available // 10**6
        raise CannotCompile(f"compiling needs {needed_mb} MB of memory, and {available_mb} MB are available")


class BuildInParallel(build_ext):
    """setuptools can build extensions in parallel, but the sources of one extension only one after the other."""

    def build_extensions(self) -> None:
        library, *stubs = self.extensions
        compile_serially = self.compiler.compile
        with ThreadPoolExecutor(compiler_jobs()) as pool:

            def compile_in_parallel(sources: list[str], **options: Any) -> list[str]:
                return list(pool.map(lambda source: compile_serially([source], **options)[0], sources))

            try:
                self.compiler.compile = compile_in_parallel
                self.build_extension(library)
                self.compiler.compile = compile_serially
                list(pool.map(self.build_extension, stubs))
            except Exception as error:
                cause = str(error).rpartition("]")[2].strip("'. ")  # The start of the text is the whole command.
                raise CannotCompile(f"the C compiler failed or ran out of memory ({cause})") from error
        try:  # The linker accepts an undefined symbol, with which no node could start.
            ctypes.PyDLL(str(Path(self.get_ext_fullpath(library.name)).resolve()))
        except OSError as error:
            raise CannotCompile(f"the compiled library cannot be loaded ({error})") from error


def build(*, compiled: bool) -> None:
    shutil.rmtree(BUILD, ignore_errors=True)
    BUILD.mkdir(parents=True)
    extensions = translate() if compiled else []
    setup(
        ext_modules=extensions, cmdclass={"build_ext": BuildInParallel}, options={"build": {"build_base": str(BUILD)}}
    )


def warn(text: str) -> None:
    """pip shows the output of a successful build only with -v, so write to the user's terminal too."""
    print(text, file=sys.stderr)
    if not sys.stderr.isatty():
        with suppress(OSError):
            terminal = os.open("/dev/tty", os.O_WRONLY)
            os.write(terminal, f"\n{text}\n".encode())
            os.close(terminal)


def main() -> None:
    pure = os.environ.get("KVNODE_PURE", "")
    # pip also runs this file to collect the package's metadata.
    if not {"egg_info", "dist_info", "sdist", "editable_wheel", "develop"}.isdisjoint(sys.argv):
        setup()
    elif pure == "never":
        try:
            build(compiled=True)
        except CannotCompile as error:
            sys.exit(f"error: kvnode cannot be compiled: {error}.")
    elif pure:
        build(compiled=False)
    else:
        try:
            check_memory()
            build(compiled=True)
        except (Exception, SystemExit) as error:  # setuptools exits on some errors, such as a full disk.
            cause = str(error) if isinstance(error, CannotCompile) else repr(error)
            warn(f"warning: kvnode is built as pure Python, which is slower: {cause}.")
            build(compiled=False)


if __name__ == "__main__":
    main()
