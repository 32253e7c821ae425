"""The archive stays restorable while its archivers, the leader and the S3 server are killed under 50 writers.

The expected states use no code of the archive or of restore. The test replays the cluster's change feed into a dict,
checks that against the replies that the writers got, and computes the digests itself.
"""

import os
import random
import sys
import time
from collections import Counter, namedtuple
from contextlib import suppress
from hashlib import blake2b, sha256

import pytest
from obstore.exceptions import BaseError

from kvclient import KVClient
from tests.support.cluster.fixtures import started
from tests.support.cluster.harness import ROOT, eventually
from tests.support.cluster.load import load
from tests.support.cluster.s3_archive import S3Archive
from tests.support.forms import size

WRITERS = 50
Change = namedtuple("Change", "seq time_ms key value")


class Faults:
    def __init__(self, s3, cluster, archive, rng, keep_s):
        self.s3, self.cluster, self.archive, self.rng, self.keep_s = s3, cluster, archive, rng, keep_s
        self.journal = cluster.directory / "journal"
        self.leader_kills = 0

    def run_archivers(self, count):
        run = [sys.executable, "-m", "tests.support.cluster.hasty_archiver"]
        variables = {"JOURNAL": str(self.journal), "PYTHONPATH": str(ROOT)}
        while len(self.archive.archivers) < count:
            self.archive.start_archiver("--keep", f"{self.keep_s}s", run=run, **variables)

    def kill_archiver(self):
        self.archive.kill_archiver(self.rng.randrange(len(self.archive.archivers)))

    def kill_s3(self):
        self.s3.kill()
        self.s3.launch()

    def kill_leader(self):
        """Every second leader first loses its followers, so that the archivers meet records that never commit."""
        cluster, leader = self.cluster, self.leader()
        self.leader_kills += 1
        followers = [id for id in cluster.ids if id != leader]
        if self.leader_kills % 2:
            self.archive.wait_until_current()
            cluster.kill(*followers)
            time.sleep(2.5)
            cluster.kill(leader)
            cluster.start(*followers)
        else:
            cluster.kill(leader)
        self.leader()
        cluster.start(leader)

    def leader(self):
        return eventually(
            lambda: next((id for id in self.cluster.running if self.cluster.info(id)["role"] == "leader"), None),
            "a node is the leader",
        )

    def outgrow_checkpoint(self):
        """Log more than the size of the data, so that the next checkpoint is archived and allows pruning."""
        with KVClient("{}:{}".format(*self.cluster.address(self.leader()))) as client:
            for _ in range(1 + client.command("DBSIZE") // 2000):
                client.set("overwritten", self.rng.randbytes(100_000))
            client.command("BGSAVE", "SCHEDULE")

    def journaled(self):
        """Return the checksum of each acknowledged upload, and the names that an archiver has tried to delete."""
        lines = [line.split() for line in self.journal.read_text().split("\n")[:-1]]
        return {name: what for name, what in lines if what != "deleted"}, {
            name for name, what in lines if what == "deleted"
        }

    def check_server(self):
        created, deleted = self.journaled()
        client, lost = self.s3.client(), created.keys() - deleted
        for name in list(lost):
            with suppress(BaseError, FileNotFoundError):
                if sha256(client.get(f"prod/{name}").bytes()).hexdigest() == created[name]:
                    lost.remove(name)
        assert not lost - self.journaled()[1], "SeaweedFS, not the archiver, has lost acknowledged objects"


def read_changes(client, cursor):
    changes = []
    while (page := client.execute_command("CHANGES", cursor))[0] != cursor:
        cursor = page[0]
        changes += [Change(seq, time_ms, key, value) for seq, time_ms, _, _, key, value in page[1]]
    return changes


def digest_of(changes):
    state = blake2b(digest_size=16)
    for pair in sorted({change.key: change.value for change in changes}.items()):
        state.update(b"".join(len(each).to_bytes(4, "big") + each for each in pair))
    return state.hexdigest()


def count_merged(names):
    """Count the runs that span at least three others."""
    runs = [tuple(map(int, name.rpartition("/")[2].split("-")[:2])) for name in names if name.endswith(".log")]
    return sum(sum(first <= start and end <= last for start, end in runs) > 3 for first, last in runs)


@pytest.mark.slow
def test_random_points_restore_to_the_committed_state_after_kills(s3, make_cluster):
    rounds, points, keep_s = size((3, 4, 20), (3, 4, 20), long=(10, 20, 120))
    rng = random.Random(seed := int(os.environ.get("SEED", 1)))
    print(f"SEED={seed}")
    cluster, reports = started(make_cluster()), []
    cursor, _ = cluster.client("A").execute_command("CHANGES", "$")
    places = (cluster.ids * WRITERS)[:WRITERS]
    with S3Archive(s3, cluster) as archive, load(cluster, "w", *places, clients=1, pause_ms=150) as writers:
        faults = Faults(s3, cluster, archive, rng, keep_s)
        faults.run_archivers(1)
        for number in range(rounds):
            for kill in rng.sample([faults.kill_archiver, faults.kill_leader, faults.kill_s3], 3):
                writers.wait_for(rng.randrange(100, 1000))
                kill()
                faults.run_archivers(2 if rounds // 3 <= number < rounds - 1 else 1)
            faults.outgrow_checkpoint()
            s3.wait_until_ready()
            faults.check_server()
            seq = archive.wait_until_current()
            reports.append(report := archive.verify())  # Pruning removes the early rounds before the end.
            (span,) = report["restorable"]
            assert span["last_seq"] >= seq
            assert span["first_seq"] == 1 or span["first_ms"] <= 1000 * (time.time() - keep_s)
        outcomes = writers.stop()
        digest = cluster.wait_until_equal()
        archive.wait_until_current()

    client = cluster.client(cluster.wait_for_leader())
    outcomes.check(client)
    changes, final = read_changes(client, cursor), archive.verify()
    assert digest_of(changes) == digest == final["digest"]
    for report in reports:
        assert report["digest"] == digest_of(each for each in changes if each.seq <= report["seq"])

    (span,) = final["restorable"]
    created, deleted = faults.journaled()
    assert span["first_seq"] > 1, "nothing was pruned"
    assert count_merged(created), "nothing was merged"
    discarded = list(cluster.directory.glob("*/discarded/*"))
    assert discarded, "no leader had uncommitted records"
    print(writers, span, f"merged={count_merged(created)} discarded={len(discarded)}")
    print("deleted:", Counter(name.rpartition(".")[2] for name in deleted))

    cluster.close()
    for number, point in enumerate(rng.sample([each for each in changes if each.time_ms > span["first_ms"]], points)):
        if number % 2:
            until = "--until-time", f"@{point.time_ms / 1000:.3f}"
            expected = digest_of(each for each in changes if each.time_ms <= point.time_ms)
        else:
            until = "--until-seq", point.seq
            expected = digest_of(each for each in changes if each.seq <= point.seq)
        restored = make_cluster("A")
        assert restored.digest(archive.restore(restored, *until)) == expected, until
        restored.close()
