"""Runs the init container of a pod that waits for a restore, and checks from whom it accepts one."""

import socket
import ssl
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from kvnode.admin.errors import Refusal
from kvnode.admin.installation.creating import configure, write_folders
from kvnode.admin.installation.layout import Layout
from kvnode.admin.kubernetes.delivery import send
from kvnode.local.ports import reserve_port
from kvnode.local.processes import spawn
from tests.support.cluster.harness import HANG_S, HOST, eventually, node_environment


def test_only_the_key_of_the_member_delivers_a_restore(tmp_path):
    with ExitStack() as stack:
        cluster = f"A={HOST}:{reserve_port(stack)}/{reserve_port(stack)}"
        write_folders(tmp_path, configure(cluster, str(tmp_path / "data"), "", "", sentinel_port_offset=0), (), 1, 1)
        folder, operator = Layout(tmp_path).node("A"), Layout(tmp_path).operator
        config, hold, file = folder.load(), folder.path / "hold", tmp_path / "invalid.restore"
        hold.touch()
        file.write_bytes(bytes(3 << 20))
        environment = node_environment() | {"KVNODE_CONFIG": str(folder.config), "KVNODE_LISTEN": HOST}
        environment["PATH"] = str(Path(sys.executable).parent)
        process = stack.enter_context(spawn([sys.executable, "-m", send.__module__], env=environment))
        stack.callback(process.kill)

        def answer(*certificate):
            context = ssl.create_default_context(cafile=operator.ca_cert)
            if certificate:
                context.load_cert_chain(*certificate)
            with suppress(OSError), context.wrap_socket(socket.socket(), server_hostname=HOST) as connection:
                connection.settimeout(HANG_S)
                connection.connect((HOST, config.me.peer_port))
                return connection.recv(100)

        assert eventually(lambda: answer(folder.cert, folder.key), "the pod answers").startswith(b"kvnode hold")
        assert not answer()
        assert not answer(operator.backup_cert, operator.backup_key)
        with pytest.raises(Refusal, match=r"A was not restored: .* not an intact"):
            send(config, file, lambda: None, undo=False)
        hold.unlink()
        assert process.wait(HANG_S) == 0

        node = stack.enter_context(spawn([sys.executable, "-m", "kvnode", "start"], env=environment))
        stack.callback(node.kill)

        def is_told_apart():
            with pytest.raises(OSError) as error:  # noqa: PT011 - It is another one until the node has started.
                send(config, file, pytest.fail, undo=False)
            return "still running" in str(error.value)

        eventually(is_told_apart, "the running node gets no restore")
