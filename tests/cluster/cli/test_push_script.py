"""The push.sh of `kvnode init`, against the stand-ins in servers.py."""

import os
import re
import shutil
import subprocess

import pytest

from tests.support.cli.running import output_of
from tests.support.cli.small_logs import make
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.cluster.harness import ROOT
from tests.support.cluster.servers import install_ssh, set_server
from tests.support.small_cluster import Cluster, led_by

HOSTS = {"A": "a.test", "AA": "fd00::2", "C.1": "c.test"}


@pytest.fixture
def root(tmp_path):
    out, members = tmp_path / "my cluster", "A=a.test:3000,AA=[fd00::2]:3000,C.1=c.test:3000/peer.test:4000"
    output_of("init", "--cluster", members, "--out", out, "--data", tmp_path / "srv/my data")
    install_ssh(tmp_path)
    for id, host in HOSTS.items():
        set_server(tmp_path, host, tmp_path / id)
    return out


def push(root, *ids, code=0, shell="sh", warns=False):
    environment = {"PATH": f"{root.parent}/bin:{os.environ['PATH']}"}
    done = subprocess.run([shell, root / "push.sh", *ids], env=environment, capture_output=True, text=True)
    assert (done.returncode, bool(done.stderr)) == (code, bool(code) or warns), done.stderr
    return done.stdout + done.stderr


def files(folder):
    return {path.name: (path.is_file() and path.read_bytes(), path.stat().st_mode) for path in folder.rglob("*")}


def drop_in(server):
    return (server / "kvnode.service.d/data.conf").read_text()


def given_to_kvnode(server):
    """The paths that were passed to chown without -R."""
    return re.findall(r"(?m)^kvnode:kvnode (.*)", (server / "chown").read_text())


def with_volume(tmp_path, name="volume"):
    """Return the folders, the server and the mount point of a member whose volume is in fstab, but not mounted."""
    (volume := tmp_path / name).mkdir()
    output_of("init", "--cluster", "A=a.test:3000", "--out", tmp_path / "folders", "--data", volume)
    install_ssh(tmp_path)
    server = set_server(tmp_path, "a.test", tmp_path / "A")
    (server / "fstab").write_text(f"{volume}\n")
    return tmp_path / "folders", server, volume


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_each_server_is_set_up_once_and_gets_only_its_folder(root, tmp_path, shell):
    (root / "node-A/more").mkdir()
    (root / "node-A/more/my notes").write_text("mine")
    push(root, shell=shell)
    for id, host in HOSTS.items():
        assert files(tmp_path / id) == files(root / f"node-{id}")
        unit = tmp_path / "servers" / host / "kvnode.service"
        assert f'ReadWritePaths="{tmp_path}/srv/my data"' in drop_in(unit.parent)
    assert (tmp_path / "srv/my data").is_dir()
    assert (tmp_path / "srv").stat().st_mode & 0o001
    unit.write_text("edited")
    push(root, shell=shell)
    assert unit.read_text() == "edited"


def test_a_volume_is_given_to_the_node_only_while_it_is_mounted(tmp_path):
    root, server, volume = with_volume(tmp_path)
    assert f"{volume} is not mounted on a.test" in push(root, code=1)
    assert files(tmp_path / "A") == files(root / "node-A")  # A missing disk does not delay new credentials.
    assert (given_to_kvnode(server), list(volume.iterdir())) == ([f"{tmp_path}/A"], [])
    shutil.copy(server / "fstab", server / "mounted")
    (volume / "lost+found").mkdir()
    push(root)
    assert str(volume) in given_to_kvnode(server)
    assert (server / "systemctl").read_text() == "daemon-reload\n"


def test_a_volume_with_other_files_keeps_its_owner(tmp_path):
    root, server, volume = with_volume(tmp_path)
    shutil.copy(server / "fstab", server / "mounted")
    (volume / "postgres").mkdir()
    push(root)
    assert given_to_kvnode(server) == [f"{volume}/A", f"{tmp_path}/A"]
    assert (volume / "A").is_dir()


def test_a_later_push_creates_nothing_on_the_root_file_system(root, tmp_path):
    push(root)
    (tmp_path / "srv/my data").rmdir()  # As if a script had mounted a volume at srv, which is gone now.
    push(root)
    assert list((tmp_path / "srv").iterdir()) == []


@pytest.mark.parametrize("name", ["plain", "my 50%data", 'it\'s "$HOME" a\\b #1'])
def test_a_server_with_the_unit_of_0_6_0_learns_to_wait_for_its_volume(tmp_path, name):
    root, server, volume = with_volume(tmp_path, name)
    shutil.copy(server / "fstab", server / "mounted")
    unit, text = server / "kvnode.service", "[Service]\nExecStart=/bin/true\nReadWritePaths=/mine\n"
    unit.write_text(f'{text}ReadWritePaths="{volume}"\n')
    push(root)
    assert (unit.read_text(), (server / "systemctl").read_text()) == (text, "daemon-reload\n")
    if not shutil.which("systemd-analyze"):
        pytest.skip("needs systemd-analyze")
    environment = os.environ | {"SYSTEMD_LOG_LEVEL": "debug"}
    loaded = subprocess.run(["systemd-analyze", "verify", unit], env=environment, capture_output=True, text=True).stdout
    assert f"RequiresMountsFor: {volume}/A (origin-file)" in loaded
    assert f"ReadWritePaths: /mine {volume}\n" in loaded


def test_upgrade_begin_replaces_the_script_of_0_6_0_unless_it_was_edited(root, monkeypatch):
    show = ["git", "show", "8c8afb44:kvnode/admin/security/templates/push.sh"]
    if (released := subprocess.run(show, cwd=ROOT, capture_output=True)).returncode:
        pytest.skip("needs the history of the repository")
    script, current = root / "push.sh", (root / "push.sh").read_bytes()
    script.write_bytes(released.stdout + b"# mine\n")
    tools, begin = VirtualTools(monkeypatch, led_by("A")), f"upgrade begin --folders '{root}'"
    assert "push.sh" not in tools.run(begin)
    script.write_bytes(released.stdout)
    assert "Updated push.sh" in tools.run(begin)
    assert script.read_bytes() == current


def test_only_changed_files_are_replaced_and_never_in_place(root, tmp_path):
    push(root)
    inodes = {path: path.stat().st_ino for id in HOSTS for path in (tmp_path / id).iterdir()}
    (root / "operator/users.acl").write_text("user new off\n")
    push(root, "A")
    assert [path for path, inode in inodes.items() if path.stat().st_ino != inode] == [tmp_path / "A/users.acl"]
    assert (tmp_path / "A/users.acl").read_text() == "user new off\n"


def test_a_push_does_not_switch_a_server_to_a_restore_or_back(root, tmp_path, monkeypatch):
    VirtualTools(monkeypatch, Cluster(down="ABC"))
    push(root, "A")
    settings, file = tmp_path / "A/kvnode.toml", root / "operator/cluster.restore"
    before = settings.read_text()
    make(tmp_path / "source")
    output_of("restore", tmp_path / "source", "--other-cluster", "--folders", root)
    (root / "operator/users.acl").write_text("user new off\n")
    assert push(root, warns=True).count("a restore is prepared") == 1  # The other two servers are new.
    assert (settings.read_text(), (tmp_path / "A/users.acl").read_text()) == (before, "user new off\n")
    output_of("restore", file, "--config", settings)
    push(root)
    restored = settings.read_text()
    output_of("restore", "--undo", "--folders", root)
    assert "from before a restore" in push(root, "A", code=1)
    assert settings.read_text() == restored != before
    output_of("restore", file, "--config", settings, "--undo")
    push(root, "A")


def test_a_dead_host_does_not_stop_the_rest(root, tmp_path):
    shutil.rmtree(tmp_path / "servers/a.test")
    output = push(root, code=1)
    assert ("sh push.sh A\n" in output, output.count("Copied")) == (True, 2)


def test_a_broken_connection_changes_nothing(root, tmp_path):
    push(root)
    before, ssh = files(tmp_path / "A"), tmp_path / "bin/ssh"
    (root / "node-A/node.crt").write_text("x" * 100_000)
    ssh.write_text(ssh.read_text().replace("\nPATH=", "\nhead -c 50000 | PATH="))
    push(root, "A", code=1)
    assert files(tmp_path / "A") == before


@pytest.mark.parametrize(("name", "key"), [("operator/ca.key", "ca.key"), ("operator", "operator/ca.key")])
def test_the_key_of_the_ca_reaches_no_server(root, tmp_path, name, key):
    push(root, "A")
    before = files(tmp_path / "A")
    (root / "node-A" / (root / name).name).symlink_to(root / name)
    assert f"node-A/{key} would let that server issue any certificate" in push(root, "A", code=1)
    assert files(tmp_path / "A") == before


def test_mistakes_are_refused(root, tmp_path):
    push(root)
    before = files(tmp_path / "AA")
    assert "no such folder" in push(root, "X", code=1)
    set_server(tmp_path, "a.test", tmp_path / "AA", is_active=True)
    assert "Another member runs" in push(root, "A", code=1)
    (root / "node-AA/users.acl").write_text("user edited off\n")
    assert "is newer" in push(root, "AA", code=1)
    (root / "node-C.1/kvnode.toml").write_text('cluster = "C.1=a.test:3001"')
    assert "another folder is for a.test" in push(root, "C.1", code=1)
    assert files(tmp_path / "AA") == before


@pytest.mark.parametrize(
    "text",
    [
        "# A=old.test:1\ncluster='AA=b:1, A = a.test:3000' # mine",
        '\ufeffcluster = "A=a.test:3000"',
        'cluster = """\nB=b:1,\nA=a.test:3000\n"""',
        '[cluster]\r\n"A" = "a.test:3000"\r\n',
        'cluster = {A = "a.test:3000", B = "b:1"}',
        'cluster.A = "a.test:3000"',
    ],
)
def test_the_host_is_found_in_each_form_of_the_member_list(root, text):
    (root / "node-A/kvnode.toml").write_text(text)
    assert push(root, "node-A/") == "Copied node-A to a.test.\n"
