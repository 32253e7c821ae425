"""`kvnode cert`: creating a CA, and issuing, renewing and showing certificates."""

from __future__ import annotations

import os
import ssl
import stat
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

from kvnode.access.certificates import create_ca, summarize
from kvnode.cli import main
from tests.support.certificates import Authority

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)
MEMBER = "issue --ca ca --member A --host kv_1.example.com --host 10.0.0.1 --out A"


def cert(line, *arguments, code=0):
    result = CliRunner().invoke(main, ["cert", *line.split(), *map(str, arguments)], catch_exceptions=False)
    assert result.exit_code == code, result.output
    assert "PRIVATE KEY" not in result.output
    return result.output


def contents():
    return {str(path): path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def summary(path):
    return summarize(Path(path).read_bytes())[0]


def handshake(server_stem, client_stem, ca_file="ca/ca.crt"):
    """Complete a strictly verified mutual TLS handshake, and return the client's certificate."""
    contexts = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context, stem in zip(contexts, (server_stem, client_stem), strict=True):
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(ca_file)
        context.load_cert_chain(f"{stem}.crt", f"{stem}.key")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = contexts[0].wrap_bio(up, down, server_side=True)
    client = contexts[1].wrap_bio(down, up, server_hostname="kv_1.example.com")
    for side in (client, server) * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return server.getpeercert()


@pytest.fixture(autouse=True)
def _ca_and_member(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cert("ca ca")
    cert(MEMBER)


def test_only_members_and_backups_have_a_uri():
    cert("issue --ca ca --backup --out tools")
    cert("issue --ca ca --client urn:kvnode:member:A --out tools")
    assert ("URI", "urn:kvnode:member:A") in handshake("A/node", "A/node")["subjectAltName"]
    assert handshake("A/node", "tools/backup")["subjectAltName"] == (("URI", "urn:kvnode:backup"),)
    assert "subjectAltName" not in handshake("A/node", "tools/client", "tools/ca.crt")


def test_a_certificate_is_backdated_and_never_outlives_its_ca():
    cert("ca short --days 10")
    assert "limits the validity" in cert("issue --ca short --client app --out app")
    found = summary("app/client.crt")
    assert found.not_after == summary("short/ca.crt").not_after
    assert found.not_before < datetime.now(UTC) - timedelta(minutes=30)


@pytest.mark.parametrize("line", ["ca ca", MEMBER])
def test_nothing_is_overwritten(line):
    before = contents()
    assert "already exists" in cert(line, code=2)
    assert contents() == before


def test_replace_writes_a_new_key_and_new_hosts():
    before = contents()
    cert(MEMBER, "--host", "[fd00::9]", "--replace")
    assert {name for name, data in contents().items() if before.get(name) != data} == {"A/node.crt", "A/node.key"}
    assert ("IP Address", "FD00:0:0:0:0:0:0:9") in handshake("A/node", "A/node")["subjectAltName"]


def test_renewal_replaces_the_file_atomically_and_keeps_names_key_owner_mode_and_link():
    target = Path("A/node.crt").rename("target.crt")
    Path("A/node.crt").symlink_to("../target.crt")
    target.chmod(0o640)
    owner = (1234, 5678) if os.geteuid() == 0 else (target.stat().st_uid, target.stat().st_gid)
    os.chown(target, *owner)
    old, before = summary(target), contents()
    with target.open("rb") as reader:
        cert("renew --ca ca --days 1000 A/node.crt")
        assert reader.read() == before["target.crt"]
    new, found = summary(target), target.stat()
    assert (new.role, new.hosts, new.subject) == (old.role, old.hosts, old.subject)
    assert new.not_after - new.not_before == timedelta(days=1000)
    assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (*owner, 0o640)
    assert contents().keys() == before.keys()
    assert int(handshake("A/node", "A/node")["serialNumber"], 16) == new.serial != old.serial


def test_an_expired_certificate_is_shown_and_renewed():
    files = Authority("other").client("app", not_before=LONG_AGO, days=1)
    assert "2020-01-02 00:00 UTC (EXPIRED)" in cert("show", files.cert)
    cert("renew --ca ca", files.cert)
    assert (("commonName", "app"),) in handshake("A/node", files.cert.with_suffix(""))["subject"]


@pytest.mark.parametrize("line", ["renew --ca new A/node.crt", MEMBER + " --ca new --replace"])
def test_a_new_ca_must_be_trusted_first(line):
    cert("ca new")
    cert("issue --ca ca --client app --out app")
    before = contents()
    assert "A/ca.crt does not contain this CA" in cert(line, code=2)
    assert contents() == before
    Path("A/ca.crt").write_bytes(before["ca/ca.crt"] + before["new/ca.crt"])
    cert(line)
    assert handshake("A/node", "app/client", "A/ca.crt")
    assert handshake("A/node", "A/node", "new/ca.crt")


@pytest.mark.parametrize(
    ("parts", "message"),
    [(["A/node.crt", "A/node.key"], "also a key"), (["ca/ca.crt"], "a CA's"), (["A/node.key"], "not a valid cert")],
    ids=["combined", "ca", "key"],
)
def test_one_unsuitable_file_stops_the_whole_renewal(parts, message):
    Path("bad.pem").write_bytes(b"".join(Path(part).read_bytes() for part in parts))
    before = contents()
    assert message in cert("renew --ca ca A/node.crt bad.pem", code=2)
    assert contents() == before


def test_a_failed_write_replaces_nothing(monkeypatch):
    before, fsync = contents(), os.fsync

    def failing_fsync(descriptor):
        if len(list(Path("A").glob(".*.tmp"))) == 2:
            raise OSError(28, "No space left on device")
        fsync(descriptor)

    monkeypatch.setattr("kvnode.portability.fsync", failing_fsync)
    assert "cannot write A/node.crt: No space left" in cert(MEMBER, "--replace", code=1)
    assert contents() == before


def test_show_lists_each_certificate_of_a_file_saved_on_windows():
    pem = Path("A/node.crt").read_bytes() + Path("ca/ca.crt").read_bytes()
    Path("chain.pem").write_bytes(b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"))
    member, ca = cert("show chain.pem").split("\n\n")
    assert "role     member A\n  hosts    kv_1.example.com, 10.0.0.1, localhost, 127.0.0.1, ::1\n" in member
    assert "(in 824 days)" in member
    assert "role     CA\n" in ca


def test_an_unusable_ca_is_refused():
    line = "issue --ca ca --backup --out tools"
    expired = create_ca("old", days=1, not_before=LONG_AGO)
    Path("ca/ca.key").write_bytes(expired.key_pem)
    assert "does not belong to its certificate" in cert(line, code=2)
    Path("ca/ca.crt").write_bytes(expired.cert_pem)
    assert "the CA expired on 2020-01-02" in cert(line, code=2)
    Path("ca/ca.key").write_bytes(expired.key_pem[:100])
    assert "not an unencrypted private key" in cert(line, code=2)
    Path("A/node.crt").replace("ca/ca.crt")
    Path("A/node.key").replace("ca/ca.key")
    assert "not that of a CA" in cert(line, code=2)
    assert "PRIVATE" not in repr(expired)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("issue --ca ca --out x", "exactly one of"),
        ("issue --ca ca --out x --backup --client a", "exactly one of"),
        ("issue --ca ca --out x --member A", "--member needs --host"),
        ("issue --ca ca --out x --member A/B --host h", "is not a member id"),
        ("issue --ca ca --out x --backup --host h", "only to --member"),
        ("issue --ca ca --out x --client=", "not a printable name"),
        ("issue --ca A --out x --backup", "cannot read A/ca.key: No such file"),
        ("show A", "Is a directory"),
        ("show A/node.key", "not a valid certificate"),
        ("show /dev/zero", "the limit is 1048576 bytes"),
    ],
)
def test_invalid_input_is_refused(line, message):
    assert message in cert(line, code=2)
    assert not Path("x").exists()
