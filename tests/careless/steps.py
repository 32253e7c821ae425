"""The careless operator, who begins procedures at random, and often does something else before the next step."""

import re
import shutil
from collections import deque
from functools import partial

from tests.careless.interruptions import Interruption
from tests.careless.ledger import identity_of, keys_in, leaders

WEIGHTS = {
    "restore_archive": 4,
    "restore_backup": 2,
    "restore_time": 2,
    "lose_quorum": 3,
    "practice_restore": 2,
    "restore_any_server": 2,
    "undo": 3,
    "back_up": 2,
    "branch": 3,
    "clone": 2,
    "clone_during_outage": 2,
    "restart_archiver": 3,
    "stop_archiver": 2,
    "compact": 3,
    "add_member": 2,
    "replace_member": 2,
    "remove_member": 1,
    "push": 2,
    "stop_machines": 2,
    "boot_machines": 4,
    "lose_disk": 1,
    "partition": 2,
    "status": 6,
    "verify": 2,
    "idle": 1,
}
"""The methods that begin a procedure. One that returns False was not possible."""
SERVERS_MAX = 6


class Operator:
    def __init__(self, console, checks, random):
        self._console, self._checks, self._random = console, checks, random
        self._site = console.site
        self._planned = deque()  # the remaining steps of the procedures that were begun
        self._backups = []
        # Each seed omits some procedures, so that the others meet more often.
        self._weights = {name: weight for name, weight in WEIGHTS.items() if name == "status" or self._chance(0.7)}
        self._diligence = random.choice([0.5, 0.8, 0.9])

    def take_step(self):
        if self._planned and self._chance(self._diligence):
            step = self._planned.popleft()
            if self._chance(0.95):
                self._take(step)
        else:
            while not self._take(getattr(self, *self._random.choices([*self._weights], self._weights.values()))):
                pass
        self._console.wait(self._random.choice([0, 0, 1, 1, 2]))
        self._checks.read_exit_messages()
        if self._chance(0.7):
            self._write(self._random.randint(1, 3))

    def _take(self, step):
        if is_taken := step() is not False:
            self._console.counts[f"step: {getattr(step, 'func', step).__name__}"] += 1
        return is_taken

    def _write(self, count):
        """The client pins no identity, so it writes to every cluster that has a leader."""
        console, ledger = self._console, self._console.ledger
        console.note_leaders()
        before = set(ledger.writes)
        for site in (self._site, *self._site.clones):
            for leader in leaders(site):
                nodes = [each for each in site.servers.values() if identity_of(each) == identity_of(leader)]
                server = self._random.choice(
                    [each for each in nodes if each.node and each.node.raft.leader == leader.id]
                )
                for _ in range(count):
                    ledger.write(server, is_clone=site is not self._site)
        if written := ledger.writes.keys() - before:
            console.note(f"(the client writes {ledger.describe(written)})")
            console.counts["state: two clusters acknowledge"] += (
                len({ledger.writes[key].identity for key in written}) > 1
            )

    # Choices

    def _chance(self, probability):
        return self._random.random() < probability

    def _some(self, ids):
        return sorted(self._random.sample(ids, self._random.randint(min(1, len(ids)), len(ids))))

    def _risk_interruption(self, *, has_requests=True):
        if self._chance(0.2):
            is_at_request = has_requests and self._chance(0.4)
            self._console.interruption = Interruption(self._chance(0.5), is_at_request, self._random.randrange(36))

    def _location(self):
        """With several folders, the operator usually picks that of the last cluster that has one."""
        known = dict.fromkeys(write.identity for write in self._console.ledger.writes.values())
        folders = [identity for identity in known if identity and (self._site.archive / identity).exists()]
        if len(list(self._site.archive.iterdir())) == 1 or not folders or self._chance(0.1):
            return "../archive"
        return f"../archive/{folders[-1] if self._chance(0.7) else self._random.choice(folders)}"

    def _past_time(self):
        return f"--until-time @{self._site.wall_ms() // 1000 - self._random.randrange(8)}"

    # Restores

    def restore_archive(self):
        self._restore(self._location())

    def restore_backup(self):
        return bool(self._backups) and self._restore(self._random.choice(self._backups))

    def restore_time(self):
        self._restore(f"{self._location()} {self._past_time()}")

    def _restore(self, arguments):
        if self._chance(0.3):
            arguments += f" --members {','.join(self._some(self._site.folder_ids()))}"
        self.prepare(arguments + " --again" * self._chance(0.1))

    def lose_quorum(self):
        """The survivors may have missed the last writes."""
        console, running = self._console, self._console.reachable()
        if len(running) < 2:
            return False
        survivors = sorted(self._random.sample(running, len(running) // 2))
        lost = [id for id in running if id not in survivors]
        if self._chance(0.4):
            console.stop(*survivors)
            console.wait(2)
            self._write(3)
            console.wait(1)
        if console.isolated or self._chance(0.7):
            console.stop(*lost)
        else:
            console.isolate(lost)
        console.start(*survivors)
        console.wait(2)
        self.prepare(f"--survivors {','.join(survivors)}")
        self._planned += [self.boot_machines, self.idle, self.status]
        return True

    def prepare(self, arguments):
        self._risk_interruption()
        result = self._checks.prepare_restore(arguments, answer=self._random.choice([None, None, "y", "y", "n"]))
        if result.exit_code == 0:
            ids = list(self._console.last_restore().member_ids)
            self._random.shuffle(ids)
            servers = [partial(self.restore_server, id) for id in ids]
            self._planned = deque([*servers, self._console.source, self.idle, self.status])
            for option in "--survivors", "--members", "--until-time", "--newest", "":
                self._console.counts[f"prepared: {option or 'all'}"] += option in arguments
        elif result.exit_code > 128:
            self._planned.appendleft(partial(self.prepare, arguments))
        elif histories := re.findall(r"(?m)^  (\S+/history-\S+)", result.output):
            self._planned.appendleft(partial(self.prepare, self._random.choice(histories)))
        elif "--newest" in result.output and "--newest" not in arguments:
            self._planned.appendleft(partial(self.prepare, f"{arguments} --newest"))

    def practice_restore(self):
        """The operator believes that an empty directory makes this harmless, and takes no further step."""
        (empty := self._site.directory / "empty").mkdir(exist_ok=True)
        self._checks.practice_restore(self._location(), cwd=empty, answer=self._random.choice([None, "n"]))

    def restore_any_server(self):
        return self._site.restore_file.exists() and self.restore_server(self._random.choice([*self._site.servers]))

    def restore_server(self, id):
        if id not in self._console.installed() and id in self._site.folder_ids():
            self._console.push(id)
        return self._on_server(id, partial(self._checks.restore_server, id), partial(self.restore_server, id))

    def undo(self):
        if not (new := self._console.last_restore()):
            return False
        self._risk_interruption()
        result = self._checks.undo()
        if result.exit_code == 0 or self._chance(0.3):
            self._planned = deque([*(partial(self.undo_server, id) for id in new.member_ids), self._console.source])
        return True

    def undo_server(self, id):
        return self._on_server(id, partial(self._console.server_step, id, "--undo"), partial(self.undo_server, id))

    def _on_server(self, id, command, repeat):
        """Stop the node, run the command and start the node, unless the operator forgets the first or the last."""
        console = self._console
        if id not in console.installed() or id in console.isolated:
            return False
        if self._chance(0.95):
            console.stop(id)
        self._risk_interruption(has_requests=False)
        if command().exit_code > 128:
            self._planned.appendleft(repeat)
        if self._chance(0.9):
            console.start(id)
        return True

    # Copies

    def back_up(self):
        name = f"../{len(self._backups) + 1}.backup"
        if self._console.kvnode(f"backup {name}{' --with-log' * self._chance(0.5)}").exit_code == 0:
            self._backups.append(name)

    def branch(self):
        directory = f"../servers/{(id := self._random.choice(self._console.installed()))}/kvnode-data/{id}"
        source = self._random.choice(["", self._location(), directory, *self._backups[-1:]])
        self._risk_interruption()
        self._checks.branch(f"{source} {self._past_time()}" if self._chance(0.4) else source)

    def clone(self):
        """Make staging from snapshots, or shut it down. Its archiver has production's location."""
        if self._site.clones:
            return self._console.stop_clones()
        if self._chance(0.5):  # The clone then uploads first.
            self.stop_archiver()
        self._console.note("clone all machines, and start the clones with their archiver")
        clone = self._site.clone()
        clone.cluster.start(*self._console.running())
        clone.archiver.start()
        self._planned += [self.idle, self.status, self.compact, self.idle, self.status]
        return True

    def clone_during_outage(self):
        """Only staging is archived for a while. Then production compacts the seqs that would contradict it."""
        if self._site.clones or not leaders(self._site):
            return False
        self.stop_archiver()
        self._console.note("clone all machines, and start the clones without their archiver")
        clone = self._site.clone()
        clone.cluster.start(*self._console.running())
        self._console.wait(3)
        if self._chance(0.7):
            self.compact()
        self._console.note("start the clones' archiver")
        clone.archiver.start()
        self._console.stop_clones()
        running = self._console.running()  # A restart ends the members' hold on the unarchived log.
        self._console.stop(*running)
        self._console.start(*running)
        self._console.wait(3)
        self._planned += [self.compact, self.compact, self.restart_archiver, self.status]
        return True

    def restart_archiver(self):
        options = self._random.choice(["", "", "--keep 5s"])
        self._console.note(f"restart the archiver {options}")
        self._site.archiver.start(options)

    def stop_archiver(self):
        if not self._site.archiver.is_enabled:
            return False
        self._console.note("stop the archiver")
        self._site.archiver.stop()
        return True

    def compact(self):
        """A node keeps the log since its previous checkpoint, so this takes two."""
        self._console.note("write two checkpoints in each cluster")
        for _ in range(2):
            self._write(10)
            for site in (self._site, *self._site.clones):
                for leader in leaders(site):
                    leader.admin_client().send("BGSAVE")
                site.cluster.run(200)

    # Members

    def add_member(self):
        return self._bring_in("add")

    def replace_member(self):
        return self._bring_in(f"replace {self._random.choice(self._site.folder_ids())}")

    def _bring_in(self, command):
        if len(self._site.servers) >= SERVERS_MAX or not leaders(self._site):
            return False
        id = self._console.new_id()
        self._risk_interruption()
        self._console.kvnode(f"member {command} {id}={self._site.address(id)} --no-wait --timeout 3")
        self._planned.appendleft(partial(self.install, id))
        return True

    def install(self, id):
        if id not in self._site.folder_ids():
            return False
        self._console.push(id)
        self._console.start(id)
        return True

    def remove_member(self):
        if not leaders(self._site):
            return False
        self._risk_interruption()
        self._console.kvnode(f"member remove {self._random.choice(self._site.folder_ids())} --timeout 3")
        return True

    def push(self):
        self._console.push(with_own_script=self._chance(0.5))

    # Machines

    def stop_machines(self):
        return bool(running := self._console.running()) and self._console.stop(*self._some(running))

    def boot_machines(self):
        stopped = self._console.stopped()
        return bool(stopped) and self._console.start(*(stopped if self._chance(0.7) else self._some(stopped)))

    def lose_disk(self):
        """The machine keeps its settings."""
        console, site = self._console, self._site
        server = site.servers[self._random.choice(console.installed())]
        console.stop(server.id)
        console.note(f"{server.id} loses its data disk")
        held = keys_in(server.home)
        shutil.rmtree(server.directory.parent, ignore_errors=True)
        console.ledger.destroyed |= held - keys_in(site.cluster.data) - keys_in(site.archive)

    def partition(self):
        if self._console.isolated:
            self._console.heal()
        else:
            self._console.isolate(self._some(self._console.installed()))

    # Looking and waiting

    def status(self):
        self._checks.status()

    def verify(self):
        self._checks.verify(self._location())

    def idle(self):
        """Five seconds are enough for an election. After a minute, the nodes no longer keep log for an archiver."""
        self._console.wait(65 if self._chance(0.03) else 5)
