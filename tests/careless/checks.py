"""Runs the commands whose output is judged, and compares what they say with what the machines hold."""

import re
import shutil
from unittest.mock import patch

from kvclient.identity import IDENTITY_VARIABLE
from tests.careless.ledger import identity_of, keys_in, leaders, require

NEWER_WRITES = re.compile(
    r"(?:member (\w)|([./]\S+))(?:, [^\n]*?,)? has (?:up to )?(\d+) newer writes? \(seq (\d+)(?: to (\d+))?\)"
)
UNCOMPARED_HISTORY = re.compile(r"(\S+)/history-\S+\n.*\(seq \d+ to (\d+)\)")
RETIRED = re.compile(r"log ends at seq (\d+)\. .*`kvnode recover \S+ --other-cluster --until-seq \1`")


class Checks:
    def __init__(self, console):
        self._console, self._site, self._ledger = console, console.site, console.ledger
        self._undone = set()  # the identities of the restores that were canceled
        self._exits_read = set()
        self._on_old_members = {}  # id -> the keys that it had when `status` last named it
        self._identities = {}  # of the restores, by their cluster id

    def _require(self, condition, check, text):
        self._console.counts[f"check: {check}"] += 1
        require(condition, check, text)

    # Writes that are left out

    def prepare_restore(self, arguments, **how):
        """Run the step on the admin host. Return click's Result."""
        console, site = self._console, self._site
        console.note_leaders()
        members = [id for id in console.reachable() if id in site.folder_ids()]
        places = [site.servers[id].directory for id in members] + [site.archive]
        in_reach, before, last = set().union(*map(keys_in, places)), self._settings(), console.last_restore()
        result = console.kvnode(f"restore {arguments}", **how)
        if result.exit_code == 2 or (how.get("answer") == "n" and "[y/N]" in result.output):
            self._require(self._settings() == before, "a refused restore changes nothing", "the folders differ")
        elif result.exit_code == 0 or console.last_restore() != last:
            identity, lacking = console.last_restore().identity, in_reach - keys_in(site.restore_file)
            # A repeated restore keeps what its own cluster has written.
            lacking -= {key for key, write in self._ledger.writes.items() if write.identity == identity}
            self._undone.discard(identity)
            self._inherit_reports(console.last_restore())
            self._read_reports(identity, lacking, result.output, "restore reports what it leaves out")
        return result

    def _inherit_reports(self, new):
        """What the source's own restore has left out was reported then."""
        self._identities[new.id] = new.identity
        if source := self._identities.get(new.source_id):
            self._ledger.report(new.identity, self._ledger.reported[source] - keys_in(self._site.restore_file))

    def restore_server(self, id):
        """An interrupted step owes its report only once it is repeated, so the kept directory counts too."""
        console, directory = self._console, self._site.servers[id].directory
        new = console.last_restore()
        held = keys_in(new.kept(directory) if new.kept(directory).exists() else directory)
        held -= {key for key, write in self._ledger.writes.items() if write.identity == new.identity}
        result, lacking = console.server_step(id), held - keys_in(self._site.restore_file)
        check = "the server step reports what it leaves out" if result.exit_code == 0 else ""
        self._read_reports(new.identity, lacking, result.output, check)
        if result.exit_code == 0:  # Its report stands, even if the restore was undone in the folders before.
            self._undone.discard(new.identity)
        return result

    def _read_reports(self, identity, lacking, output, check):
        """`lacking` has the keys that the command could have seen, and that its restore lacks."""
        ledger = self._ledger
        owed = ledger.unreported(identity, lacking)
        for id, path, count, first_seq, last_seq in NEWER_WRITES.findall(output):
            place = self._site.servers[id].directory if id else self._site.folders / path.partition("/history-")[0]
            covered = ledger.between(lacking & keys_in(place), int(first_seq), int(last_seq or first_seq))
            self._require(len(covered) <= int(count), "a reported count is not too low", ledger.describe(covered))
            ledger.report(identity, covered)
        for folder, last_seq in UNCOMPARED_HISTORY.findall(output.partition("may have newer writes, but")[2]):
            ledger.report(identity, ledger.between(lacking & keys_in(self._site.folders / folder), 0, int(last_seq)))
        if owed and check:
            silent = ledger.unreported(identity, lacking)
            self._require(not silent, check, f"it says nothing of {ledger.describe(silent)}")

    def practice_restore(self, location, cwd, answer):
        before = self._settings()
        result = self.prepare_restore(location, cwd=cwd, answer=answer)
        if self._settings() != before or ("[y/N]" in result.output and "repeats the last" not in result.output):
            is_warned = "kvnode branch" in result.output and not (answer and result.exit_code == 0)
            self._require(
                is_warned, "a practice run is warned", "it does not ask, or does not point to `kvnode branch`"
            )

    def resume_restore(self, file):
        result = self._console.kvnode(f"restore {file}")
        self._undone.discard(self._site.read_env()[IDENTITY_VARIABLE])
        return result

    def undo(self):
        result = self._console.kvnode("restore --undo")
        if result.exit_code == 0:
            self._undone.add(self._console.last_restore().identity)
        return result

    def read_exit_messages(self):
        for server in self._site.servers.values():
            if (found := RETIRED.search(server.why_stopped)) and (server.id, found[0]) not in self._exits_read:
                self._exits_read.add((server.id, found[0]))
                covered = self._ledger.between(keys_in(server.directory), 0, int(found[1]))
                self._ledger.retired |= covered

    def account_for_writes(self, leader):
        """The last two fates are those of writes that no tool can read, so no report has their seqs."""
        ledger = self._ledger
        self.read_exit_messages()
        standing = [keys for identity, keys in ledger.reported.items() if identity not in self._undone]
        served = self._served_keys(leader)
        fates = {
            "served": served,
            "reported by restore": ledger.given_up,
            "reported by a superseded restore": set().union(*standing),
            "reported by a retired member": ledger.retired,
            "on an old member that status names": set().union(*self._on_old_members.values()),
            "destroyed with its machines": ledger.destroyed,
        }
        missing = set(ledger.writes)
        for fate, keys in fates.items():
            self._console.counts[f"write: {fate}"] += len(missing & keys)
            missing -= keys
        self._require(not missing, "every write is served or reported", f"nothing covers {ledger.describe(missing)}")

    def _note_old_members(self, status):
        """No tool reads an old member that gets no notice. `status` must name it, and the command that does."""
        for id, server in self._site.servers.items():
            if re.search(rf"before the restore .*\b{id} at .*`kvnode recover ", status):
                self._on_old_members[id] = keys_in(server.directory)

    def _served_keys(self, leader):
        return {key.decode() for key in self._site.ask("KEYS *", leader)}

    # Commands that only look

    def status(self):
        """Return the output of `status --strict`, and the leader if it passes."""
        result = self._console.kvnode("status --strict")
        self._note_old_members(result.output)
        self._console.note_leaders()
        if result.exit_code:
            self._check_unfinished_restore(result.output)
            return result.output, ""
        leader = re.search(r"(\w) is the leader", result.output)[1]
        self._check_archive(leader, result.output)
        self._check_only_cluster(leader)
        name, folders = self._site.servers[leader].cluster_name, sorted(self._site.folders.glob("node-?/kvnode.toml"))
        others = [file.parent.name for file in folders if name not in file.read_text()]
        self._require(not others, "strict: no restore is unfinished", f"{others} are for another cluster")
        return result.output, leader

    def _check_unfinished_restore(self, output):
        new, site = self._console.last_restore(), self._site
        if new and new.identity == site.read_env()[IDENTITY_VARIABLE] and new.identity not in self._ledger.served:
            is_helpful = re.search(r"restore|env\.sh|has just started", output) and "lost permanently" not in output
            self._require(is_helpful, "status names an unfinished restore", output)

    def _check_archive(self, leader, output):
        site, check = self._site, "strict: the archive restores the cluster"
        found = re.search(r"Archive: .*seq (\d+)", output)
        require(found, check, "no seq is reported as archived")
        folder, data = site.archive / identity_of(site.servers[leader]), site.directory / "trial"
        result = site.invoke(f"restore {folder} --id A --cluster-name trial --data {data}", variables={})
        require(result.exit_code == 0, check, result.output)
        restored, served = keys_in(data), self._served_keys(leader)
        shutil.rmtree(data)
        require(restored <= served, check, f"it has {sorted(restored - served)}, which the cluster lacks")
        foreign = {key for key in keys_in(folder) if key.startswith("<s")} - served
        require(not foreign, check, f"its earlier times have a clone's {sorted(foreign)}")
        missing = self._ledger.between(served, 0, int(found[1])) - restored
        self._require(not missing, check, f"it lacks {self._ledger.describe(missing)}")

    def _check_only_cluster(self, leader):
        site = self._site
        members = {*site.cluster[leader].raft.members}
        others = [site.servers[id] for id in self._console.reachable() if id not in members]
        writing = [server.id for server in others if self._ledger.write(server)]
        self._require(not writing, "strict: no second cluster", f"{writing} acknowledge writes")

    def verify(self, location):
        """The check needs a current cluster: one that serves, and that the shell and the folders both pin."""
        site = self._site
        result, pin = self._console.kvnode(f"verify {location}"), site.shell[IDENTITY_VARIABLE]
        if (
            site.shell == site.read_env()
            and pin in map(identity_of, leaders(site))
            and not (site.archive / pin).exists()
        ):
            is_noticed = result.exit_code or "current cluster" in result.output
            self._require(is_noticed, "verify misses the current cluster", "it only prints OK")

    def branch(self, source):
        """The command builds the branch's files, but starts no process."""
        site, branches = self._site, []

        def serve(made, *arguments, **options):
            branches.append(made)
            return 0

        before, started_ms = self._production_files(), site.cluster.now_ms
        with (
            patch("kvnode.local.branch.choose_ports", return_value=site.cluster.member("Z")),
            patch("kvnode.cli.data.branch.serve", serve),
        ):
            self._console.kvnode(f"branch {source}")
        changed = {file for file, _ in before.items() ^ self._production_files().items()}
        if site.cluster.now_ms > started_ms:  # While the command has waited, the running nodes may have held elections.
            changed = {file for file in changed if "kvnode-data" not in file.parts}
        self._require(not changed, "a branch changes nothing", sorted(changed))
        for made in branches:
            self._require(made.identity not in self._ledger.served, "a branch is another cluster", made.identity)

    def _production_files(self):
        places = self._site.folders, self._site.cluster.data, self._site.archive
        return {file: file.read_bytes() for place in places for file in place.rglob("*") if file.is_file()}

    def _settings(self):
        folders = self._site.folders
        files = [*folders.glob("node-?/kvnode.toml"), folders / "operator/env.sh"]
        return {file: file.read_bytes() for file in files}
