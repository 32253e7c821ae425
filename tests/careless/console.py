"""What the operator can do at a site: run commands and handle machines. Every action is added to the transcript."""

from collections import Counter
from contextlib import nullcontext
from string import ascii_uppercase

from kvnode.admin.restore.restore_file import read_header
from tests.careless.ledger import Ledger, leaders


class Console:
    """`counts` has how often each step was taken, and how often each check applied."""

    def __init__(self, site):
        self.site, self.ledger = site, Ledger()
        self.transcript = []  # (action, output)
        self.counts = Counter()
        self.interruption = None  # for the next command
        self.isolated = set()  # These servers reach each other and the client, but no other machine.
        self.disabled = set()  # The operator has stopped these servers for good.
        self._unused_ids = iter(ascii_uppercase[len(site.servers) :])

    def note(self, action, output=""):
        self.transcript.append((f"{self.site.now_s():5.1f} s  {action}", output.replace(f"{self.site.directory}/", "")))

    # Commands

    def kvnode(self, command, **how):
        remarks = [f"answers {how['answer']}"] if how.get("answer") else []
        remarks += [f"in {how['cwd'].name}/"] if how.get("cwd") else []
        return self._run(f"kvnode {command}", remarks, self.site.folders, lambda: self.site.invoke(command, **how))

    def server_step(self, id, options="", file=None):
        server, command = self.site.servers[id], f"ssh {id} kvnode restore - {options}".strip()
        if server.node:
            self.interruption = None  # The files of a running node cannot be put back after SIGKILL.
        return self._run(command, [], server.home, lambda: self.site.server_step(id, options, file))

    def _run(self, command, remarks, directory, invoke):
        interruption, self.interruption = self.interruption, None
        self.note(command)  # This line stays if the command raises.
        with interruption.armed(self.site, directory) if interruption else nullcontext():
            result = invoke()
        if interruption and interruption.has_happened:
            self.counts[f"interruption: {'SIGKILL' if interruption.is_kill else 'Ctrl-C'}"] += 1
            remarks.append(str(interruption))
        self.counts["check: no traceback"] += 1
        self.transcript.pop()
        self.note(f"{command}  # {', '.join([*remarks, f'exit {result.exit_code}'])}", result.output)
        return result

    def source(self):
        if self.site.shell != self.site.read_env():
            self.note(". operator/env.sh")
            self.site.source()

    def push(self, ids="", *, with_own_script=False):
        if ids := [id for id in ids or self.site.folder_ids() if id not in self.isolated]:
            self.note(f"{'copy the whole folders of' if with_own_script else 'sh push.sh'} {' '.join(ids)}")
            self.site.push(ids, with_own_script=with_own_script)
            self._cut_links()

    def new_id(self):
        return next(self._unused_ids)

    def last_restore(self):
        """Return the header of operator/cluster.restore, or None."""
        if not self.site.restore_file.exists():
            return None
        with self.site.restore_file.open("rb") as file:
            return read_header(file)

    # Machines

    def installed(self):
        return [id for id, server in sorted(self.site.servers.items()) if server.config_file.exists()]

    def running(self):
        return [id for id in self.installed() if self.site.servers[id].node]

    def stopped(self):
        return [id for id in self.installed() if not self.site.servers[id].node]

    def reachable(self):
        return [id for id in self.running() if id not in self.isolated]

    def start(self, *ids):
        if ids := [id for id in ids if id in self.stopped()]:
            self.site.cluster.start(*ids)
            self.note(f"start {', '.join(ids)}", "\n".join(self.site.servers[id].why_stopped for id in ids))

    def stop(self, *ids):
        if ids := [id for id in ids if id in self.running()]:
            self.note_leaders()
            self.note(f"stop {', '.join(ids)}")
            self.site.cluster.crash(*ids)

    def stop_clones(self):
        """Return whether any was running."""
        running = [clone for clone in self.site.clones if clone.archiver.is_enabled]
        for clone in running:
            self.note("stop the clones")
            clone.archiver.stop()
            clone.cluster.crash(*clone.servers)
        return bool(running)

    def isolate(self, ids):
        self.note(f"isolate {', '.join(ids)}")
        self.isolated = self.site.hidden = set(ids)
        self._cut_links()
        for id in ids:
            for client in list(self.site.servers[id].clients.values()):
                client.close()

    def _cut_links(self):
        others = sorted(self.site.servers.keys() - self.isolated)
        self.site.cluster.partition(" ".join(f"{id}-{other}" for id in sorted(self.isolated) for other in others))

    def heal(self):
        if self.isolated:
            self.note("heal the network")
            self.isolated = self.site.hidden = set()
            self.site.cluster.dial_soon()
            self.site.cluster.heal()

    # Time

    def wait(self, seconds):
        for _ in range(seconds):
            running = self.running()
            self.site.wait(1)
            self.note_leaders()
            for id in sorted({*running} - {*self.running()}):
                self.note(f"({id} exits)", self.site.servers[id].why_stopped)

    def note_leaders(self):
        for server in leaders(self.site):
            self.ledger.note_leader(server)
