"""The priorities that systemd's journal gets. A file stands in for its socket, since only device and inode count."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.cluster.deployments import UNIT, unit_values
from tests.support.cluster.harness import node_environment, program

LOGGING = """
from kvnode.cli.common import warn
from kvnode.cli.data.archive import LogReporter
from kvnode.runtime.server_log import close_log, log_traceback, make_logger
warn("a setting")
LogReporter().note("uploading")
LogReporter().warn("behind")
logger = make_logger("A", "debug", "auto")
for level in "debug", "info", "warning", "error":
    getattr(logger, level)("event", text="one\\n<0>two")
log_traceback(ValueError("one\\ntwo"))
close_log()
"""
CRASHING = """
from kvnode.cli import main
main.commands["status"].callback = lambda **_: 1 / 0
main(["status"])
"""


@pytest.fixture
def errors_of(tmp_path):
    def run(command, *, is_journal=True):
        with (tmp_path / "stderr").open("w") as file:
            stream = os.fstat(file.fileno()) if is_journal else tmp_path.stat()
            environment = node_environment() | {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}
            code = subprocess.run(command, stderr=file, env=environment, cwd=tmp_path).returncode
        return code, (tmp_path / "stderr").read_text()

    return run


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("start --config missing.toml", "missing.toml"),
        ("start --port 6379 --acl-file missing.acl", "missing.acl"),
        ("start --misspelt", "--misspelt"),
        ("archive here --keep never", "'never' is not a whole number"),
    ],
)
def test_the_reason_of_a_failed_start_is_an_error_only_in_the_journal(errors_of, arguments, reason):
    command = [*program("kvnode"), *arguments.split()]
    code, text = errors_of(command)
    assert (code, reason in text, {line[:3] for line in text.splitlines()}) == (2, True, {"<3>"}), text
    code, text = errors_of(command, is_journal=False)
    assert (code, reason in text, "<3>" in text) == (2, True, False)


def test_each_line_of_the_logs_has_its_priority(errors_of):
    def priorities(**options):
        _, text = errors_of([sys.executable, "-c", LOGGING], **options)
        return "".join(line[1] if re.match(r"<\d>", line) else "-" for line in text.splitlines())

    assert (priorities(), priorities(is_journal=False)) == ("4-47-4333", "-" * 9)


def test_the_traceback_of_a_crash_is_an_error(errors_of):
    code, text = errors_of([sys.executable, "-c", CRASHING])
    assert (code, {line[:3] for line in text.splitlines()}) == (1, {"<3>"})
    assert "ZeroDivisionError" in text


def test_the_archivers_unit_reports_a_missing_location_as_an_error(errors_of, tmp_path):
    (start,) = unit_values("ExecStart", UNIT.with_name("kvnode-archive.service"))
    for name in "env.sh", "archive.env":
        (tmp_path / name).touch()
    code, text = errors_of(["env", f"CREDENTIALS_DIRECTORY={tmp_path}", "sh", "-c", start.replace("$$", "$")])
    assert code != 0
    assert re.search(r"(?m)^<3>.*ARCHIVE_LOCATION is not set", text)
