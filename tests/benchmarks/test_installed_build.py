"""The benchmarks that run without a node must measure the build that the results page names."""

import subprocess
import sys

import pytest

from tests.support.cluster.harness import ROOT, is_build_current

PROGRAM = """
import inspect
import benchmarks.__main__
from benchmarks.store.leader import KeySpace
from benchmarks.store.memory import in_new_process

print(inspect.getfile(KeySpace), in_new_process(inspect.getfile, KeySpace), sep="\\n")
"""


def test_the_store_is_compiled_although_the_benchmarks_run_in_the_checkout():
    if not is_build_current():
        pytest.skip("the compiled build is missing or outdated")
    files = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT, text=True).splitlines()
    assert [file.endswith(".so") for file in files] == [True, True], files
