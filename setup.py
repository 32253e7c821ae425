"""Builds kvnode, compiling the modules on the hot path with mypyc.

Other modules, such as dialing, log repair and the command line, stay interpreted. If compiling fails for any reason,
such as a missing C compiler or a lack of memory, kvnode is built as pure Python. KVNODE_PURE=1 skips compiling, and
KVNODE_PURE=0 makes a failure fatal. An editable installation is never compiled.
"""

from __future__ import annotations

import multiprocessing
import os
import pickle
import re
import shutil
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

COMPILED = {
    "kvnode": "invariant latencies packing record_head reply versions",
    "kvnode/access": "patterns permissions state",
    "kvnode/log": "checkpoint files mark metadata operations record recovery segment stored timed_files wal window",
    "kvnode/log/repair": "runs",
    "kvnode/net": "fields frames replies requests",
    "kvnode/node": "applying catch_up clocks cluster_time command_stats disk_health disk_ops error_stats links "
    "long_turns node peers record_validation storage tail turn voter_admission wire",
    "kvnode/node/checkpoints": "changes fold renames runs",
    "kvnode/node/forwarding": "messages outcomes receiver scripts sender",
    "kvnode/node/pubsub": "counts subscriptions",
    "kvnode/node/service": "batches executor follower leader reads scheduler services transactions waiters waits",
    "kvnode/node/sessions": "clients gate session sessions",
    "kvnode/raft": "candidate core follower index leader messages progress read_index state",
    "kvnode/runtime": "connections disk log_writer loop tls_connection tls_transport",
    "kvnode/runtime/http": "stream",
    "kvnode/scripting": "clock machine memory scripts source values",
    "kvnode/store": "contents database effects evaluation expiries journal keyspace limits memory_limit nested_calls "
    "scan_order script_sources sequence slices table view watches",
    "kvnode/store/commands": "arguments expiry hashes list_pops lists running scored scores scripts sets "
    "sorted_set_pops sorted_set_ranges sorted_sets spec stream_arguments streams strings table transactions",
    "kvnode/store/types": "hashes interface lists registry sets sorted_sets sorted_table stream_dumps stream_value "
    "streams strings tables",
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
COMPILER_MEMORY_BYTES = 300 << 20


class CannotCompile(Exception):
    """The message gives the cause."""


def translate() -> list[Extension]:
    """Translate the modules to C. A child process does this, so that mypyc's memory is free before compiling starts."""
    compiler = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]
    if shutil.which(compiler) is None:
        raise CannotCompile(f"the C compiler {compiler} is not installed")
    if not (Path(sysconfig.get_path("include")) / "Python.h").is_file():
        raise CannotCompile("the Python headers are not installed (Debian: python3-dev)")
    result = BUILD / "extensions.pickle"
    child = multiprocessing.get_context("fork").Process(target=run_mypyc, args=[result])
    child.start()
    child.join()
    if child.exitcode:
        ending = "was killed, probably for lack of memory" if child.exitcode < 0 else "failed"
        raise CannotCompile(f"mypyc {ending}")
    extensions: list[Extension] = pickle.loads(result.read_bytes())
    return extensions


def run_mypyc(result: Path) -> None:
    from mypyc.build import mypycify

    paths = [f"{package}/{name}.py" for package, names in COMPILED.items() for name in names.split()]
    # -O2 produces faster code than -O1, at the cost of a longer build. -O3 brings no further gain.
    extensions = mypycify(
        [f"--cache-dir={BUILD / 'cache'}", *paths],
        opt_level="2",
        debug_level="0",
        multi_file=True,
        include_runtime_files=True,
        target_dir=str(BUILD),
    )
    library = extensions[0]  # The others are small stubs that load their module from this one.
    library.sources = join_into_units([Path(source) for source in library.sources])
    # Hidden symbols let the compiled modules call each other directly. Warnings about generated code help nobody, and
    # the one about indentation makes gcc reread the source, even with -w.
    flags = [*library.extra_compile_args, "-fvisibility=hidden", "-w", "-Wno-misleading-indentation"]
    for extension in extensions:
        extension.extra_compile_args = flags
    result.write_bytes(pickle.dumps(extensions))


def join_into_units(sources: list[Path]) -> list[str]:
    """Join neighboring modules, so that the compiler can inline between them and reads the large headers less often."""
    (header,) = BUILD.glob("__native_internal_*.h")
    # Code that runs once, at import, is a sixth of the whole and needs no optimization.
    top_levels = re.findall(r"^extern .*___top_level__\(void\);$", header.read_text(), re.MULTILINE)
    prelude = [
        '#include "CPy.h"',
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


def compiler_jobs() -> int:
    """Run one compiler per CPU, as far as the memory of the machine and of the container allows."""
    jobs = len(os.sched_getaffinity(0))
    for path, pattern, unit in (
        ("/proc/meminfo", r"MemAvailable: +(\d+)", 1024),
        ("/sys/fs/cgroup/memory.max", r"(\d+)", 1),
    ):
        with suppress(OSError):
            if found := re.search(pattern, Path(path).read_text()):
                jobs = min(jobs, int(found[1]) * unit // COMPILER_MEMORY_BYTES)
    return max(1, jobs)


class BuildInParallel(build_ext):
    """setuptools builds extensions in parallel, but the sources of one extension only one after the other."""

    def build_extensions(self) -> None:
        self.parallel = compiler_jobs()
        compile_serially = self.compiler.compile
        with ThreadPoolExecutor(self.parallel) as pool:

            def compile_in_parallel(sources: list[str], **options: Any) -> list[str]:
                return list(pool.map(lambda source: compile_serially([source], **options)[0], sources))

            self.compiler.compile = compile_in_parallel
            try:
                super().build_extensions()
            except Exception as error:
                cause = str(error).rpartition("]")[2].strip("' ")  # The start of the text is the whole command.
                raise CannotCompile(f"the C compiler failed or ran out of memory ({cause})") from error


def build(*, compiled: bool) -> None:
    shutil.rmtree(BUILD, ignore_errors=True)
    BUILD.mkdir(parents=True)
    extensions = translate() if compiled else []
    setup(
        ext_modules=extensions, cmdclass={"build_ext": BuildInParallel}, options={"build": {"build_base": str(BUILD)}}
    )


def main() -> None:
    pure = os.environ.get("KVNODE_PURE", "")
    # pip also runs this file to collect the package's metadata.
    if not {"egg_info", "dist_info", "sdist", "editable_wheel", "develop"}.isdisjoint(sys.argv):
        setup()
        return
    if pure in ("", "0"):
        try:
            build(compiled=True)
            return
        except CannotCompile as error:
            if pure == "0":
                sys.exit(f"error: kvnode cannot be compiled: {error}.")
            print(f"warning: kvnode is built as pure Python, which is slower: {error}.", file=sys.stderr)
    build(compiled=False)


main()
