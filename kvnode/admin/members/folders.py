"""Keeps the folders that `kvnode init` wrote in step with the members."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path

from kvclient.identity import IDENTITY_VARIABLE
from kvnode.admin.current_members import MembersView
from kvnode.admin.errors import Failure, Refusal
from kvnode.admin.members import editing
from kvnode.admin.reporter import Reporter
from kvnode.admin.security.init_folders import OPERATOR, copy_command, folder_name, member_text, shell_path
from kvnode.admin.security.issuing import member_hosts, read_summaries, write_certificate
from kvnode.admin.security.secret_files import write_files
from kvnode.config.config import Config, load
from kvnode.config.members import Address, ConfigError, Member, is_loopback, parse_address
from kvnode.config.parsing import decode_file
from kvnode.log.identity import cluster_id

_CONFIG = "kvnode.toml"
_USERS = "users.acl"
_PASSWORD = "admin.password"
_WILDCARDS = "0.0.0.0", "::"


def find_root(given: Path | None, ca_file: str | os.PathLike[str] | None) -> Path | None:
    """Return the directory that `kvnode init` wrote. Both env.sh and a node's config name a CA file inside it."""
    if given is not None:
        if not (given / OPERATOR).is_dir():
            raise Refusal(f"--folders: {given} has no folder `{OPERATOR}`; give the directory that `kvnode init` wrote")
        return given
    if ca_file is None:
        return None
    root = Path(ca_file).expanduser().parent.resolve().parent
    if not os.path.lexists(root / OPERATOR / "env.sh"):
        return None
    return root.relative_to(Path.cwd()) if root.is_relative_to(Path.cwd()) else root


@dataclass(frozen=True, slots=True)
class Folders:
    """`hosts` and `days` are for a new member's certificate."""

    root: Path
    reporter: Reporter
    say: Callable[[str], None]
    hosts: Sequence[str]
    days: int

    def has(self, id: str) -> bool:
        return (self._folder(id) / _CONFIG).exists()

    def prepare(self, view: MembersView, new: Member, members: Sequence[Member], gone: str) -> None:
        """Write the new node's folder with the list `members`, and stop pushing to the dead member `gone`.

        The other folders only get `join`, because the new node may never be added."""
        configs, folder = self._configs(), self._folder(new.id)
        own = [config for config in _of_members(configs, view) if config.id != new.id]
        if not own:
            raise Refusal(f"{self.root} has no folder of a member of this cluster; pass the right one with --folders")
        earlier = configs.get(new.id)
        if self.has(new.id) and (earlier is None or earlier.join != view.cluster_id):
            raise Refusal(f"{folder} is invalid or belongs to another cluster; move it away, or choose another id")
        member_hosts([new.host, new.peer_host, *self.hosts])  # It refuses a host before anything is written.
        staying = [config for config in own if config.id != gone] or own
        users = self._current_users(own)
        if earlier is None:
            write_files(self._new_files(staying, new, members, view.cluster_id))
            self.say(f"Wrote {folder}, with the settings of {staying[0].id}.")
        self._issue(own, new)
        if users is not None:
            write_files({folder / _USERS: users}, replace=[folder / _USERS])
        changed = self._stop_pushing(gone, editing.SUSPENDED) if gone else []
        if earlier is not None:
            changed += self._stop_pushing(new.id) if earlier.me.host != new.host else []
            changed += self._set_members(earlier, members, view, moved=new.id)
        push = partial(editing.with_push, new=new, others=[config.me for config in staying])
        changed += self._edit(self.root / "push.sh", push, f"make it copy {folder.name} to {new.host}")
        for config in own:
            join = partial(editing.with_settings, values={"join": view.cluster_id})
            changed += self._edit(self._folder(config.id) / _CONFIG, join, f'set join = "{view.cluster_id}"')
        self._report(changed)

    def start_steps(self, new: Member) -> str:
        folder, script = self._folder(new.id), self.root / "push.sh"
        if script.exists() and editing.is_pushed(os.fsdecode(_read(script)), new.id):
            push = self._push_command()
            return f"Copy the files and start {new.id}:\n  {push}\n  ssh root@{new.host} systemctl enable --now kvnode"
        if is_loopback(new.host):
            return f"Start {new.id} in its own terminal:\n  kvnode start --config {shell_path(folder / _CONFIG)}"
        return (
            f"Copy the folder to the machine of {new.id}:\n  {copy_command(folder, new.host)}\n"
            f"Start {new.id} there:\n  kvnode start --config ~/{folder.name}/{_CONFIG}"
        )

    def update(self, view: MembersView, down: Sequence[str] = (), abandoned: str = "") -> None:
        """Write the current members everywhere, and rename the folders of removed members and of `abandoned`."""
        configs, changed = self._configs(), []
        own = _of_members(configs, view)
        if not own:
            self.reporter.warn(f"{self.root} has no folder of a member of this cluster, so it was not updated")
            return
        former = [config for id, config in configs.items() if id in (*view.removed, abandoned)]
        current = [member.client_address for member in view.members]
        gone = [config.me for config in former] + [
            each for one in own for each in one.members if each.id in view.removed
        ]
        nodes = partial(editing.with_nodes, current=current, former=[member.client_address for member in gone])
        changed += self._edit(self.root / OPERATOR / "env.sh", nodes, f"set KVCLIENT_NODES={','.join(current)}")
        if identity := view.cluster_identity:
            pin = partial(editing.with_identity, identity=identity)
            advice = f"if this is the right cluster, set {IDENTITY_VARIABLE}={identity}"
            changed += self._edit(self.root / OPERATOR / "env.sh", pin, advice)
        for config in own:
            changed += self._set_members(config, view.members, view)
            resume = partial(editing.with_push_resumed, id=config.id, is_down=config.id in down)
            changed += self._edit(self.root / "push.sh", resume, f"if {config.id} returns, uncomment its line")
        for config in former:
            changed += self._stop_pushing(config.id)
            self._retire(self._folder(config.id))
        self._report(changed)
        if changed:
            copy = (
                ""
                if all(is_loopback(member.host) for member in view.members)
                else ", and copy the folders to the nodes"
            )
            copy = ", and run push.sh" if (self.root / "push.sh").exists() else copy
            self.say(f"Source {self.root / OPERATOR / 'env.sh'} again{copy}. No restart is needed.")
        if former:
            self.say(self._rotation_steps(own, ", ".join(config.id for config in former)))

    def _rotation_steps(self, own: Sequence[Config], removed: str) -> str:
        """The machine may have the password even if the folder here has not, because push.sh deletes nothing."""
        master = self.root / OPERATOR / _USERS
        users, password = shell_path(master), shell_path(self.root / OPERATOR / _PASSWORD)
        folders = [self._folder(config.id) for config in own]
        copies = [f"cp {users} {shell_path(folder)}" for folder in folders]
        if (self.root / "push.sh").exists():
            copies.append(self._push_command())
        elif not all(is_loopback(config.me.host) for config in own):
            copies.append("# Now copy these folders to their machines.")
        rotate = f"kvnode user rotate admin --acl-file {users}"
        first = [f"{rotate} --save-password {password}"]
        first += [f"cp {password} {shell_path(folder)}" for folder in folders if (folder / _PASSWORD).exists()]
        files = self._users_files(own)
        if files and (master not in files or _read(master) != _read(files[0])):
            first.insert(0, f"cp {shell_path(files[0])} {users}  # This copy has the newest users.")
        why = f"Any {_PASSWORD} in the folder or on the machine of {removed} still works until you rotate it:"
        then = "Once every client of the user admin has the new password, revoke the old one:"
        return "\n  ".join([why, *first, *copies]) + "\n" + "\n  ".join([then, f"{rotate} --finish", *copies])

    def _push_command(self) -> str:
        return "sh push.sh" if self.root == Path() else f"(cd {shell_path(self.root)} && sh push.sh)"

    def _folder(self, id: str) -> Path:
        return self.root / folder_name(id)

    def _configs(self) -> dict[str, Config]:
        configs = {}
        for file in sorted(self.root.glob(f"{folder_name('*')}/{_CONFIG}")):
            try:
                config = load({}, {}, file)
            except (ConfigError, OSError) as error:
                self.reporter.warn(f"skipping {file.parent}: {error}")
            else:
                if file.parent == self._folder(config.id):
                    configs[config.id] = config
        return configs

    # The new folder

    def _new_files(
        self, others: Sequence[Config], new: Member, members: Sequence[Member], join: str
    ) -> dict[Path, bytes]:
        source, folder = self._folder(others[0].id), self._folder(new.id)
        try:
            text = decode_file(_read(source / _CONFIG))
            settings = _own_settings(others, new, str(tomllib.loads(text).get("data", ""))) | {"join": join}
            text = editing.with_settings(editing.with_members(text, members), settings)
        except (ValueError, ConfigError) as error:
            raise Refusal(f"cannot adapt {source / _CONFIG}: {error}; write its `cluster` as one string") from None
        shared = [_PASSWORD, others[0].tls_ca_file, others[0].password_file, others[0].acl_file]
        names = [Path(path).name for path in shared if (source / Path(path).name).is_file()]
        files = {folder / name: _read(source / name) for name in names if not (folder / name).exists()}
        return files | {folder / _CONFIG: _encode_like(source / _CONFIG, text)}

    def _users_files(self, own: Sequence[Config]) -> list[Path]:
        """Return the ACL files, newest first. The operator's is the one to edit, but a node's may have been edited."""
        master = self.root / OPERATOR / _USERS
        files = [path for path in (master, *(self._folder(config.id) / _USERS for config in own)) if path.exists()]
        return sorted(files, key=lambda path: path.stat().st_mtime_ns, reverse=True)

    def _current_users(self, own: Sequence[Config]) -> bytes | None:
        if not (files := self._users_files(own)):
            return None
        newest = files[0]
        if len(set(map(_read, files))) > 1:
            self.reporter.warn(f"the copies of {_USERS} differ, so the new node gets the newest, {newest}")
        return _read(newest)

    def _issue(self, own: Sequence[Config], new: Member) -> None:
        """The certificate also gets the hosts that all others share, such as the name of a load balancer."""
        folder, hosts = self._folder(new.id), [new.host, new.peer_host, *self.hosts]
        if {host.lower() for host in hosts} <= _certified_hosts(folder):
            return
        shared = set.intersection(*(_certified_hosts(self._folder(config.id)) for config in own))
        hosts += sorted(shared - {host.lower() for config in own for host in (config.me.host, config.me.peer_host)})
        try:
            write_certificate(
                self.root / OPERATOR, folder, member=new.id, hosts=hosts, client=None, replace=True, days=self.days
            )
        except Refusal as error:
            options = " ".join(f"--host {host}" for host in dict.fromkeys(hosts))
            raise Refusal(
                f"{error}. If the CA is elsewhere, run `kvnode cert issue --ca CA_FOLDER --member {new.id} {options} "
                f"--out {shell_path(folder)} --replace`, and repeat this command"
            ) from None

    # Existing files

    def _set_members(self, config: Config, members: Sequence[Member], view: MembersView, moved: str = "") -> list[Path]:
        """A node keeps the addresses that it has for the members that stay, because these may be proxies."""
        listed = {member.id: member for member in config.members if member.id != moved}
        wanted = [listed.get(member.id, member) for member in members]
        settings = {"join": view.cluster_id} | ({"gone_members": ""} if config.gone_ids & {*view.removed} else {})
        return self._edit(
            self._folder(config.id) / _CONFIG,
            lambda text: editing.with_settings(editing.with_members(text, wanted), settings),
            f'set cluster = "{",".join(map(member_text, wanted))}" and join = "{view.cluster_id}"',
        )

    def _stop_pushing(self, id: str, prefix: str = "# ") -> list[Path]:
        advice = f"make sure that it no longer copies {folder_name(id)}"
        return self._edit(self.root / "push.sh", partial(editing.without_push, id=id, prefix=prefix), advice)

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

    def _retire(self, folder: Path) -> None:
        """Commands for `node-*` must no longer renew its certificate or give it new passwords."""
        names = (folder.with_name(f"removed-{folder.name}{f'.{number}' if number else ''}") for number in count())
        target = next(name for name in names if not os.path.lexists(name))
        try:
            folder.rename(target)
        except OSError as error:
            raise Failure(f"cannot rename {folder}: {error.strerror}") from None
        self.say(f"Renamed {folder} to {target.name}.")

    def _report(self, changed: Sequence[Path]) -> None:
        if changed:
            self.say(f"Updated {', '.join(str(path.relative_to(self.root)) for path in sorted(set(changed)))}.")


def _of_members(configs: dict[str, Config], view: MembersView) -> list[Config]:
    """Safety: The folder of another cluster must not get this one's `join`."""
    own = [configs[member.id] for member in view.members if member.id in configs]
    return [each for each in own if (each.join or cluster_id(each.member_ids, each.cluster_name)) == view.cluster_id]


def _own_settings(others: Sequence[Config], new: Member, data: str) -> dict[str, str]:
    """Return the settings in which the new node differs from the first of `others`, whose file has `data`."""
    model = others[0]
    neighbors = [each for each in others if _machine(each.me.host) == _machine(new.host)]
    settings = {"id": new.id, "tls_cert_file": "node.crt", "tls_key_file": "node.key"}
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


def _machine(host: str) -> str:
    return "localhost" if is_loopback(host) else host


def _certified_hosts(folder: Path) -> set[str]:
    file = folder / "node.crt"
    return {host.lower() for host in read_summaries(file)[0].hosts} if file.exists() else set()


def _encode_like(path: Path, text: str) -> bytes:
    """Keep a config file's Windows line endings. A shell script does not work with them."""
    return (text.replace("\n", "\r\n") if path.name == _CONFIG and b"\r\n" in _read(path) else text).encode()


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise Failure(f"cannot read {path}: {error.strerror}") from None
