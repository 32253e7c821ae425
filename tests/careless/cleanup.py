"""The end of a sequence: every machine returns, and the operator does what the tools print until `status` passes.

Each remedy needs a message that advises it. If no message leads on, or the advice goes in circles, the sequence fails.
"""

import re
from pathlib import Path

from tests.careless.ledger import Violation

ROUNDS_MAX = 12
IDS = r"([A-Z](?:,? [A-Z])*)\b"


def ids_in(text):
    return re.findall(r"\b[A-Z]\b", text)


class Cleanup:
    """A remedy gets the groups of its pattern. It returns False if it did nothing, and the next one is then tried."""

    def __init__(self, console, checks, random):
        self._console, self._checks, self._site, self._random = console, checks, console.site, random
        self._remedies = {
            r"Run `\. \S+env\.sh`": console.source,
            r"add (\S+) to KVCLIENT_NODES": self.add_address,
            r"its cluster has run on .*\. Run `kvnode restore (\S+)`": self.resume,
            r"Run `kvnode restore --undo` again": self._undo,
            r"changed only some of the folders": self.finish_restore,
            rf"undone in the folders, but not on {IDS}(?:.* the file (\S+)\.)?": self.undo_servers,
            r"If their data is lost, run `kvnode restore (\S+)`": self.restore,
            r"To go on, restore the servers.*`kvnode restore --undo`": self.finish_or_undo,
            rf"(?:stop, restore and start|has run, but) {IDS}": self.finish_restore,
            r"(\w) exited: .*(?:`kvnode restore` for this member|has not finished|apply cluster.restore)": (
                self.finish_restore
            ),
            r"before the restore are running: (.*?)\. A quorum": self.stop_nodes,
            r"(\w) was removed from the cluster but is still running": self.stop_nodes,
            r"(\w) at \S+ belongs to another cluster.* stop that node": self.stop_nodes,
            r"If (\w) is not running, start it": self.start_or_remove_learner,
            rf"run `sh push\.sh {IDS}`": self.push,
            r"Recover with `kvnode restore --survivors|docs/guide/BACKUP.md": self.restore_survivors,
            r"Add a third with `kvnode member add`": self.add_member,
            r"`kvnode archive (/\S+)`, and put that in": self.move_archive,
            r"Start `kvnode archive`": self.restart_archiver,
        }

    def run(self):
        """Return the leader."""
        console = self._console
        console.note("--- the operator cleans up")
        console.heal()
        console.stop_clones()
        console.source()
        self.restart_archiver()
        for _ in range(ROUNDS_MAX):
            console.start(*(id for id in console.stopped() if id not in console.disabled))
            console.wait(6)
            if leader := self.follow_advice():
                return leader
        raise Violation("the advice leads to a serving cluster: `status --strict` still fails")

    def follow_advice(self):
        """Read `status`, the members' last words and the archiver's journal. Return the leader if all is well."""
        site = self._site
        self._checks.read_exit_messages()
        output, leader = self._checks.status()
        if not leader:
            ids = [id for id in self._console.stopped() if id in site.folder_ids() and site.address(id) in output]
            exits = [f"{id} exited: {site.servers[id].why_stopped}" for id in ids]
            self._follow("\n".join([output, *exits, site.archiver.journal if "archive" in output else ""]))
        return leader

    def _follow(self, text):
        for pattern, remedy in self._remedies.items():
            if (found := re.search(pattern, text)) and remedy(*found.groups()) is not False:
                self._console.counts[f"remedy: {remedy.__name__}"] += 1
                return

    # Restores

    def finish_or_undo(self):
        if self._random.random() < 0.5 or not self._undo():
            self.finish_restore()

    def _undo(self):
        if self._checks.undo().exit_code:
            return False
        self.undo_servers(" ".join(self._console.last_restore().member_ids))
        self._console.source()
        return True

    def undo_servers(self, ids, file=None):
        console = self._console
        for id in ids_in(ids):
            if id in console.installed():
                console.stop(id)
                console.server_step(id, "--undo", file and self._site.folders / file)
                console.start(id)

    def resume(self, file):
        result = self._checks.resume_restore(file)
        self._console.source()
        return result.exit_code == 0

    def finish_restore(self, ids=""):
        console = self._console
        if not self.resume("operator/cluster.restore"):
            return False
        for id in ids_in(ids) or console.last_restore().member_ids:
            if id not in console.installed():
                console.push(id)
            console.stop(id)
            output = self._checks.restore_server(id).output
            if "copy its current folder" in output and id in self._site.folder_ids():
                console.push(id)
            console.start(id)
            if "cancel the restore with --undo" in output:
                return self._undo() or self._restore_copies(id)
        return True

    def restore_survivors(self):
        console = self._console
        ids = [id for id in console.running() if id in self._site.folder_ids()]
        advised = f"--survivors {','.join(ids)}"
        return self.restore(f"{advised} --newest") or self.restore(advised)  # --newest refuses a clone's archive.

    def _restore_copies(self, id):
        return self.restore(f"{self._site.servers[id].directory}")

    def restore(self, arguments):
        return self._checks.prepare_restore(arguments, answer="y").exit_code == 0 and self.finish_restore()

    # Members

    def add_address(self, address):
        file = self._site.folders / "operator/env.sh"
        file.write_text(file.read_text().replace("KVCLIENT_NODES=", f"KVCLIENT_NODES={address},"))
        self._console.source()

    def stop_nodes(self, ids):
        self._console.wait(2)  # They may stop by themselves.
        self._console.stop(*ids_in(ids))
        self._console.disabled.update(ids_in(ids))

    def start_or_remove_learner(self, id):
        if id in self._site.folder_ids() and id not in self._console.installed():
            self._console.push(id)
            self._console.start(id)
            return True
        return self._console.kvnode(f"member remove {id} --timeout 5").exit_code == 0

    def add_member(self):
        console, id = self._console, self._console.new_id()
        if console.kvnode(f"member add {id}={self._site.address(id)} --no-wait --timeout 5").exit_code:
            return False
        console.push(id)
        console.start(id)
        return True

    def push(self, ids):
        self._console.push(ids_in(ids))

    # The archive

    def move_archive(self, location):
        self._console.note(f"archive to {Path(location).name}")
        self._site.archive, self._site.archiver.journal = Path(location), ""
        self._site.set_up_archive()

    def restart_archiver(self):
        self._console.note("restart the archiver")
        self._site.archiver.journal = ""
        self._site.archiver.start()
