"""Runs setup.py with one small module to compile, and makes each step of compiling fail."""

import os
import re
import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.cluster.harness import ROOT

pytestmark = pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")

COMPILERS = {
    "missing": (None, "is not installed"),
    "failing": ("exit 1", "the C compiler failed"),
    "killed": ('case "$*" in *unit0.c*) kill -9 $$;; esac; exec cc "$@"', "ran out of memory"),
    "wrong": (
        'case "$*" in *unit0.c*) exec cc -DCPy_AddTraceback=missing "$@";; esac; exec cc "$@"',
        "cannot be loaded",
    ),
}
"""The text of a script that replaces the compiler, and the cause that the build must give."""


@pytest.fixture
def source(tmp_path):
    source = tmp_path / "source"
    (source / "kvnode").mkdir(parents=True)
    for name in ("pyproject.toml", "README.md", "LICENSE", "kvnode/__init__.py", "kvnode/invariant.py"):
        shutil.copy(ROOT / name, source / name)
    (source / "kvnode" / "second.py").write_text("def first(data: bytes) -> int:\n    return data[0]\n")
    table = 'COMPILED = {"kvnode": "invariant second"}'
    text, count = re.subn(r"^COMPILED = \{.*?^\}", table, (ROOT / "setup.py").read_text(), flags=re.M | re.S)
    assert count == 1
    (source / "setup.py").write_text(text)
    return source


def build(source, **variables):
    """Return the finished build process, and the wheel if there is one."""
    shutil.rmtree(source / "dist", ignore_errors=True)
    environment = {name: value for name, value in os.environ.items() if name != "KVNODE_PURE"} | variables
    command = [sys.executable, "-P", "-c", "import setuptools.build_meta as backend; backend.build_wheel('dist')"]
    done = subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True)
    return done, next(source.glob("dist/*.whl"), None)


def names_in(wheel):
    with zipfile.ZipFile(wheel) as archive:
        return archive.namelist()


def assert_is_pure(wheel):
    assert wheel.name.endswith("-py3-none-any.whl")
    assert "kvnode/invariant.py" in names_in(wheel)
    assert not [name for name in names_in(wheel) if name.endswith(".so")]


@pytest.mark.parametrize("compiler", COMPILERS)
def test_a_compiler_failure_gives_a_pure_wheel_unless_compiling_is_required(source, tmp_path, compiler):
    script, cause = COMPILERS[compiler]
    path = tmp_path / "compiler"
    if script:
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
    done, wheel = build(source, CC=str(path))
    assert done.returncode == 0, done.stderr
    assert re.search(f"warning: kvnode is built as pure Python.*{cause}", done.stderr)
    assert_is_pure(wheel)
    done, wheel = build(source, CC=str(path), KVNODE_PURE="0")
    assert (done.returncode, wheel) == (1, None)
    assert re.search(f"error: kvnode cannot be compiled.*{cause}", done.stderr)


def test_a_type_error_gives_a_pure_wheel(source):
    (source / "kvnode" / "second.py").write_text("NUMBER: int = 'two'\n")
    done, wheel = build(source)
    assert "mypyc failed" in done.stderr
    assert_is_pure(wheel)


def test_a_pure_wheel_has_nothing_from_an_earlier_compiled_build(source):
    done, wheel = build(source, KVNODE_PURE="0")
    assert done.returncode == 0, done.stderr
    assert [name for name in names_in(wheel) if re.fullmatch(r"kvnode/invariant\..*\.so", name)]
    done, wheel = build(source, KVNODE_PURE="1")
    assert "warning: kvnode" not in done.stderr
    assert_is_pure(wheel)
