"""Runs Raft scenarios: golden files that contain commands and their expected output.

A file is a sequence of blocks. Each block has commands, `---`, the expected output and an empty line. A block without
output has no `---`. `#` starts a comment.

Setup:

    members A B C                  create members with empty disks; options: `window=bytes chunk=bytes` (an entry has
                                   100 bytes)
    members A B C led by A         also start them and elect A in term 1
    disk A: log 1 1 2*3; term 2; vote B; commit 2; non-voter
                                   set A's disk before it starts; `log` lists the terms of its records (`2*3` is one
                                   record with three entries), and `non-voter` takes away its vote
    start A B C | start all        start or restart members, and link all running members
    script plays B C               do not run B and C; show the messages to them, and let the script send theirs
    script plays B C, who elect A  also make A the leader, newly elected by them

Network:

    A -> B  Kind field …           inject a message at B (see notation.py); by default, a Heartbeat has B's checksum and
                                   a LogPosition has the checksum of the record that it names
    settle                         deliver messages until none are left
    deliver [A -> B] [Kind] [2]    deliver only the messages now in flight (or the first two); `*` matches any member
    drop, duplicate, reverse       select messages like `deliver`; `duplicate` moves both copies to the end
    hold [A -> B] [Kind] as NAME   hold messages back until `release NAME`
    partition A | B C              drop all messages between the groups, including those in flight, until `heal`
    unlink A B                     tell both members that their link is down, until `link A B`

Disks:

    disk A holds                   queue A's disk operations without completing them
    disk A completes 2 [unseen]    complete two operations (`unseen`: without notifying A)
    disk A resumes                 complete all queued operations and resume normal operation
    disk A is full [but for 1]     fail record writes (after one more) until `disk A has space`; other operations work
    disk A stalls                  like `holds`, but already for longer than an election timeout
    crash A                        stop A and lose its queued disk operations
    wipe A                         also erase its disk
    tear A 4                       truncate the log on A's disk
    compact A 4                    compact A's log so that it starts after seq 4
    install C A                    reopen C with A's checkpoint
    promote A                      make A a voter that refuses to vote in terms up to its current one

Timers and requests:

    campaign A                     fire only A's election timeout
    win A                          also deliver the election messages, without showing them
    elect A                        like `campaign`, then deliver all resulting messages
    tick A                         run A's timers at the current time
    wait 300ms                     advance time without running timers
    run 300ms                      advance time and run everything that is due, without showing it
    propose A 3                    propose a record with three entries (default: 1)
    read A 2                       start two reads in one turn (default: 1)
    transfer A [for room]          transfer leadership (`for room`: to a member with free disk space; `for speed`: to a
                                   member with a faster disk)
    resign A                       make A step down

Output:

    show A B | show all            print the role, term and log; records before `|` are committed
    quietly COMMAND                run a command without showing messages or disk operations

The invariants in invariants.py are checked after every event. Set REWRITE_SCENARIOS=1 to rewrite the expected output
instead of comparing it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

from kvnode.raft import Options
from kvnode.raft.messages import Heartbeat
from tests.raft.cluster import Cluster, Envelope
from tests.raft.notation import Record, parse_message


def run_script(text: str) -> str:
    """Run a scenario and return its text with the actual output in place of the expected output."""
    interpreter = Interpreter()
    blocks = []
    for commands in _blocks(text):
        if not any(map(_is_command, commands)):
            blocks.append("\n".join(commands))
            continue
        trace: list[str] = []
        for command in filter(_is_command, commands):
            try:
                trace += interpreter.do(command)
            except Exception as error:
                error.add_note(f"at the command: {command}\nafter: " + "\n       ".join(interpreter.unread() or trace))
                raise
        blocks.append("\n".join([*commands, "---", *trace] if trace else commands))
    return "\n\n".join(blocks) + "\n"


def run_file(path: Path, *, rewrite: bool) -> tuple[str, str]:
    """Run a scenario file and return its expected and actual text."""
    expected = path.read_text()
    actual = run_script(expected)
    if rewrite:
        path.write_text(actual)
    return expected, actual


def _is_command(line: str) -> bool:
    return not line.startswith("#")


def _blocks(text: str) -> Iterator[list[str]]:
    """Yield the commands and comments of each block."""
    for block in re.split(r"\n\s*\n", text.strip()):
        lines = [line.rstrip() for line in block.split("\n")]
        yield lines[: lines.index("---")] if "---" in lines else lines


class Interpreter:
    """Runs a scenario's commands on its cluster."""

    def __init__(self) -> None:
        self.cluster: Cluster
        self._lines_read = 0

    def unread(self) -> list[str]:
        return self.cluster.trace[self._lines_read :] if hasattr(self, "cluster") else []

    def do(self, line: str) -> list[str]:
        """Run one command and return its output."""
        verb, _, rest = line.strip().partition(" ")
        is_quiet = verb == "quietly"
        if is_quiet:
            verb, _, rest = rest.partition(" ")
        if verb != "members":
            self.cluster.is_quiet = is_quiet
        if rest.startswith("-> "):
            self._receive(verb, rest)
        else:
            command = COMMANDS.get(verb)
            if command is None:
                raise ValueError(f"no such command: {verb}")
            command(self, rest.split())
        actual = self.unread()
        self._lines_read = len(self.cluster.trace)
        return actual

    # Members and disks

    def members(self, words: list[str]) -> None:
        given = dict(word.split("=") for word in words if "=" in word)
        options = Options(
            window_bytes=int(given.get("window", 4 * 1024 * 1024)),
            chunk_bytes=int(given.get("chunk", 256 * 1024)),
        )
        names = words[: words.index("led")] if "led" in words else words
        self.cluster = Cluster([name for name in names if "=" not in name], options)
        self._lines_read = 0
        if "led" in words:
            self.start(["all"])
            self.elect(words[-1:])
            self.cluster.run(self.cluster.now_ms + 20)
            self.cluster.trace.clear()

    def disk(self, words: list[str]) -> None:
        name = words[0].removesuffix(":")
        disk = self.cluster.members[name].disk
        if words[1] == "holds":
            disk.is_held = True
        elif words[1] == "stalls":
            disk.is_held = True
            self.cluster.members[name].raft.is_disk_stalled = True
        elif words[1:3] == ["is", "full"]:
            self.cluster.set_disk_space(name, int(words[-1]) if len(words) > 3 else 0)
        elif words[1:] == ["has", "space"]:
            self.cluster.set_disk_space(name, None)
        elif words[1] == "completes":
            for _ in range(int(words[2])):
                self.cluster.finish_op(name, unseen=words[3:] == ["unseen"])
        elif words[1:] == ["resumes"]:
            self.cluster.members[name].raft.is_disk_stalled = False
            while disk.queue:
                self.cluster.finish_op(name)
            disk.is_held = False
        else:
            self._preload_disk(name, " ".join(words[1:]))

    def _preload_disk(self, name: str, text: str) -> None:
        disk = self.cluster.members[name].disk
        term, vote = disk.hard_state
        for part in text.split(";"):
            word, *values = part.split()
            if word == "log":
                disk.records = list(_log(values))
                term = max(term, disk.records[-1].term if disk.records else 0)
            elif word == "term":
                term = int(values[0])
            elif word == "vote":
                vote = values[0]
            elif word == "commit":
                disk.commit_seq = int(values[0])
            elif word == "non-voter":
                disk.may_vote = False
            else:
                raise ValueError(f"a disk has no {part!r}")
        disk.hard_state = (term, vote)

    def _all(self, words: list[str]) -> list[str]:
        return list(self.cluster.members) if words == ["all"] else words

    def start(self, words: list[str]) -> None:
        for name in self._all(words):
            self.cluster.start(name)

    def script(self, words: list[str]) -> None:
        *scripted, candidate = [word.rstrip(",") for word in words[1:] if word not in ("who", "elect")]
        if "elect" not in words:
            scripted, candidate = [*scripted, candidate], ""
        for name in scripted:
            member = self.cluster.members[name]
            member.is_scripted = True
            for other in self.cluster.members.values():
                if other.is_running:
                    self.cluster.link(other.id, name, up=True)
        if candidate:
            self.campaign([candidate])
            term = self.cluster.members[candidate].raft.term + 1
            for kind in ("PreVoteReply", "VoteReply"):
                for name in scripted:
                    self._receive(name, f"-> {candidate} {kind} term={term} granted")
            self.cluster.trace.clear()

    def crash(self, words: list[str]) -> None:
        for name in self._all(words):
            self.cluster.crash(name)

    def wipe(self, words: list[str]) -> None:
        for name in words:
            self.cluster.crash(name)
            disk = self.cluster.members[name].disk
            disk.records, disk.hard_state, disk.may_vote, disk.commit_seq = [], (0, None), False, 0

    def tear(self, words: list[str]) -> None:
        disk = self.cluster.members[words[0]].disk
        disk.records = [record for record in disk.records if record.last_seq <= int(words[1])]

    def compact(self, words: list[str]) -> None:
        name, seq = words[0], int(words[1])
        self.cluster.members[name].disk.base_seq = seq
        self.cluster.event(name, lambda raft: raft.compact(seq))

    def install(self, words: list[str]) -> None:
        receiver, source = (self.cluster.members[name].disk for name in words)
        self.cluster.crash(words[0])
        covered = [record for record in source.records if record.last_seq <= source.base_seq]
        if covered[-1] not in receiver.records:
            receiver.records = covered
        receiver.base_seq = source.base_seq
        self.cluster.start(words[0])

    def promote(self, words: list[str]) -> None:
        member = self.cluster.members[words[0]]
        self.cluster.event(member.id, lambda raft: raft.refuse_votes_through(raft.term))
        member.disk.may_vote = True
        self.cluster.event(member.id, lambda raft: raft.grant_right_to_vote())

    # Messages

    def _receive(self, sender: str, rest: str) -> None:
        _, receiver, text = rest.split(maxsplit=2)
        message = parse_message(text, self.cluster.invariants.checksums)
        if isinstance(message, Heartbeat) and not message.checksum:
            index = self.cluster.members[receiver].raft.index
            is_there = index.ends_at(message.commit_seq)
            message = replace(message, checksum=index.checksum_at(message.commit_seq) if is_there else 0)
        self.cluster.event(receiver, lambda raft: raft.step(sender, message, self.cluster.now_ms))

    def _pick(self, words: list[str]) -> list[Envelope]:
        """Remove and return the messages in flight that match `[A -> B] [Kind] [number]`."""
        sender = receiver = kind = None
        number = len(self.cluster.network)
        if words and words[-1].isdigit():
            *words, last = words
            number = int(last)
        if "->" in words:
            sender, _, receiver, *words = words
        if words:
            (kind,) = words
        network = self.cluster.network
        picked: list[Envelope] = []
        left: list[Envelope] = []
        for envelope in network:
            matches = (
                len(picked) < number
                and sender in (None, "*", envelope.sender)
                and receiver in (None, "*", envelope.to)
                and kind in (None, type(envelope.message).__name__)
            )
            (picked if matches else left).append(envelope)
        self.cluster.network = left
        if not picked:
            raise ValueError(f"no message matches; in flight: {'; '.join(map(str, network)) or 'nothing'}")
        return picked

    def settle(self, words: list[str]) -> None:
        self.cluster.settle()

    def deliver(self, words: list[str]) -> None:
        for envelope in self._pick(words):
            self.cluster.deliver(envelope)

    def drop(self, words: list[str]) -> None:
        self._pick(words)

    def duplicate(self, words: list[str]) -> None:
        picked = self._pick(words)
        self.cluster.network += [*picked, *picked]

    def reverse(self, words: list[str]) -> None:
        picked = self._pick(words)
        self.cluster.network += reversed(picked)

    def hold(self, words: list[str]) -> None:
        self.cluster.held[words[-1]] = self._pick(words[:-2])

    def release(self, words: list[str]) -> None:
        self.cluster.network = self.cluster.held.pop(words[0]) + self.cluster.network

    def partition(self, words: list[str]) -> None:
        groups = [group.split() for group in " ".join(words).split("|")]
        cluster = self.cluster
        cluster.blocked_pairs = {
            (one, other)
            for group in groups
            for one in group
            for others in groups
            for other in others
            if others is not group
        }
        cluster.network = [
            envelope for envelope in cluster.network if (envelope.sender, envelope.to) not in cluster.blocked_pairs
        ]

    def heal(self, words: list[str]) -> None:
        self.cluster.blocked_pairs = set()

    def link(self, words: list[str]) -> None:
        self.cluster.link(words[0], words[1], up=True)

    def unlink(self, words: list[str]) -> None:
        self.cluster.link(words[0], words[1], up=False)

    # Timers and requests

    def campaign(self, words: list[str]) -> None:
        cluster = self.cluster
        cluster.now_ms = max(cluster.now_ms, cluster.members[words[0]].raft.deadline_ms())
        cluster.tick(words[0])

    def elect(self, words: list[str]) -> None:
        self.cluster.is_quiet = True
        self.campaign(words)
        self.cluster.settle()

    def win(self, words: list[str]) -> None:
        self.cluster.is_quiet = True
        self.campaign(words)
        for kind in ("PreVoteRequest", "PreVoteReply", "VoteRequest", "VoteReply"):
            self.deliver([kind])

    def tick(self, words: list[str]) -> None:
        for name in self._all(words):
            self.cluster.tick(name)

    def wait(self, words: list[str]) -> None:
        self.cluster.now_ms += _milliseconds(words[0])

    def run(self, words: list[str]) -> None:
        self.cluster.is_quiet = True
        self.cluster.run(self.cluster.now_ms + _milliseconds(words[0]))

    def propose(self, words: list[str]) -> None:
        member = self.cluster.members[words[0]]
        entries = int(words[1]) if len(words) > 1 else 1
        self.cluster.event(member.id, lambda raft: raft.propose(self.cluster.next_record(member, entries)))

    def read(self, words: list[str]) -> None:
        name, times = words[0], int(words[1]) if len(words) > 1 else 1
        cluster = self.cluster

        def ask(raft: object) -> None:
            for _ in range(times):
                ticket = cluster.members[name].raft.read()
                if ticket is None:
                    cluster.emit(f"{name} cannot read: no leader is ready")
                else:
                    cluster.invariants.on_read(name, ticket)
                    cluster.emit(f"{name} reads with ticket {ticket}")

        cluster.event(name, ask)

    def transfer(self, words: list[str]) -> None:
        cluster, name = self.cluster, words[0]
        why = {f"for_{words[2]}": True} if len(words) > 1 else {}
        cluster.event(
            name, lambda raft: cluster.emit(f"{name} transfers leadership to {raft.transfer(**why) or 'nobody'}")
        )

    def resign(self, words: list[str]) -> None:
        self.cluster.event(words[0], lambda raft: raft.step_down())

    def show(self, words: list[str]) -> None:
        for name in self._all(words):
            self.cluster.show(name)


COMMANDS: dict[str, Callable[[Interpreter, list[str]], None]] = {
    name: command
    for name, command in vars(Interpreter).items()
    if not name.startswith("_") and name not in ("do", "unread")
}


def _milliseconds(word: str) -> float:
    return float(word.removesuffix("ms"))


def _log(terms: list[str]) -> Iterator[Record]:
    """Yield a record for each term. `2*3` is a record of term 2 with three entries."""
    seq = checksum = 0
    for word in terms:
        term, _, entries = word.partition("*")
        record = Record(seq + 1, seq + int(entries or 1), int(term), checksum)
        yield record
        seq, checksum = record.last_seq, record.checksum
