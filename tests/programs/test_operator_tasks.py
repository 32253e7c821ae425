"""Runs the manual's tasks on a cluster with TLS that release 0.4.0 created, while Celery works.

With `-rP`, pytest shows what happened to the jobs. deployments.py describes what stands in for SSH and systemd.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event

import pytest
import redis

from kvnode.store.commands.receipts import RECEIPTS
from kvnode.versions import SUPPORTED
from tests.programs.generated import save
from tests.programs.job_application import RECOVERY_S, Application
from tests.programs.launching import SERVER
from tests.support.cluster.deployments import Systemd, assert_is_secured, manual_commands
from tests.support.cluster.harness import eventually
from tests.support.cluster.restoring import follow_backup_page, restore_command, restore_servers

pytestmark = pytest.mark.skipif(bool(SERVER), reason="this test needs a kvnode cluster")

OLD_RELEASE = "0.4.0"
JOB_PAUSE_S = 0.2
LIMIT = 4 * 1024**3


class Machines(Systemd):
    starts = 0

    def launch(self, *ids, **options):
        self.starts += len(ids)
        super().launch(*ids, **options)

    def systemctl(self, id, command):
        if command == "/opt/kvnode/bin/pip install /root/kvnode":
            del self.releases[id]
        else:
            super().systemctl(id, command)

    def password(self, file):
        return (self.working_directory / file).read_text().strip()

    def accepting(self, user, file):
        """Return the ids of the members that accept the login."""

        def accepts(id):
            try:
                return self.client(id, **self.credentials | {"username": user, "password": self.password(file)}).ping()
            except redis.AuthenticationError:
                return False

        return "".join(filter(accepts, self.ids))

    def files(self, ids):
        folders = [each for id in ids for each in (self.config(id), self.working_directory / f"node-{id}")]
        return {file: file.read_bytes() for folder in folders for file in folder.iterdir()}


@contextmanager
def celery(machines, name, *, is_undisturbed=False):
    """Deploy a producer and a worker with the current password and members. No job may be lost during the block."""
    (directory := machines.directory / name).mkdir()
    done = machines.run("kvnode client-config celery --db 1")
    assert (done.returncode, done.stderr) == (0, "")
    variables = save("celery", done.stdout, directory)
    variables |= {"REDIS_PASSWORD": machines.password("app.password"), "VISIBILITY_TIMEOUT": "5"}
    is_done = Event()

    def submit():
        while not is_done.wait(JOB_PAUSE_S):
            application.submit(1)

    with closing(Application("celery_jobs.py", [], directory, variables, workers=1)) as application:
        application.run_some(5)
        with ThreadPoolExecutor(1) as pool:
            submitting = pool.submit(submit)
            try:
                yield
            finally:
                is_done.set()
        submitting.result()
        application.run_some(5)
        application.wait_for_all_jobs(settle_s=0)
        broker = machines.client(machines.ids[0], db=1, **machines.credentials)
        eventually(lambda: not broker.exists("celery", "unacked", RECEIPTS), "no job can run again", RECOVERY_S, 0.2)
        counts = application.finish()
        print(f"{name}: {len(application.lines('produce', 'sent'))} jobs, {counts}")
    assert counts.lost_jobs == 0
    if is_undisturbed:
        assert (counts.duplicates, counts.producer_errors, counts.worker_exits) == (0, 0, 0)


def create_with_the_old_release(machines):
    machines.releases = dict.fromkeys(["", *machines.ids], OLD_RELEASE)
    machines.follow(manual_commands("Create the configuration"))
    machines.write_old_script()
    machines.check("kvnode user add app --acl-file operator/users.acl --save-password app.password")
    start = manual_commands("Start and check")
    machines.follow([line.replace(" --wait 60", "") for line in start])  # The old release lacks this option.
    machines.check("kvclient set greeting hello")
    assert {machines.info(id)["kvnode_version"] for id in machines.ids} == {OLD_RELEASE}


def upgrade(machines):
    machines.starts = 0
    for line in machines.unrolled(manual_commands("Rolling upgrade")):
        shows_hold = machines.starts and line.startswith("kvnode status")
        machines.follow([f"{line}  # prints holds version" if shows_hold else line])
    assert {machines.info(id)["cluster_version_max"] for id in machines.ids} == {3}
    machines.follow(manual_commands("Finish the upgrade"))
    assert ({machines.info(id)["cluster_version"] for id in machines.ids}, machines.starts) == ({SUPPORTED}, 3)


def change_members(machines):
    before = machines.files("AB")
    for id, host, heading in ("D", "10.0.0.4", "Add a member"), ("E", "10.0.0.9", "Replace a machine"):
        machines.add_machine(id, host)
        steps = manual_commands(heading)
        assert len(steps) == 3
        machines.follow(steps)
    machines.follow(manual_commands("Remove a member"))
    assert (machines.info("E")["voters"], machines.files("AB")) == ("A,B,E", before)


def assert_has_all_changes(machines):
    machines.check("kvclient get greeting  # prints hello")
    assert machines.accepting("app", "app.password") == "".join(machines.ids)
    assert machines.accepting("app", "app.password.previous") == machines.accepting("shop", "shop.password") == ""
    assert {machines.info(id)["maxmemory_bytes"] for id in machines.ids} == {LIMIT}
    assert_is_secured(machines)


def test_a_cluster_of_the_last_release_goes_through_every_task(tmp_path, clusters):
    clusters.append(machines := Machines(tmp_path))
    add, show, add_password, drop_password = manual_commands("Users")
    import_users = manual_commands("Import local users")
    set_limit, list_settings, _ = manual_commands("Change a setting")
    create_with_the_old_release(machines)
    del machines.releases[""]  # The admin host is upgraded first.

    with celery(machines, "upgrade"):
        upgrade(machines)
    with celery(machines, "users", is_undisturbed=True):
        machines.follow(import_users)
        before = machines.files("ABC")
        machines.check(set_limit)
        assert "4GiB" in machines.run(list_settings).stdout
        machines.follow([add, show, add_password])
        assert machines.accepting("shop", "shop.password") == "ABC"
    with celery(machines, "new password", is_undisturbed=True):
        machines.follow([drop_password, "kvnode user remove shop"])
    assert machines.files("ABC") == before
    with celery(machines, "members"):
        machines.check("kvnode transfer-leader C")
        change_members(machines)
    assert_has_all_changes(machines)

    follow_backup_page(machines, "Take a backup")
    machines.check("kvclient del greeting")
    machines.check(restore_command("backup file"))
    restore_servers(machines)
    with celery(machines, "restored", is_undisturbed=True):
        assert_has_all_changes(machines)

    machines.lose_machine("A")
    machines.lose_machine("B")
    machines.wait_for_info("E", leader="")
    machines.check(restore_command("quorum is lost").replace(" C", " E"))
    restore_servers(machines)
    with celery(machines, "recovered", is_undisturbed=True):
        assert_has_all_changes(machines)
    assert len(list(tmp_path.glob("data/E.before-*"))) == 2
