"""Runs the commands of the manual's pages on an admin host and three servers."""

import json
import re
from contextlib import contextmanager

from tests.machines.guest import HANG_S, on_each, running_guests
from tests.support.cluster.deployments import manual_commands
from tests.support.cluster.harness import eventually
from tests.support.cluster.manual import blocks

SESSION = "/root/session"
STATUS = "kvnode status --timeout 10"
"""On an emulated CPU, a TLS handshake can take longer than the second that `status` waits by default."""


class Site:
    """The operator's shell on `admin` starts in `checkout`, and keeps its directory and variables between commands."""

    def __init__(self, admin, servers, checkout="/root/kvnode"):
        self.admin, self.servers = admin, servers
        admin.write(SESSION, f"cd {checkout}\n")

    def in_session(self, script):
        return f". {SESSION}; {script}"

    def run(self, script, **options):
        return self.admin.run(self.in_session(script), **options)

    def follow(self, heading):
        """Run a section of the manual."""
        text = "\n".join(manual_commands(heading)).replace("kvnode status", STATUS)
        commands = re.findall(r"(?ms)^for .*?^done$|^[^\n]+", text)
        assert commands, f"the manual has no commands in {heading}"
        self.run_in_order(*commands)

    def run_in_order(self, *commands):
        """Unlike `run`, this keeps changes of the directory and the variables."""
        for command in commands:
            printed = self.run(f'{command}\n(export -p; echo "cd $PWD") > {SESSION}').stdout
            assert command.partition("# prints ")[2] in printed, f"{command}\n{printed}"

    def set_up_firewalls(self):
        """The manual assumes a firewall that is on, and that lets SSH in."""
        rules = manual_commands("Ports and firewall")
        on_each(self.servers, lambda server: server.run("\n".join([*rules, "ufw allow 22/tcp", "ufw --force enable"])))

    def create_cluster(self):
        self.follow("Create the configuration")
        self.follow("Start and check")

    def start_archiver(self):
        """The guests reach no bucket, so the location is the directory that docs/reference/RESTORE.md names."""
        (settings,) = blocks("docs/guide/BACKUP.md", "bash")
        self.run("cat > operator/archive.env", input=re.sub(r"s3://\S+", "/var/lib/kvnode-archive", settings))
        self.follow("Run the archiver")
        self.wait_for_archive()

    def wait_for_archive(self):
        def is_archived():
            status = json.loads(self.run(f"{STATUS} --json --wait 600").stdout)
            return status.get("archive", {}).get("seq", 0) >= max(each["commit_seq"] for each in status["members"])

        eventually(is_archived, "the archive has all committed writes", HANG_S)


@contextmanager
def running_site(directory, disk, checkout="/root/kvnode"):
    with running_guests(directory, disk, [100, 1, 2, 3]) as (admin, *servers):
        yield Site(admin, servers, checkout)
