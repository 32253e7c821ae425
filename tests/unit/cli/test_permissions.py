"""Commands refuse an unreadable path with exit code 2 and a single line."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvnode.cli import main
from tests.support.cluster.harness import HOST, free_ports


@pytest.mark.system
@pytest.mark.unprivileged
@pytest.mark.parametrize("locked", ["path", "parent"])
@pytest.mark.parametrize(
    ("command", "create"),
    [
        ("inspect-log", Path.touch),
        ("verify", Path.touch),
        ("verify", Path.mkdir),
        ("repair --from {address}", Path.mkdir),
        ("status --cluster A={address} --config", Path.touch),
    ],
)
def test_unreadable_path_is_refused(tmp_path: Path, command: str, create: Callable[[Path], None], locked: str) -> None:
    path = tmp_path / "unreadable"
    create(path)
    target = path if locked == "path" else tmp_path
    target.chmod(0)
    arguments = command.format(address=f"{HOST}:{free_ports(1)[0]}").split()
    result = CliRunner().invoke(main, [*arguments, str(path)])
    target.chmod(0o700)
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1), result.output
    assert "Permission denied" in result.stderr
