"""A cluster in virtual time, and its archive in the directory `archive`."""

import json
import re
import shutil
import signal
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvnode.admin.archive.archiver import Archiver
from kvnode.admin.archive.pruning import merge, prune
from kvnode.admin.archive.upstream import Upstream
from kvnode.admin.archive.writing import WritableFolder
from kvnode.admin.history.archive.stores.directory import DirectoryStore
from kvnode.cli.progress import REPORTER
from tests.support.cli.running import NEW, output_of
from tests.support.cli.virtual_tools import VirtualTools
from tests.support.small_cluster import Cluster, led_by


class Site(VirtualTools):
    """`digests` has the state after each seq that `write` has returned."""

    def __init__(self, monkeypatch, ids, **settings):
        super().__init__(monkeypatch, led_by(ids[0], ids, **settings))
        self.cluster.run_until(lambda: self.identity)
        self.store, self.digests = DirectoryStore(Path("archive")), {}
        self.ask(f"BACKUP CLAIM {self.cluster[ids[0]].raft.term} 0")  # The first upload then adds no seq.

    @property
    def identity(self):
        return self.cluster[self.cluster.leader].compatibility.identity

    @property
    def now_ms(self):
        return self.wall_ms()

    def ask(self, request):
        return self.cluster.client(self.cluster.leader).wait_for(request)

    def write(self, request=None):
        self.cluster.run(20)
        assert not isinstance(self.ask(request or f"SET k{len(self.digests) % 3} {len(self.digests):0300}"), str)
        seq = self.cluster[self.cluster.leader].raft.commit_seq
        self.digests[seq] = self.ask("DEBUG DIGEST").decode()
        return seq

    def checkpoint(self):
        assert self.ask("SAVE") == b"OK"
        self.cluster.run(200)
        return self.cluster[self.cluster.leader].checkpoints.seq

    def compact(self):
        """Make a cluster without `retain_bytes` delete its log so far. Return the seq of its newest checkpoint."""
        for _ in range(3):
            self.write()
            seq = self.checkpoint()
        return seq

    def clone(self):
        """Return a cluster that was booted from snapshots of all members' disks."""
        ids = "".join(self.cluster.hosts)
        clone = Cluster(ids, down=ids, **self.cluster.settings)
        clone.now_ms = self.cluster.now_ms
        for id in ids:
            clone.hosts[id].disk = self.cluster.hosts[id].disk.copy()
        clone.start(*ids)
        clone.run_until(lambda: clone.leaders)
        with self.at(clone):
            self.write("SET staging 1")
        return clone

    @contextmanager
    def at(self, clone):
        """Let the tools and these methods reach a clone instead. The same time passes in both clusters."""
        original, digests = self.cluster, self.digests
        clone.run(max(0, original.now_ms - clone.now_ms))
        self.cluster, self.digests = clone, {}
        yield
        self.cluster, self.digests = original, digests
        original.run(max(0, clone.now_ms - original.now_ms))

    def warnings(self, *, is_strict=False):
        """Return what `status` warns of the archive. With --strict, it always fails, because nothing is secured."""
        self.cluster.run(200)
        output = self.run("status --json --strict", code=1) if is_strict else self.run("status --json")
        return " ".join(each for each in json.loads(output)["warnings"] if "archiv" in each)

    def archive(self, *options, code=0):
        return output_of("archive", "archive", "--once", *options, code=code)

    def runs(self, count):
        """Archive `count` writes, each in its own run, and return their seqs."""
        upload, seqs = self.uploader(), []
        for _ in range(count):
            seqs.append(self.write())
            upload()
        return seqs

    def add_base(self):
        """Archive enough log to outweigh the last checkpoint, and a new checkpoint. Return its seq."""
        self.runs(4)
        seq = self.checkpoint()
        self.archive()
        assert self.folder().catalog().bases[-1].seq == seq
        return seq

    def uploader(self):
        """Return a function that lets a new archiver catch up."""
        upstream = Upstream(self.connector(), [member.client_address for member in self.cluster.members])
        archiver = Archiver(self.folder(), REPORTER)

        def upload():
            upstream.identity()
            while archiver.upload_run(upstream, self.now_s()):
                pass
            return archiver.end.seq

        return upload

    def serve(self, scenario, *options, code=0):
        """Run the continuous archiver. The generator `scenario` takes a step in each pause, and then presses Ctrl-C."""

        def step():
            if next(scenario, "end") == "end":
                raise KeyboardInterrupt

        self.on_sleep, handler = step, signal.getsignal(signal.SIGTERM)
        try:
            return output_of("archive", "archive", *options, code=code)
        finally:
            self.on_sleep = lambda: None
            signal.signal(signal.SIGTERM, handler)

    def folder(self):
        return WritableFolder(self.store, self.identity, REPORTER.note, self)

    def prune(self, keep_ms, now_ms):
        prune(folder := self.folder(), folder.newest(), keep_ms, now_ms)

    def merge(self, now_ms):
        merge(folder := self.folder(), folder.newest(), now_ms)

    def files(self, suffix=""):
        """Return the objects except for the claims, which are never deleted."""
        return sorted(path for path in Path("archive").glob(f"*/*/*{suffix}") if path.suffix != ".claim")

    def run_with(self, seq):
        run = next(run for run in self.folder().catalog().log if run.last_seq >= seq)
        return Path("archive", self.identity, run.name)

    def restore(self, *options, code=0, location="archive"):
        shutil.rmtree("data", ignore_errors=True)
        return output_of("restore", location, *NEW, *options, code=code)

    def restored(self, *options, **more):
        return re.search("^digest (.*)", self.restore(*options, **more), re.MULTILINE)[1]

    def verify(self, code=0):
        return json.loads(output_of("verify", "archive", "--json", code=code))

    def histories(self):
        return self.verify(code=1)["histories"]

    def assert_complete(self):
        report = self.verify()
        assert (report["problems"], report["digest"]) == ([], self.ask("DEBUG DIGEST").decode())


@pytest.fixture
def make_site(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return lambda ids="A", **settings: Site(monkeypatch, ids, **settings)


@pytest.fixture
def site(make_site):
    return make_site()
