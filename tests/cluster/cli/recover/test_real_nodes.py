"""Tests `kvnode recover` as a process, on a terminal and with TLS. Its rules are tested in unit/admin/recover."""

import os
import pty
import subprocess
from pathlib import Path

from tests.support.certificates import Authority
from tests.support.cli.recovering import LARGE, UNDO, commands_in, recover, seq_of, write_keys
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import HANG_S, node_environment, program
from tests.support.cluster.tunnels import FarCluster, tunnel


def test_the_listed_command_undoes_a_flush(single, client):
    def output_of(*words):
        command = [*program("kvnode"), "recover", *words]
        return subprocess.check_output(command, env=node_environment(), text=True, timeout=HANG_S)

    write_keys(client, "string", "list", "large")
    digest = single.digest("A")
    client.flushall()
    (command,) = commands_in(output_of())
    assert "Recovered 3 keys." in output_of(*command, "--yes")
    assert (client.lrange("large", 0, -1), single.digest("A")) == (LARGE, digest)


def test_a_terminal_is_asked_for_consent(client):
    write_keys(client, "string")
    client.flushall()
    seq = seq_of(client)
    for answer, code in ((b"\n", 1), (b"y\n", 0)):
        assert seq_of(client) == seq
        keyboard, terminal = pty.openpty()
        os.write(keyboard, answer)
        command = [*program("kvnode"), "recover", "--undo", "flush"]
        assert subprocess.call(command, stdin=terminal, env=node_environment(), timeout=HANG_S) == code
        os.close(keyboard)
        os.close(terminal)
    assert client.get("string") == b"old"


def test_a_restricted_user_recovers_its_keys_through_a_tunnel_to_a_follower(tmp_path, clusters):
    rules = "~l* %R~* +info +backup +select +@read +@write +@transaction"
    Path("users").write_text(f"user default on nopass ~* &* +@all\nuser shop on >secret-word {rules}\n")
    authority = Authority(tmp_path / "ca")
    clusters.append(cluster := FarCluster(tmp_path / "far", options={"acl_file": tmp_path / "users"}))
    started(cluster.with_tls(authority))
    client = cluster.client("A", **cluster.credentials)
    write_keys(client, "list", "large", "string")
    client.flushall()
    with tunnel(cluster.address(cluster.followers()[0])) as address:
        access = "--node", f"rediss://shop:secret-word@{address}", "--tls-ca-file", cluster.credentials["ssl_ca_certs"]
        assert "NOPERM" in recover(*access, *UNDO, code=2)
        output = recover(*access, "--match", "l*")
        assert "secret-word" not in output
        (command,) = commands_in(output)
        command.remove("--ask-password")
        Path("password").write_text("secret-word")
        recover(*command, "--password-file", "password", "--yes")
    assert sorted(client.keys()) == [b"large", b"list"]
