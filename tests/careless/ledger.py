"""The client's acknowledged writes, and which of them the tools have reported as left out.

Every write has its own key, such as <w0017>, or <s0017> in a clone. It appears verbatim in logs, checkpoints, archives
and restore files, so `keys_in` shows what a file holds without any of kvnode's readers.
"""

import re
from collections import defaultdict
from dataclasses import dataclass
from itertools import count

VALUE = "v" * 400
"""Ten writes fill a segment."""


class Violation(AssertionError):
    """A check has failed. The message starts with its name."""


def require(condition, check, text):
    if not condition:
        raise Violation(f"{check}: {text}")


def keys_in(path):
    files = [path] if path.is_file() else [each for each in path.rglob("*") if each.is_file()]
    return {key.decode() for file in files for key in re.findall(rb"<[ws][0-9]{4}>", file.read_bytes())}


def identity_of(server):
    return server.node.compatibility.identity if server.node else ""


def leaders(site):
    return [server for server in site.servers.values() if server.node and server.node.raft.leading]


@dataclass(frozen=True)
class Write:
    identity: str
    seq: int


class Ledger:
    """A restore is known by the identity of the cluster that it creates. A report counts only for its own restore."""

    def __init__(self):
        self.writes = {}  # key -> Write, for those that production has acknowledged
        self.reported = defaultdict(set)  # identity -> the keys that this restore was said to leave out
        self.given_up = set()  # the keys that were reported for a restore whose cluster has served
        self.retired = set()  # the keys that an old member has reported when it stopped
        self.served = set()  # identities
        self.destroyed = set()  # the keys whose last copy was lost with a disk
        self._numbers = count(1)

    def write(self, server, *, is_clone=False):
        """Try one write, and return whether it is acknowledged. No time passes."""
        key, identity = f"<{'s' if is_clone else 'w'}{next(self._numbers):04}>", identity_of(server)
        client = server.admin_client().send("CLIENT REPLYSEQ ON", f"SET {key} {VALUE}")
        server.cluster.settle()
        client.close()
        match client.replies:
            case [_, [int(seq), b"OK"]]:
                if not is_clone:
                    self.writes[key] = Write(identity, seq)
                return True
        return False

    def note_leader(self, server):
        """If a restore has brought writes back, the next one must report them again."""
        if (identity := identity_of(server)) not in self.served:
            self.served.add(identity)
            returned = keys_in(server.directory)
            self.given_up = (self.given_up | self.reported[identity]) - returned
            self.retired -= returned

    def report(self, identity, keys):
        self.reported[identity] |= keys
        if identity in self.served:
            self.given_up |= keys

    def between(self, keys, first_seq, last_seq):
        return {key for key in keys & self.writes.keys() if first_seq <= self.writes[key].seq <= last_seq}

    def unreported(self, identity, keys):
        return (keys & self.writes.keys()) - self.reported[identity] - self.given_up - self.retired

    def describe(self, keys):
        seqs = defaultdict(list)
        for key in sorted(keys):
            seqs[self.writes[key].identity].append(self.writes[key].seq)
        return ", ".join(f"seqs {each} of the cluster {identity:.8}" for identity, each in seqs.items())
