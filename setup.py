"""Builds kvnode, compiling the modules on the hot path with mypyc.

Other modules, such as dialing, log repair and the command line, stay interpreted. Tests that inspect a node's internals
import the source. If the C compiler or the Python headers are missing, or KVNODE_PURE=1 is set, nothing is compiled and
kvnode runs as pure Python.
"""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from pathlib import Path

from setuptools import Extension, setup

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


def extensions() -> list[Extension]:
    compiler = (sysconfig.get_config_var("CC") or "cc").split()[0]
    headers = Path(sysconfig.get_path("include")) / "Python.h"
    if os.environ.get("KVNODE_PURE") or shutil.which(compiler) is None or not headers.is_file():
        return []
    from mypyc.build import mypycify

    paths = [f"{package}/{name}.py" for package, names in COMPILED.items() for name in names.split()]
    # -O2 produces faster code than -O1, at the cost of a longer build. -O3 brings no further gain.
    found: list[Extension] = mypycify(paths, opt_level="2", debug_level="0")
    for extension in found:
        # Hidden symbols let the compiled modules call each other directly.
        extension.extra_compile_args.append("-fvisibility=hidden")
        # Python's -Wall enables this warning, which makes gcc reread the source and slows down the build considerably.
        extension.extra_compile_args.append("-Wno-misleading-indentation")
    return found


# pip runs this file three times. Skip the slow mypyc translation in the runs that only collect package metadata.
is_metadata_only = not {"egg_info", "dist_info"}.isdisjoint(sys.argv)
setup(ext_modules=[] if is_metadata_only else extensions())
