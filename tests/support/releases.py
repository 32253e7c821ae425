"""The released versions of kvnode, extracted from the git history, for compatibility tests.

To run member A of a test cluster as a release: `cluster.environments["A"] = release_environment("0.2.0")`.
"""

import atexit
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
COMMITS = {
    "0.1.0": "d21d7f76692feac0463e0e1e81c91af8919011d4",
    "0.2.0": "b43ca402d9c7a5fe638f3966cef83b8af901b2bd",
    "0.3.0": "b9d7545fa0afeefd0357f6b257519543fdcdf29f",
    "0.4.0": "2df8392926ad29a1018f667adce08cd1fdac26c2",
    "0.5.0": "fc8c8e11a9dcd7ac633f4477961e754b0118dd98",
    "0.6.0": "8c8afb442e2b99ead4403b82d8ef5d58f3d3bdc7",
}


@cache
def release_source(version):
    """Return a directory with the release's two packages. Skip the test if the history is not available."""
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    command = ["git", "-C", str(ROOT), "archive", COMMITS[version], "kvnode", "kvclient"]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"release {version} is not in this copy's git history")
    directory = Path(tempfile.mkdtemp(prefix=f"kvnode-{version}-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive.stdout, check=True)
    return directory


def release_environment(version):
    """Return the environment variables with which `python -m kvnode` runs the release."""
    return {"PYTHONPATH": str(release_source(version)), "PYTHONSAFEPATH": "1"}


def release_file(version, path):
    """Return the text of a file in the release."""
    release_source(version)  # This skips the test if the history is not available.
    return subprocess.check_output(["git", "-C", str(ROOT), "show", f"{COMMITS[version]}:{path}"], text=True)
