"""An operator makes a mistake while a drawn application runs, and then follows the commands that `recover` prints.

If they all succeed, every job runs once, and users and sessions are as the application left them. Otherwise the output
must name the keys of whatever differs. KVNODE_UNDO_SEEDS, such as 1000-1499, chooses other seeds.
"""

import os
import re
import shlex
from contextlib import ExitStack
from random import Random

import pytest

from kvclient.cli.render import quoted
from kvnode.admin.recover.finding.selection import Undone
from tests.support.cli.recovering import commands_in, recover
from tests.support.cli.running import run
from tests.support.cli.virtual_recovery import RecoveryTools
from tests.support.drawn_application import Application
from tests.support.forms import size

FIRST, LAST = map(int, os.environ.get("KVNODE_UNDO_SEEDS", f"0-{size(8, 60, long=500) - 1}").split("-"))
STEPS_MAX = 20


class Mistake:
    """Each of the `KINDS` removes something, and notes the first key of each entry in `seqs`."""

    KINDS = "flush", "flush_twice", "delete_all", "delete_one_by_one", "purge", "delete_data", "cancel_jobs"

    def __init__(self, application):
        self.app, self.client, self.random, self.seqs = application, application.client, application.random, {}
        self.kind = self.random.choice(self.KINDS)
        getattr(self, self.kind)()

    def send(self, *command):
        before = self.app.seq()
        self.client.execute_command(*command)
        self.seqs |= dict.fromkeys(range(before + 1, self.app.seq() + 1), command[min(1, len(command) - 1)])
        self.app.forget_blocks()

    def flush(self):
        self.send(self.random.choice(["FLUSHALL", "FLUSHDB"]))

    def flush_twice(self):
        self.flush()
        self.app.run(self.random.choice([0, 15]), 2)
        self.flush()

    def delete_all(self):
        self.send("DEL", *sorted(self.client.keys()))

    def delete_one_by_one(self):
        """Everything but the counters of ids is deleted in any order, while the application continues."""
        keys = sorted(set(self.client.keys()) - {*map(self.app.counter_key, ("job", "user"))})
        for key in self.random.sample(keys, len(keys)):
            self.send("DEL", key)
            self.app.run(self.random.random() < 0.1, 0.01)

    def purge(self):
        by_range = ("ZREMRANGEBYRANK", self.app.queue, 0, -1), ("LTRIM", self.app.queue, 1, 0)
        self.send(*self.random.choice([("DEL", self.app.queue), by_range[self.app.worker != "lowest"]]))
        self.send("DEL", self.app.schedule)

    def delete_data(self):
        self.send("DEL", *sorted(set(self.app.jobs.values())))

    def cancel_jobs(self):
        app, is_sorted = self.app, self.app.worker == "lowest"
        for id in self.client.zrange(app.queue, 0, -1) if is_sorted else self.client.lrange(app.queue, 0, -1):
            self.send(*(("ZREM", app.queue, id) if is_sorted else ("LREM", app.queue, 1, id)))
            self.send(*(("HDEL", app.data_key(id), id) if app.storage == "field" else ("DEL", app.data_key(id))))


class Operator:
    """Recognizes the listed lines of the mistake, and knows the application's keys."""

    def __init__(self, application, mistake, stack):
        self.app, self.random, self.mistake, self._stack = application, application.random, mistake, stack
        self.undone, self.branches, self._done_again = [], {}, []
        self.complaints = ""
        """What the commands that failed have printed after their previews."""
        self.has_accepted_repeats = self._has_written = False

    def undo(self):
        listing = recover()
        print(listing)
        commands = [each for each in commands_in(listing) if any(seq in _undone(each) for seq in self.mistake.seqs)]
        for seq, key in self.mistake.seqs.items():  # The runbook says to narrow the list if it lacks something.
            if not any(seq in _undone(each) for each in commands):
                print(listing := recover("--match", key))
                commands += [each for each in commands_in(listing) if seq in _undone(each)]
        assert commands, "the list lacks the mistake"
        self._pending = [[*each, *self.random.choice([[], ["--yes"], ["--yes", "--merge"]])] for each in commands]
        self._postponed = set()
        for _ in range(STEPS_MAX * len(commands)):
            self.app.run(self.random.choice([0, 0, 3]), 1)
            self._run(self._pending.pop(0))
            if not self._pending:
                return
        raise AssertionError("the advice does not end")

    def _run(self, command):
        result = run("recover", *command)
        output, advised = result.output, commands_in(result.output)
        print(f"$ kvnode recover {shlex.join(command)}\n{output}exit code {result.exit_code}\n")
        assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
        self.undone.append(_undone(command))
        self._has_written |= "\nRecovered " in output
        if "--include-cache" not in command and re.search(
            f"declared as cache.*{re.escape(self.app.key('job'))}", output
        ):
            advised = [[*command, "--include-cache"]]
        elif unused := re.search("--to-branch '(.*)' matches none", output):
            advised = [[word for word in command if word != f"--to-branch={unused[1]}"]]
        elif "cannot settle" in output:
            advised = self._choose(command, output, advised)
        elif result.exit_code == 2:
            advised = [[*self.random.choice(advised), "--yes"]]
        else:
            self.complaints += result.stderr * bool(result.exit_code)
            self.has_accepted_repeats |= "like the application's own removals" in output
            for words in map(shlex.split, re.findall("^  kvnode branch (.*)", output, re.MULTILINE)):
                if words[-1] not in self.branches:
                    branch = self.app.tools.branch(*words, db=self.app.db, decode_responses=True)
                    self.branches[words[-1]] = self._stack.enter_context(branch)
        self._pending[:0] = [each for each in advised if not ("--again" in each and each in self._done_again)]
        self._done_again += [command] * (result.exit_code != 2)

    def _choose(self, command, output, advised):
        app, offers = self.app, dict(zip(re.findall("^(If .*):$", output, re.MULTILINE), advised, strict=True))
        write, leave_out, both, all_keys = (
            [each for text, each in offers.items() if words in text]
            for words in ("write anyway", "leave them out", "also undo", "all keys")
        )
        restarted = "".join(re.findall(r"^    .* was \d+, and then", output, re.MULTILINE))
        if any(quoted(app.counter_key(kind).encode()) in restarted for kind in ("job", "user")):
            self.complaints += output * self._has_written  # The ids have restarted between two commands.
            starts = *map(app.key, ("job", "user", "payloads", "numbers", "todo", "later", "doing")), "highest_"
            is_tried = any(word.startswith("--to-branch") for word in command)
            if is_tried or self.random.random() < 0.5:
                return all_keys
            return [[*command, *(f"--to-branch={start}*" for start in starts)]]
        if harmless := [*filter(self._keeps_mistake, leave_out)]:
            return harmless[:1]
        added = [seq for seq in self.mistake.seqs if both and seq in _undone(both[0]) and seq not in self.undone[-1]]
        if added and "--match" not in command:
            return both
        if "name data" in output and self._pending and (option := _undone(command).option) not in self._postponed:
            self._postponed.add(option)
            self._pending.append(command)
            return []
        return self.random.choice([write, write, all_keys or write])

    def _keeps_mistake(self, command):
        return all(seq in _undone(command) for seq in self.mistake.seqs if seq in self.undone[-1])

    def has_named(self, *keys):
        return any(quoted(key.encode()) in self.complaints for key in keys)


def _undone(command):
    return Undone.parse(command[command.index("--undo") + 1])


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_an_undo_is_right_or_says_what_is_left(monkeypatch, tmp_path, seed):
    with RecoveryTools(monkeypatch, tmp_path, seed=seed) as tools, ExitStack() as stack:
        app = Application(tools, random := Random(seed))
        app.run(60, 30)
        tools.sleep(10)
        for _ in range(20):
            app.produce()
        mistake = Mistake(app)
        print(f"{mistake.kind} at {[*mistake.seqs]}: {app}")
        app.takes_ids = random.random() < 0.7
        app.run(random.choice([0, 5, 30]), 5)
        tools.before_send = lambda: random.random() < 0.03 and app.step()
        operator = Operator(app, mistake, stack)
        operator.undo()
        tools.before_send = lambda: None
        app.takes_ids = True
        app.run(20, 1)

        clients = [app.client, *operator.branches.values()]
        for client in clients:
            app.drain(client)
        check_jobs(app, operator)
        check_users(app, operator, clients)
        check_sessions(app, operator, clients)


def check_jobs(app, operator):
    lacks_data = "with elements that name" in operator.complaints
    for token, key in app.jobs.items():
        is_excused = operator.has_accepted_repeats if app.runs[token] else lacks_data or operator.has_named(key)
        if app.runs[token] != 1 and token not in app.unseen and not is_excused:
            assert operator.has_named(app.counter_key("job")), f"{token} in {key} ran {app.runs[token]} times"


def check_users(app, operator, clients):
    for token, key in app.users.items():
        records = [[*client.hgetall(key).values()] for client in clients]
        assert [token] * 2 in records or operator.has_named(key, app.counter_key("user")), f"{token}: {key} {records}"


def check_sessions(app, operator, clients):
    for key, (token, seq) in app.sessions.items():
        # A logout amid the mistake's deletions is undone too, if the log shows no other or the operator accepts that.
        if key not in app.unseen and not any(seq in undone for undone in operator.undone if token is None):
            live, *old = (client.get(key) for client in clients)
            assert live == token or (live is None and token in old) or operator.has_named(key), f"{key} is {live}"
