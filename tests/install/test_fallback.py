"""Runs setup.py with one small module to compile, and makes each step of compiling fail."""

import os
import pty
import re
import runpy
import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.support.cluster.harness import ROOT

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


def build(source, hook="build_wheel", before="", **variables):
    """Run the Python code `before` and then the hook. Return the finished process, and the wheel if there is one."""
    shutil.rmtree(source / "dist", ignore_errors=True)
    environment = {name: value for name, value in os.environ.items() if name != "KVNODE_PURE"} | variables
    command = [sys.executable, "-P", "-c", f"{before}\nimport setuptools.build_meta as backend; backend.{hook}('dist')"]
    # A new session keeps the warnings off the terminal that runs the tests.
    done = subprocess.run(command, cwd=source, env=environment, capture_output=True, text=True, start_new_session=True)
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
    done, wheel = build(source, CC=str(path), KVNODE_PURE="never")
    assert (done.returncode, wheel) == (1, None)
    assert re.search(f"error: kvnode cannot be compiled.*{cause}", done.stderr)


def test_a_type_error_gives_a_pure_wheel(source):
    (source / "kvnode" / "second.py").write_text("NUMBER: int = 'two'\n")
    done, wheel = build(source)
    assert "mypyc failed" in done.stderr
    assert_is_pure(wheel)


def test_a_pure_wheel_has_nothing_from_an_earlier_compiled_build(source):
    done, wheel = build(source, KVNODE_PURE="never")
    assert done.returncode == 0, done.stderr
    assert [name for name in names_in(wheel) if re.fullmatch(r"kvnode/invariant\..*\.so", name)]
    done, wheel = build(source, KVNODE_PURE="1")
    assert "warning: kvnode" not in done.stderr
    assert_is_pure(wheel)


@pytest.mark.parametrize(
    ("statement", "cause"), [("os.kill(os.getpid(), 9)", "was killed"), ("raise MemoryError", "ran out of memory")]
)
def test_mypyc_without_memory_gives_a_pure_wheel(source, tmp_path, statement, cause):
    fake = tmp_path / "fake" / "mypyc"
    fake.mkdir(parents=True)
    (fake / "__init__.py").touch()
    (fake / "build.py").write_text(f"import os\ndef mypycify(*args, **options):\n    {statement}\n")
    done, wheel = build(source, PYTHONPATH=str(fake.parent))
    assert f"slower: mypyc {cause}" in done.stderr
    assert_is_pure(wheel)


def test_too_little_memory_gives_a_pure_wheel_at_once(source):
    setup = source / "setup.py"
    setup.write_text(re.sub(r"(?m)^MYPYC_MEMORY_BYTES = .*", "MYPYC_MEMORY_BYTES = 10**18", setup.read_text()))
    done, wheel = build(source)
    assert "MB are available" in done.stderr
    assert_is_pure(wheel)


def test_missing_headers_give_a_pure_wheel(source):
    before = "from pathlib import Path; f = Path.is_file; Path.is_file = lambda p: p.name != 'Python.h' and f(p)"
    done, wheel = build(source, before=before)
    assert "the Python headers are not installed" in done.stderr
    assert_is_pure(wheel)


def test_the_warning_reaches_the_terminal_although_pip_hides_the_output(source):
    screen, terminal = pty.openpty()
    try:
        before = f"import os; os.open({os.ttyname(terminal)!r}, os.O_RDWR)"  # This makes it the session's terminal.
        build(source, before=before, CC="no-such-cc")
        os.set_blocking(screen, False)
        assert b"warning: kvnode is built as pure Python" in os.read(screen, 1000)
    finally:
        os.close(screen)
        os.close(terminal)


def test_any_value_but_never_skips_compiling(source):
    done, wheel = build(source, CC="false", KVNODE_PURE="0")
    assert "warning: kvnode" not in done.stderr
    assert_is_pure(wheel)


@pytest.mark.parametrize("pure", ["", "never"])
def test_an_editable_installation_is_never_compiled(source, pure):
    done, wheel = build(source, "build_editable", KVNODE_PURE=pure)
    assert wheel is not None, done.stderr
    assert not [*source.rglob("*.so")]


def test_the_sdist_compiles(source, tmp_path):
    build(source, "build_sdist")
    subprocess.run(["tar", "-xf", *source.glob("dist/*.tar.gz")], cwd=tmp_path, check=True)
    done, wheel = build(*tmp_path.glob("kvnode-*"), KVNODE_PURE="never")
    assert wheel is not None, done.stderr


@pytest.mark.parametrize(
    ("groups", "files", "limits"),
    [
        ("0::/", {"memory.max": "500"}, [500]),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "700", "other/memory.max": "1"}, [700]),
        ("5:cpu:/c\n4:memory:/a\n0::/", {"memory/a/memory.limit_in_bytes": "300"}, [300]),
        ("4:memory:/outside/the/container", {"memory/memory.limit_in_bytes": "200"}, [200]),
        ("0::/", {}, []),
    ],
)
def test_memory_limits(tmp_path, groups, files, limits):
    process = {"proc/meminfo": "MemTotal:  9 kB\nMemAvailable:   2 kB", "proc/self/cgroup": groups}
    for name, text in (process | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    memory_limits = runpy.run_path(str(ROOT / "setup.py"))["memory_limits"]
    assert [*memory_limits(tmp_path)] == [2048, *limits]
