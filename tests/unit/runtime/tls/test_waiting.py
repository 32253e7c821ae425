"""A node that starts while its clock is before the start of a certificate."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvnode.config.config import Config
from kvnode.runtime.access_files import AccessFiles, Origin
from kvnode.runtime.disk.opening import StartError
from kvnode.runtime.tls import waiting
from tests.support.certificates import Authority

NOW = datetime.now(UTC)


def start(options):
    config = Config("A", Path("data"), (), **options)
    return AccessFiles(config, Origin({}, None, lambda: config))


@pytest.mark.parametrize("what", ["it", "the certificate of its CA"])
def test_it_waits_and_says_why_once_a_minute(tmp_path, monkeypatch, capsys, what):
    """OpenSSL reads the real clock, so the certificate's start moves instead."""
    authority, pauses = Authority(tmp_path), []
    options = authority.node_options("A")
    valid = {Path(path): Path(path).read_bytes() for path in options.values()}
    if what == "it":
        for name, path in authority.node_options("A", not_before=NOW + timedelta(2)).items():
            Path(options[name]).write_bytes(Path(path).read_bytes())
    else:
        authority.ca_file.write_bytes(authority.reissued(2, 100))

    def sleep(seconds):
        pauses.append(seconds)
        if sum(pauses) >= 90:
            for path, data in valid.items():
                path.write_bytes(data)

    monkeypatch.setattr(waiting.time, "sleep", sleep)
    assert start(options).tls is not None
    lines = capsys.readouterr().err.splitlines()
    assert (sum(pauses), len(lines)) == (90, 2)
    assert lines[0].startswith("kvnode: waiting to start: ")
    assert f"{what} is not valid until" in lines[0]


def test_it_does_not_wait_for_an_expired_certificate(tmp_path):
    with pytest.raises(StartError, match="it expired on") as caught:
        start(Authority(tmp_path).node_options("A", days=1, not_before=NOW - timedelta(2)))
    assert caught.value.exit_code == 2
