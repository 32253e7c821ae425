"""What every command passes through is compiled by mypyc: the same Python, two to three times as fast.

Dialing, opening and healing the log, and the command line stay interpreted, and so do tests that look inside of a
node: they import the source. Without a C compiler and Python's headers, or with KVNODE_PURE=1 in the environment,
nothing is compiled, and everything works.
"""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from pathlib import Path

from setuptools import Extension, setup

COMPILED = {
    "kvnode": "invariant packing record_head reply versions",
    "kvnode/log": "checkpoint files mark metadata operations packed record recovery segment stored timed_files wal "
    "window",
    "kvnode/log/repair": "runs",
    "kvnode/net": "frames replies requests shapes",
    "kvnode/node": "applying catch_up clocks cluster_time command_stats disk_health disk_ops forwarded_scripts links "
    "node peers record_validation storage tail turn voter_admission wire",
    "kvnode/node/checkpoints": "fold",
    "kvnode/node/service": "batches follower leader reads scheduler transactions waits",
    "kvnode/node/sessions": "clients session sessions",
    "kvnode/raft": "candidate core follower index leader messages progress read_index state",
    "kvnode/runtime": "connections disk log_writer loop",
    "kvnode/scripting": "known scripts texts",
    "kvnode/store": "before committed contents deadlines evaluation folding keyspace limits partitions scan_order "
    "script_sources slices snapshot values watches",
    "kvnode/store/commands": "arguments expiry hashes running scripts spec strings table transactions",
    "kvnode/store/types": "hashes interface strings table",
}
"""What a command passes through, and what inherits from that: compiling all of it would take three times as long, and
make nothing faster. Constants in them are Final: any other is looked up by its name each time it is used. Not so the
limits that the simulator draws (tests/simulation/options.py), for a Final is compiled in. mypyc does not know classes
that are made of built-in ones, as in net/refused.py."""


def extensions() -> list[Extension]:
    compiler = (sysconfig.get_config_var("CC") or "cc").split()[0]
    headers = Path(sysconfig.get_path("include")) / "Python.h"
    if os.environ.get("KVNODE_PURE") or shutil.which(compiler) is None or not headers.is_file():
        return []
    from mypyc.build import mypycify

    paths = [f"{package}/{name}.py" for package, names in COMPILED.items() for name in names.split()]
    # -O2: a record costs some percent less than with -O1, which compiles in half the time; -O3 gains nothing.
    found: list[Extension] = mypycify(paths, opt_level="2", debug_level="0")
    for extension in found:
        # One module's functions call another's directly: 3 to 5 % fewer instructions for a SET or a GET.
        extension.extra_compile_args.append("-fvisibility=hidden")
        # Python's -Wall has gcc read lines of the source again for this warning: half of all the time that it takes.
        extension.extra_compile_args.append("-Wno-misleading-indentation")
    return found


# pip runs this file three times, and translating takes longest in it: what only names the package needs none of that.
is_asked_for_names_alone = not {"egg_info", "dist_info"}.isdisjoint(sys.argv)
setup(ext_modules=[] if is_asked_for_names_alone else extensions())
