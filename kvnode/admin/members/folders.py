"""Keeps the folders that `kvnode init` wrote in step with the members: each has a folder, and no other node has.

A folder's member list may go out of date, because a node finds the current members in its log. The list is rewritten
only if it names no other member, as that of a sole founder does.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path

from kvclient.cluster.node_info import Roster
from kvclient.identity import IDENTITY_VARIABLE
from kvnode.admin.cluster.survey import members_of
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.installation import editing, push_script
from kvnode.admin.installation.creating import member_text
from kvnode.admin.installation.instructions import has_own_servers, push_command, shell_path, start_commands
from kvnode.admin.installation.issuing import member_hosts, read_summaries, write_certificate
from kvnode.admin.installation.layout import CONFIG, NODE_CERT, NODE_KEY, USERS, Layout, NodeFolder, folder_name
from kvnode.admin.installation.lineage import id_of
from kvnode.admin.installation.secret_files import write_files
from kvnode.admin.reporter import Reporter
from kvnode.config.config import Config, load
from kvnode.config.members import Address, ConfigError, Member, is_loopback, parse_address
from kvnode.config.memory import auto_maxmemory, machine_of
from kvnode.config.parsing import MIB, decode_file

_WILDCARDS = "0.0.0.0", "::"


@dataclass(frozen=True, slots=True)
class Folders:
    """The folders that `kvnode init` wrote, as a change of members edits them.

    `hosts` and `days` are for a new member's certificate."""

    root: Path
    reporter: Reporter
    say: Callable[[str], None]
    hosts: Sequence[str]
    days: int

    @property
    def _layout(self) -> Layout:
        return Layout(self.root)

    def has(self, id: str) -> bool:
        return self._folder(id).config.exists()

    def prepare(
        self, roster: Roster, new: Member, members: Sequence[Member], gone: str, needing_join: Sequence[str] = ()
    ) -> str:
        """Write the new node's folder with the list `members`, and return how to start it. `gone` is a dead member.

        Only the folders of `needing_join` change too."""
        configs, folder = self._configs(), self._folder(new.id)
        own = [config for config in _of_members(configs, roster) if config.id != new.id]
        if not own:
            raise Refusal(
                f"{self.root} has no folder of a member of this cluster; pass the right one with --folders. If a "
                "restore is prepared there, first finish it, or run `kvnode restore --undo`"
            )
        earlier = configs.get(new.id)
        if self.has(new.id) and (earlier is None or earlier.join != roster.cluster_id):
            raise Refusal(f"{folder.path} is invalid or belongs to another cluster; move it away, or choose another id")
        member_hosts([new.host, new.peer_host, *self.hosts])  # It refuses a host before anything is written.
        staying = [config for config in own if config.id != gone] or own
        _check_ports(staying[0], new, members)
        users = self._current_users(own)
        if earlier is None:
            write_files(self._new_files(staying, new, members, roster.cluster_id))
            self.say(f"Wrote {folder.path}, with the settings of {staying[0].id}.")
        self._issue(own, new)
        if users is not None:
            write_files({folder.users: users}, replace=[folder.users])
        changed = push_script.install(self.root)
        changed += self._stop_pushing(gone, editing.SUSPENDED) if gone else []
        if earlier is not None:
            changed += self._correct(earlier, new, members, staying)
        push = partial(editing.with_push, new=new, others=[config.me for config in staying])
        changed += self._edit_script(push, f"make it copy {folder.path.name} to {new.host}")
        joining = [config.id for config in staying if config.id in {*needing_join} & {each.id for each in members}]
        for id in joining:
            join = partial(editing.with_settings, values={"join": roster.cluster_id})
            changed += self._edit(self._folder(id).config, join, f'set join = "{roster.cluster_id}"')
        if dead := [config for config in own if config not in staying]:
            changed += self._set_nodes([config.me for config in staying], [config.me for config in dead])
        self._report(changed)
        if dead:  # Safety: push.sh must not copy its files, because `new` may have its server.
            self._retire(dead, [*staying, *self._configs(new.id).values()])
            self.say(f"Until {gone} is removed, `kvnode member remove {new.id}` cancels this and restores its folder.")
        command = self._push_command([new, *(each.me for each in staying)], [*joining, new.id])
        return start_commands(self.root, [new], command)

    def update(self, roster: Roster, down: Sequence[str] = (), abandoned: str = "") -> None:
        """Update env.sh, and rename the folders of removed members and of `abandoned`, which may still be leaving."""
        configs = self._configs()
        former = [config for id, config in configs.items() if id in (*roster.removed, abandoned)]
        self._bring_back(roster, [config for config in configs.values() if config not in former], abandoned)
        own = [config for config in _of_members(self._configs(), roster) if config.id != abandoned]
        if not own:
            self.reporter.warn(f"{self.root} has no folder of a member of this cluster, so it was not updated")
            return
        gone = [config.me for config in former]
        gone += [each for one in own for each in one.members if each.id in roster.removed]
        members = [member for member in members_of(roster) if member.id != abandoned]
        changed = self._set_nodes(members, gone)
        if identity := roster.cluster_identity:
            pin = partial(editing.with_identity, identity=identity)
            advice = f"if this is the right cluster, set {IDENTITY_VARIABLE}={identity}"
            changed += self._edit(self._layout.operator.environment, pin, advice)
        for config in own:
            resume = partial(editing.with_push_resumed, id=config.id, is_down=config.id in down)
            changed += self._edit_script(resume, f"if {config.id} returns, uncomment its line")
        for config in former:
            changed += self._stop_pushing(config.id, editing.SUSPENDED if config.id in roster.voters else "# ")
        listing = [config.id for config in own if self._list_members(config, members)]
        self._report(changed + [self._folder(id).config for id in listing])
        if listing and not all(is_loopback(member.host) for member in members):
            how = self._push_command(members, listing) or "# Copy the file to its machine in your own way."
            self.say(f"The kvnode.toml of {', '.join(listing)} has a new member list for the next start:\n  {how}")
        self._retire(former, own)

    def _rotation_steps(self, own: Sequence[Config], removed: str) -> str:
        """Say how to rotate the admin's password, which a removed member has.

        The machine may have the password even if the folder here has not, because push.sh deletes nothing."""
        operator = self._layout.operator
        master, name = operator.users, operator.password.name
        users, password = shell_path(master), shell_path(operator.password)
        folders = [self._folder(config.id) for config in own]
        copies = [f"cp {users} {shell_path(folder.path)}" for folder in folders]
        if push := self._push_command([config.me for config in own]):
            copies.append(f"{push}  # Or copy these folders in your own way.")
        elif not all(is_loopback(config.me.host) for config in own):
            copies.append("# Now copy these folders to their machines.")
        rotate = f"kvnode user rotate admin --acl-file {users}"
        first = [f"{rotate} --save-password {password}"]
        first += [f"cp {password} {shell_path(folder.path)}" for folder in folders if folder.password.exists()]
        files = self._users_files(own)
        if files and (master not in files or _read(master) != _read(files[0])):
            first.insert(0, f"cp {shell_path(files[0])} {users}  # This copy has the newest users.")
        why = f"Any {name} in the folder or on the machine of {removed} still works until you rotate it:"
        then = "Once every client of the user admin has the new password, revoke the old one:"
        return "\n  ".join([why, *first, *copies]) + "\n" + "\n  ".join([then, f"{rotate} --finish", *copies])

    def _push_command(self, members: Sequence[Member], ids: Sequence[str] = ()) -> str:
        """Return "" unless push.sh serves these members."""
        if not (script := self._layout.push_script).exists():
            return ""
        if push_script.finds_folders(text := os.fsdecode(_read(script))):
            return push_command(self.root, ids) if has_own_servers(members) else ""
        return push_command(self.root) if all(editing.is_pushed(text, id) for id in ids) else ""

    def _folder(self, id: str) -> NodeFolder:
        return self._layout.node(id)

    def _configs(self, id: str = "*") -> dict[str, Config]:
        configs = {}
        for folder in self._layout.nodes(id):
            try:
                config = folder.load()
            except (ConfigError, OSError) as error:
                self.reporter.warn(f"skipping {folder.path}: {error}")
            else:
                if folder.path == self._folder(config.id).path:
                    configs[config.id] = config
        return configs

    # The new folder

    def _new_files(
        self, others: Sequence[Config], new: Member, members: Sequence[Member], join: str
    ) -> dict[Path, bytes]:
        source, folder = self._folder(others[0].id), self._folder(new.id)
        try:
            text = decode_file(_read(source.config))
            settings = _own_settings(others, new, str(tomllib.loads(text).get("data", ""))) | {"join": join}
            settings |= _same_memory_limit(others[0], new, members)
            text = editing.with_settings(editing.with_members(text, members), settings)
        except (ValueError, ConfigError) as error:
            raise Refusal(f"cannot adapt {source.config}: {error}; write its `cluster` as one string") from None
        shared = [source.password.name, others[0].tls_ca_file, others[0].password_file, others[0].acl_file]
        names = [Path(path).name for path in shared if (source.path / Path(path).name).is_file()]
        files = {folder.path / name: _read(source.path / name) for name in names if not (folder.path / name).exists()}
        return files | {folder.config: _encode_like(source.config, text)}

    def _users_files(self, own: Sequence[Config]) -> list[Path]:
        """Return the ACL files, newest first. The operator's is the one to edit, but a node's may have been edited."""
        master = self._layout.operator.users
        files = [path for path in (master, *(self._folder(config.id).users for config in own)) if path.exists()]
        return sorted(files, key=lambda path: path.stat().st_mtime_ns, reverse=True)

    def _current_users(self, own: Sequence[Config]) -> bytes | None:
        if not (files := self._users_files(own)):
            return None
        newest = files[0]
        if len(set(map(_read, files))) > 1:
            self.reporter.warn(f"the copies of {USERS} differ, so the new node gets the newest, {newest}")
        return _read(newest)

    def _issue(self, own: Sequence[Config], new: Member) -> None:
        """Issue the new node's certificate, unless it has one for its hosts.

        The certificate also gets the hosts that all others share, such as the name of a load balancer."""
        folder, hosts = self._folder(new.id), [new.host, new.peer_host, *self.hosts]
        if {host.lower() for host in hosts} <= _certified_hosts(folder):
            return
        shared = set.intersection(*(_certified_hosts(self._folder(config.id)) for config in own))
        hosts += sorted(shared - {host.lower() for config in own for host in (config.me.host, config.me.peer_host)})
        ca_folder = self._layout.operator.path
        try:
            write_certificate(
                ca_folder, folder.path, member=new.id, hosts=hosts, client=None, replace=True, days=self.days
            )
        except Refusal as error:
            options = " ".join(f"--host {host}" for host in dict.fromkeys(hosts))
            raise Refusal(
                f"{error}. If the CA is elsewhere, run `kvnode cert issue --ca CA_FOLDER --member {new.id} {options} "
                f"--out {shell_path(folder.path)} --replace`, and repeat this command"
            ) from None

    # Existing files

    def _correct(self, earlier: Config, new: Member, members: Sequence[Member], others: Sequence[Config]) -> list[Path]:
        """Follow a repeated command. The folder keeps its addresses of other members, because these may be proxies."""
        listed = {member.id: member for member in earlier.peers}
        wanted = [listed.get(member.id, member) for member in members]
        settings = _own_settings(others, new, "") if earlier.me != new else {}
        changed = self._stop_pushing(new.id) if earlier.me.host != new.host else []
        if earlier.me != new:
            changed += self._set_nodes([config.me for config in others], [earlier.me])
        return changed + self._write_members(new.id, wanted, settings)

    def _list_members(self, config: Config, members: Sequence[Member]) -> list[Path]:
        """Write the members into a file that names none but its own. Without `join`, that would change the cluster id.

        Safety: a founder on a copy of its first data directory then waits for them, instead of serving alone."""
        if not config.join or {peer.id for peer in config.peers} & {member.id for member in members}:
            return []
        wanted = [config.me if member.id == config.id else member for member in members]
        return self._write_members(config.id, wanted, _same_memory_limit(config, config.me, wanted))

    def _write_members(self, id: str, members: Sequence[Member], settings: dict[str, str]) -> list[Path]:
        return self._edit(
            self._folder(id).config,
            lambda text: editing.with_settings(editing.with_members(text, members), settings),
            f'set cluster = "{",".join(map(member_text, members))}"',
        )

    def _set_nodes(self, members: Sequence[Member], gone: Sequence[Member]) -> list[Path]:
        current = [member.client_address for member in members]
        nodes = partial(editing.with_nodes, current=current, former=[member.client_address for member in gone])
        return self._edit(self._layout.operator.environment, nodes, f"set KVCLIENT_NODES={','.join(current)}")

    def _stop_pushing(self, id: str, prefix: str = "# ") -> list[Path]:
        advice = f"make sure that it no longer copies {folder_name(id)}"
        return self._edit_script(partial(editing.without_push, id=id, prefix=prefix), advice)

    def _edit_script(self, edit: Callable[[str], str], advice: str) -> list[Path]:
        """Edit a custom push.sh. Only a push.sh that the operator wrote has a line for each member."""
        script = self._layout.push_script
        return self._edit(script, lambda text: text if push_script.finds_folders(text) else edit(text), advice)

    def _edit(self, path: Path, edit: Callable[[str], str], advice: str) -> list[Path]:
        """Return the path in a list if the file has changed."""
        if not path.exists():
            return []
        try:
            before = decode_file(_read(path))
            after = edit(before)
        except (ValueError, ConfigError) as error:
            self.reporter.warn(f"cannot update {path} ({error}); {advice}")
            return []
        if after == before:
            return []
        write_files({path: _encode_like(path, after)}, replace=[path])
        return [path]

    def _retire(self, former: Sequence[Config], staying: Sequence[Config]) -> None:
        """Rename the folders of former members.

        Commands for `node-*` must no longer renew their certificates or give them new passwords."""
        for config in former:
            self._rename(self._folder(config.id).path, self._layout.unused_removed_path(config.id))
        if former:
            self.say(self._rotation_steps(staying, ", ".join(config.id for config in former)))

    def _bring_back(self, roster: Roster, others: Sequence[Config], leaving: str) -> None:
        """Give a member its folder again once its replacement is canceled."""
        taken = {config.me.client_address for config in others}
        for member in members_of(roster):
            folder = self._folder(member.id).path
            if member.id == leaving or member.client_address in taken:
                continue
            for removed in self._layout.removed_nodes(f"{member.id}*"):
                with suppress(ConfigError):
                    config = removed.load()
                    if config.id == member.id and _of_members({config.id: config}, roster) and not folder.exists():
                        self._rename(removed.path, folder)

    def _rename(self, folder: Path, target: Path) -> None:
        try:
            folder.rename(target)
        except OSError as error:
            raise Failure(f"cannot rename {folder}: {error.strerror}") from None
        self.say(f"Renamed {folder} to {target.name}.")

    def _report(self, changed: Sequence[Path]) -> None:
        if changed:
            self.say(f"Updated {', '.join(str(path.relative_to(self.root)) for path in sorted(set(changed)))}.")


def _of_members(configs: dict[str, Config], roster: Roster) -> list[Config]:
    """Return the settings of those folders that belong to the roster's members.

    Safety: The folder of another cluster must not get this one's `join`."""
    own = [configs[member.id] for member in members_of(roster) if member.id in configs]
    return [each for each in own if id_of(each) == roster.cluster_id]


def _check_ports(model: Config, new: Member, members: Sequence[Member]) -> None:
    options = {"id": new.id, "cluster": ",".join(map(str, members))}
    try:
        load(options | {"sentinel_port_offset": model.sentinel_port_offset}, {})
    except ConfigError as error:
        raise Refusal(f"{error}; choose another port") from None


def _own_settings(others: Sequence[Config], new: Member, data: str) -> dict[str, str]:
    """Return the settings in which the new node differs from the first of `others`, whose file has `data`."""
    model = others[0]
    neighbors = [each for each in others if machine_of(each.me.host) == machine_of(new.host)]
    settings = {"id": new.id, "tls_cert_file": NODE_CERT, "tls_key_file": NODE_KEY}
    if Path(data).name == model.id:
        settings["data"] = str(Path(data).with_name(new.id))
    elif data and neighbors:
        settings["data"] = f"{Path(data)}-{new.id}"
    if model.listen not in ("", *_WILDCARDS):
        settings["listen"] = ""
    if model.gone_members:
        settings["gone_members"] = ""
    if model.http:
        host, first = parse_address(model.http)
        taken = {parse_address(each.http).port for each in neighbors if each.http}
        taken |= {port for each in (new, *(one.me for one in neighbors)) for port in (each.client_port, each.peer_port)}
        port = next(port for port in count(first) if port not in taken)
        settings["http"] = str(Address(host if host in _WILDCARDS or is_loopback(host) else new.host, port))
    return settings


def _same_memory_limit(model: Config, new: Member, members: Sequence[Member]) -> dict[str, str]:
    """Return the setting that gives `new` the memory limit of `model` when it lists `members`, if it needs one.

    `auto` divides this machine among the members in a node's own list, and the lists differ."""
    is_local = is_loopback(model.me.peer_host) and is_loopback(new.peer_host)
    if is_local and model.maxmemory == auto_maxmemory(model.members, model.id) != auto_maxmemory(members, new.id):
        return {"maxmemory": f"{model.maxmemory // MIB}MiB"}
    return {}


def _certified_hosts(folder: NodeFolder) -> set[str]:
    return {host.lower() for host in read_summaries(folder.cert)[0].hosts} if folder.cert.exists() else set()


def _encode_like(path: Path, text: str) -> bytes:
    """Encode the new text of a file.

    A config file keeps its Windows line endings. A shell script does not work with them."""
    return (text.replace("\n", "\r\n") if path.name == CONFIG and b"\r\n" in _read(path) else text).encode()


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise Failure(f"cannot read {path}: {error.strerror}") from None
