"""The servers of a site (site.py): a small_cluster whose nodes boot from a kvnode.toml and a real data directory.

The nodes need not be of one cluster. Each dials the servers that its own settings and log name. The links carry the
names of the members' certificates, but no TLS.
"""

import os
import shutil
from math import inf
from random import Random
from unittest.mock import patch

from kvnode.access.rules import parse_users
from kvnode.access.state import Access
from kvnode.access.users import OPEN, Users
from kvnode.config.config import Member, load
from kvnode.config.members import MEMBER_URI
from kvnode.log.errors import LogError
from kvnode.node.peers.links import Removed
from kvnode.runtime.disk import opening
from kvnode.runtime.peers.dialing import DIAL_AGAIN_S
from tests.support.small_cluster import Client, Cluster, Host

TLS_FIELDS = {"protected": 1, "tls": 1, "tls_clients": "required", "tls_peers": "required"}


class Server(Host):
    """A machine whose files are in `home`. `why_stopped` also has the message of a node that refused to start."""

    def __init__(self, network, id):
        super().__init__(network, id, may_vote=False)
        self.home = network.data / id
        self.config_file = self.home / "etc/kvnode.toml"
        self.directory = self.home / "kvnode-data" / id
        self.seen_as = network.member(id).peer_address, (MEMBER_URI + id,)

    def load_config(self):
        with patch.dict(os.environ, HOME=str(self.home)):
            return load(self.cluster.settings | self.settings, {}, self.config_file)

    def start(self):
        """Like `systemctl start`, this leaves a running node alone."""
        if self.machine is not None:
            return
        self.life += 1
        self.is_removed, self.why_stopped = False, ""
        config = self.config = self.load_config()
        self.members, self.cluster_name = config.members, config.cluster_name
        users = parse_users(self.config_file.with_name("users.acl").read_bytes())
        self.access = Access(Users(OPEN.by_name | users, is_default_implicit=False), runtime_fields=TLS_FIELDS.items)
        random = Random(f"{self.cluster.seed} {self.id} {self.life}")
        try:
            opening._refuse_outdated(config)
            opening._refuse_unfinished_restore(config)
            self.open(config, self.cluster.log_options, random, self.now_ms, self.wall_ms)
        except (opening.StartError, LogError) as error:
            self.why_stopped = str(error)
        except Removed:
            self.is_removed = True
            self.log.close()
        else:
            self.cluster.dial_soon()
            self.turn()

    def stop_itself(self, error):
        opening.mark_outdated(self.config, error)
        super().stop_itself(error)

    def receive_folder(self, folder, *, overwrites):
        """Copy as push.sh does. Of the new settings, a running node takes only `join`."""
        held = [] if overwrites or not self._differs_by_restore(folder) else ["kvnode.toml*"]
        shutil.copytree(folder, self.config_file.parent, ignore=shutil.ignore_patterns(*held), dirs_exist_ok=True)
        if self.node and (join := self.load_config().join) in ("", self.cluster_id):
            self.node.config.update(join=join)

    def _differs_by_restore(self, folder):
        if not self.config_file.exists():
            return False
        own_folder = self.config_file.parent
        own, new = (
            f"kvnode.toml.before-{load({}, {}, each / 'kvnode.toml').cluster_name}" for each in (own_folder, folder)
        )
        is_ahead = (own_folder / own).exists() and not (folder / own).exists()
        return own != new and ((folder / new).exists() or is_ahead)

    def admin_client(self):
        client = Client(self)
        password = self.config_file.with_name("admin.password").read_text()
        assert client.ask(f"AUTH admin {password}") == b"OK"
        return client


class Network(Cluster):
    """Servers with one letter as their id. A is at 10.0.0.1:3000, B at 10.0.0.2:3000, and so on."""

    def __init__(self, directory, seed, **settings):
        self.seed = seed
        self._dial_due_ms = -inf
        super().__init__("", data=directory, **settings)

    def member(self, member_id):
        host = f"10.0.0.{ord(member_id) - ord('A') + 1}"
        return Member(member_id, host, 3000, host, 13000)

    def server(self, id):
        if id not in self.hosts:
            self.hosts[id] = Server(self, id)
        return self.hosts[id]

    def dial_soon(self):
        self.needs_redial, self._dial_due_ms = True, -inf

    def _dial(self):
        """Nodes of different clusters refuse each other for as long as they run, so they pause as real ones do."""
        self.needs_redial = True
        if self.now_ms >= self._dial_due_ms:
            self._dial_due_ms = self.now_ms + 1000 * DIAL_AGAIN_S[-1]
            super()._dial()
