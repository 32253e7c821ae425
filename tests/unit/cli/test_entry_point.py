"""Tests Ctrl-C while `kvnode` starts, and its check of the operating system."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.cluster.harness import HANG_S, HOST, ROOT, free_ports, node_environment

pytestmark = pytest.mark.system


def run_after(setup: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    script = f"import runpy, signal, sys\n{setup}\nrunpy.run_module('kvnode', run_name='__main__')"
    command = [sys.executable, "-c", script, *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, cwd=ROOT, env=node_environment(), timeout=HANG_S, check=False
    )


def interrupt_at(module: str, handler: str = "default_int_handler") -> str:
    """Return code that raises SIGINT when `module` is first imported."""
    return (
        f"signal.signal(signal.SIGINT, signal.{handler})\n"
        f"sys.addaudithook(lambda event, args: event == 'import' and args[0] == {module!r} "
        "and signal.raise_signal(signal.SIGINT))"
    )


@pytest.mark.parametrize(("module", "code"), [("click", 130), ("kvnode.runtime.serve", 0)])
def test_ctrl_c_during_the_imports_of_start_exits_silently(module, code, tmp_path):
    members = "A={}:{}/{}".format(HOST, *free_ports(2))
    result = run_after(interrupt_at(module), "start", "--id", "A", "--cluster", members, "--data", str(tmp_path / "A"))
    assert (result.returncode, result.stdout, result.stderr) == (code, "", "")


def test_ctrl_c_during_the_import_of_another_command_exits_silently():
    result = run_after(interrupt_at("kvnode.admin.cluster.connector"), "status", "--help")
    assert (result.returncode, result.stdout, result.stderr) == (130, "", "")


def test_start_imports_no_other_command_and_no_optional_library(tmp_path):
    """Imports take most of an empty node's start time."""
    report = "import os; os.write(1, ' '.join(sys.modules).encode()); os._exit(0)"
    setup = f"sys.addaudithook(lambda event, args: event == 'socket.bind' and exec({report!r}))"
    members = "A={}:{}/{}".format(HOST, *free_ports(2))
    modules = set(run_after(setup, "start", "--id", "A", "--cluster", members, "--data", str(tmp_path)).stdout.split())
    tools = {name for name in modules if name.startswith(("kvnode.cli.", "kvnode.admin.", "kvnode.local"))}
    assert tools == {
        "kvnode.cli.common",
        "kvnode.cli.setting_options",
        "kvnode.cli.cluster",
        "kvnode.cli.cluster.start",
        "kvnode.admin.errors",
    }
    optional = {"cryptography", "prometheus_client", "prompt_toolkit", "rich", "tomlkit", "kvclient.migration"}
    assert not modules & optional


def test_a_command_handles_ctrl_c_itself_once_it_runs(tmp_path):
    result = run_after(interrupt_at("kvnode.admin.installation.issuing"), "cert", "ca", str(tmp_path))
    assert (result.returncode, result.stderr) == (130, "kvnode: interrupted; nothing was written\n")


def test_an_ignored_sigint_stays_ignored():
    assert run_after(interrupt_at("click", "SIG_IGN"), "--version").stdout.startswith("kvnode ")


@pytest.mark.parametrize(
    ("missing", "command"), [("pass", "start"), ("pass", "cluster"), ("sys.modules['fcntl'] = None", "verify")]
)
def test_a_command_that_needs_linux_says_so_on_another_system(tmp_path, missing, command):
    result = run_after(f"sys.platform = 'freebsd14'; {missing}", command, str(tmp_path))
    assert (result.returncode, result.stderr.count("\n")) == (2, 1)
    assert result.stderr.startswith("kvnode: Linux or macOS is required, but this system is freebsd14.")


def test_a_portable_tool_runs_on_another_system(tmp_path):
    assert run_after("sys.platform = 'freebsd14'", "cert", "ca", str(tmp_path)).returncode == 0
    assert (tmp_path / "ca.crt").is_file()
