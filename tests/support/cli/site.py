"""An installation in virtual time: an admin host with the folders of `kvnode init`, its servers, and an archiver.

    with Site(monkeypatch, tmp_path) as site:      A, B and C serve, and env.sh is sourced
        site.write(20)
        site.cluster.crash("A", "B")               site.cluster is a small_cluster (servers.py)
        site.wait(2)
        site.run("restore --survivors C")          with answer="y", the command runs on a terminal
        site.restore_servers("C")
        site.source()
        site.wait_for_leader("C")

The commands, the nodes and all files are real. Python code stands in for push.sh, the shell and systemd.
"""

import io
import os
import re
import shlex
import shutil
import signal
import sys
from contextlib import chdir
from random import Random
from unittest.mock import patch

from click.testing import CliRunner

from kvnode.admin.archive.service import REFUSAL_PATIENCE_S, Service
from kvnode.admin.errors import Refusal
from kvnode.cli import main
from kvnode.cli.common import warn
from tests.support.cli.servers import Network
from tests.support.cli.virtual_tools import VirtualTools, detach_from_machine

RESTART_S = 5
"""RestartSec of the archiver's unit."""


class Site(VirtualTools):
    """`settings` are options of every node. `shell` has the variables of the operator's shell."""

    def __init__(self, monkeypatch, directory, ids="ABC", *, seed=0, **settings):
        super().__init__(monkeypatch, Network(directory / "servers", seed, **settings))
        self._monkeypatch, self._keys_written = monkeypatch, 0
        self.directory = directory
        self.folders = directory / "kvnode-cluster"
        self.restore_file = self.folders / "operator/cluster.restore"
        self.archive = directory / "archive"
        self.archiver = ArchiverUnit(self)
        self.shell = {}
        self.clones = []
        if ids:
            detach_from_machine(monkeypatch, Random(seed))
            self._install(ids)

    def _install(self, ids):
        self.directory.mkdir(exist_ok=True)
        self.run(f"init --cluster {','.join(f'{id}={self.address(id)}' for id in ids)}", cwd=self.directory)
        self.source()
        self.push()
        self.cluster.start(*ids)
        self.cluster.run_until(lambda: all(self.cluster[id].compatibility.identity for id in ids))

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for site in (self, *self.clones):
            site.cluster.crash(*site.servers)

    @property
    def servers(self):
        return self.cluster.hosts

    def clone(self):
        """Return a site made from snapshots of all machines, on its own network. It has the same archive location.

        Its nodes and its archiver are not started. Its time passes in this site's `wait`."""
        name = f"clone-{len(self.clones) + 1}"
        clone = Site(self._monkeypatch, self.directory / name, "", seed=name, **self.cluster.settings)
        clone.archive, clone.cluster.now_ms = self.archive, self.cluster.now_ms
        shutil.copytree(self.folders, clone.folders)
        for id, server in self.servers.items():
            shutil.copytree(server.home, clone.cluster.server(id).home)
        clone.source()
        self.clones.append(clone)
        return clone

    # The admin host

    def invoke(self, command, *, answer=None, stdin=b"", cwd=None, variables=None):
        """Run `kvnode COMMAND` in the folders, and return click's Result. With `answer`, its input is a terminal."""
        warn.cache_clear()
        inherited = dict.fromkeys(name for name in os.environ if name.startswith(("KV", "ARCHIVE_", "XDG_")))
        env = inherited | {"HOME": str(self.directory)} | (self.shell if variables is None else variables)
        stream = io.BytesIO(stdin) if answer is None else _Keyboard(f"{answer}\n".encode() * 5)
        with chdir(cwd or self.folders):
            return CliRunner().invoke(main, shlex.split(command), stream, env, catch_exceptions=False, obj=self)

    def run(self, command, code=0, **how):
        """Like `invoke`, but check the exit code, and return all that the command printed."""
        result = self.invoke(command, **how)
        assert result.exit_code == code, result.output
        return result.output

    def read_env(self):
        text = (self.folders / "operator/env.sh").read_text().replace("$kvnode_folder", str(self.folders / "operator"))
        return {name: "".join(shlex.split(value)) for name, value in re.findall(r"(?m)^export (\w+)=(.*)", text)}

    def source(self):
        self.shell = self.read_env()

    def set_up_archive(self):
        """Write operator/archive.env and start the archiver, as BACKUP.md says."""
        (self.folders / "operator/archive.env").write_text(
            f"export ARCHIVE_LOCATION={shlex.quote(str(self.archive))}\n"
        )
        self.archiver.start()

    def folder_ids(self):
        return sorted(folder.name.removeprefix("node-") for folder in self.folders.glob("node-?"))

    def push(self, ids="", *, with_own_script=False):
        """Copy these folders, or all, to their servers. A new id gets a new server.

        Unlike push.sh, an operator's own script also overwrites the settings during an unfinished restore."""
        for id in ids or self.folder_ids():
            self.cluster.server(id).receive_folder(self.folders / f"node-{id}", overwrites=with_own_script)

    # The servers

    def server_step(self, id, options="", file=None):
        """Run `kvnode restore -` on a server, as the printed ssh command does, and return click's Result."""
        server, data = self.servers[id], (file or self.restore_file).read_bytes()
        command = f"restore - --config etc/kvnode.toml {options}"
        return self.invoke(command, stdin=data, cwd=server.home, variables={"HOME": str(server.home)})

    def restore_servers(self, ids, options="", code=0):
        """Stop, restore and start each server in turn. Check the exit codes, and return all that was printed."""
        output = ""
        for id in ids:
            self.cluster.crash(id)
            result = self.server_step(id, options)
            assert result.exit_code == code, result.output
            output += result.output
            self.cluster.start(id)
        return output

    def ask(self, request, at=""):
        """Return the reply of a node, by default the leader, or None if it closes the connection."""
        client = self.servers[at or self.cluster.leader].admin_client().send(request)
        self.cluster.run_until(lambda: client.replies or client.is_closed)
        client.close()
        return client.replies[0] if client.replies else None

    def write(self, count=1, at=""):
        """Set `count` new keys (k1, k2 and so on), and return the seq of the last write."""
        for _ in range(count):
            self._keys_written += 1
            assert self.ask(f"SET k{self._keys_written} {self.cluster.seed}", at) == b"OK"
        return self.cluster[at or self.cluster.leader].raft.index.last_seq

    # Time

    def wait(self, seconds):
        """Let whole seconds pass. The archivers work only here, and not during commands."""
        for _ in range(seconds):
            end_ms = max(site.cluster.now_ms for site in (self, *self.clones)) + 1000
            for site in (self, *self.clones):
                site.cluster.run(end_ms - site.cluster.now_ms)
                site.archiver.work()

    def wait_for_leader(self, ids):
        """Wait until all these nodes follow one of them, and return that one."""
        self.cluster.run_until(lambda: all(self.cluster[id].raft.leader in [*ids] for id in ids))
        self.cluster.run(200)
        return self.cluster[ids[0]].raft.leader

    def sleep(self, seconds):
        caller = sys._getframe(1)
        if caller.f_code is Service.run.__code__:
            raise _RoundOver(caller.f_locals["self"])
        super().sleep(seconds)


class _Keyboard(io.BytesIO):
    def isatty(self):
        return True


class _RoundOver(BaseException):
    """Leaves the archiver's endless loop when that pauses. The argument is its Service, which can run again."""


class ArchiverUnit:
    """`kvnode archive` under systemd, which restarts it after an exit. `journal` has all that it has printed."""

    def __init__(self, site):
        self.journal = ""
        self.is_enabled = False
        self._site = site
        self._service = None  # the running process
        self._options = ""
        self._start_due_s = self._exit_due_s = 0.0

    def start(self, options=""):
        """Start or restart the unit, and let it run one round."""
        self.stop()
        self.is_enabled, self._options, self._start_due_s = True, options, 0.0
        self.work()

    def stop(self):
        if self._service:
            self._service._upstream.close()
        self.is_enabled, self._service = False, None

    def work(self):
        """Run one round. Nobody else can act meanwhile, so a node that does not answer at once causes a timeout."""
        with patch("kvnode.cli.data.archive.echo", self._log), patch.object(self._site, "timeout_s_max", 0.02):
            try:
                if self._service:
                    self._resume()
                elif self.is_enabled and self._site.now_s() >= self._start_due_s:
                    self._launch()
            except _RoundOver as pause:
                self._service, self._exit_due_s = pause.args[0], self._site.now_s() + REFUSAL_PATIENCE_S

    def _launch(self):
        site = self._site
        command = f"archive {shlex.quote(str(site.archive))} --cluster-identity '' {self._options}"
        with patch.object(signal, "signal"), patch("kvnode.runtime.tuning.allocator.return_large_buffers"):
            self._exit(site.invoke(command, variables=site.read_env()).output)

    def _resume(self):
        """The loop forgets how long it has been refused when it is left, so this keeps that time."""
        try:
            self._service.run()
        except Refusal as refusal:
            self._log(f"kvnode: {refusal}")
            if self._site.now_s() > self._exit_due_s:
                self._service._upstream.close()
                self._exit("")

    def _exit(self, output):
        self.journal += output
        self._service, self._start_due_s = None, self._site.now_s() + RESTART_S

    def _log(self, text, **stream):
        self.journal += f"{text}\n"
