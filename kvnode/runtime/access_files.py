"""Loads the password, the users and the certificates, and loads them again when their files change.

The files and the access settings in the config file are local to each node, so repairing them needs no leader.

Safety: A reload that fails changes nothing. A file is reloaded only once it has stopped changing, and a reload never
opens the node merely because something is missing from a file.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from kvnode import log_events
from kvnode.access.permissions import UNRESTRICTED
from kvnode.access.rules import FILE_BYTES_MAX, AclError, parse_users
from kvnode.access.state import Access
from kvnode.access.users import DEFAULT, OPEN, User, Users, hash_password
from kvnode.config.config import PASSWORD_VARIABLE, SETTINGS, Config
from kvnode.config.parsing import decode_file, parse_password
from kvnode.config.settings import ACCESS_SETTINGS
from kvnode.runtime.connections import PROTECTED_MODE_REASON, Hub
from kvnode.runtime.disk.opening import StartError
from kvnode.runtime.tls.contexts import Tls, TlsError, load_tls
from kvnode.runtime.tls.waiting import load_tls_when_valid

POLL_S: Final = 0.4
"""A change takes effect after two polls."""
POLLS_PER_RETRY: Final = 25
TLS_SETTINGS: Final = tuple(name for name in ACCESS_SETTINGS if name.startswith("tls_"))
USER_SETTINGS: Final = tuple(name for name in ACCESS_SETTINGS if name not in TLS_SETTINGS)

Signature = tuple[object, ...]


@dataclass(frozen=True, slots=True)
class Origin:
    """Where a node's settings come from. `load` reads them again, and raises ConfigError.

    `users` has the ACL lines of `kvnode redis-server`. The ACL file and the password override them."""

    environment: Mapping[str, str]
    file: Path | None
    load: Callable[[], Config]
    users: bytes = b""


@dataclass(frozen=True, slots=True)
class Exposure:
    """Whether other machines can reach the client port, the peer port and the HTTP port."""

    clients: bool = False
    peers: bool = False
    http: bool = False

    def open_ports(self, config: Config, users: Users) -> Iterator[str]:
        """Describe each port that strangers can use without credentials."""
        has_tls = bool(config.tls_cert_file)
        # An ACL file that omits the default user is probably the wrong file, so this counts on loopback too.
        is_open = self.clients and not config.is_protected_mode
        is_reachable = is_open or (bool(config.acl_file) and users.is_default_implicit)
        ports = " or ".join(["the client port"] * is_reachable + ["the HTTP port"] * self.http)
        if ports and users.anonymous and not (has_tls and config.tls_client_certificates == "required"):
            yield (
                f"anyone who reaches {ports} is the default user; set a password, or put `user default off` in the ACL "
                "file"
            )
        if self.peers and not (has_tls and config.tls_peers == "required"):
            yield (
                "anyone who reaches the peer port can download or change the data, whatever users exist; install "
                'certificates and set tls_peers = "required"'
            )


class AccessFiles:
    """Loads and reloads the password, the users and the certificates.

    `access` and `tls` are in effect. `errors` maps each part whose last reload failed to the reason."""

    def __init__(self, config: Config, origin: Origin) -> None:
        """Raises StartError."""
        self.errors: dict[str, str] = {}
        self._origin = origin
        self._wanted = self._started_with = replace(config)  # CONFIG SET does not change this copy.
        self._exposure = Exposure()
        self._pipes: dict[str, bytes] = {}
        self._has_started = False
        self._polls = 0
        self._hub: Hub
        self._logger: Any
        self._loaded = self._polled = self._signatures()
        try:
            self.access = Access(self._read_users(config), self._reload_users_now, self._fields)
            self.tls = load_tls_when_valid(config)
        except (AclError, TlsError) as error:
            raise StartError(str(error)) from None
        self._has_started = True

    def check_exposure(self, exposure: Exposure) -> None:
        """Refuse to start a protected node that has an open port. Raises StartError."""
        self._exposure = exposure
        if reason := self._why_unprotected(self._wanted, self.access.users):
            raise StartError(reason)

    def _why_unprotected(self, config: Config, users: Users) -> str:
        found = list(self._exposure.open_ports(config, users)) if config.protected else []
        return f"protected is set, but {'. Also, '.join(found)}" if found else ""

    def attach(self, hub: Hub, logger: Any) -> None:
        self._hub, self._logger = hub, logger
        hub.use_tls(self.tls)
        self._warn_if_open()

    def _warn_if_open(self) -> None:
        for reason in self._exposure.open_ports(self._hub.config, self.access.users):
            self._logger.warning(log_events.UNPROTECTED_PORT, reason=reason)
        if self._exposure.clients and self._hub.config.is_protected_mode and self.access.users.anonymous:
            self._logger.warning(log_events.PROTECTED_MODE, reason=PROTECTED_MODE_REASON)

    def _fields(self) -> Iterator[tuple[str, object]]:
        yield "protected", self._hub.config.protected
        yield from self._hub.tls_fields()
        yield "reload_failed", ",".join(sorted(self.errors))

    # Reading

    def _signatures(self) -> dict[str, Signature]:
        """Return a value for each part that changes along with its settings or its files."""
        config = self._wanted

        def of(names: tuple[str, ...]) -> Signature:
            values = [getattr(config, name) for name in names]
            return (*values, *[_signature(getattr(config, name)) for name in names if name.endswith("_file")])

        return {"config": _signature(self._origin.file or ""), "users": of(USER_SETTINGS), "tls": of(TLS_SETTINGS)}

    def _read(self, path: str, what: str) -> bytes:
        """A pipe, such as /dev/stdin, is read only at the start."""
        if path in self._pipes and not os.path.isfile(path):  # noqa: PTH113 - Path raises for some errors
            return self._pipes[path]
        if self._has_started:
            _refuse_special_files(path)
        try:
            with Path(path).open("rb") as file:
                data = file.read(FILE_BYTES_MAX + 1)
                if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                    self._pipes[path] = data
        except OSError as error:
            raise AclError(f"cannot read the {what} {path}: {error.strerror}") from None
        return data

    def _read_password(self, config: Config) -> tuple[bytes, str]:
        """Return the default user's password and its source, or two empty values."""
        text, source = self._origin.environment.get(PASSWORD_VARIABLE), PASSWORD_VARIABLE
        if config.password_file and text is not None:
            raise AclError(f"both password_file and {PASSWORD_VARIABLE} are set; use only one of them")
        data = self._read(config.password_file, "password file") if config.password_file else None
        try:
            if data is not None:
                source = f"the password file {config.password_file}"
                text = decode_file(data)
            return (b"", "") if text is None else (parse_password(text), source)
        except ValueError as error:
            raise AclError(f"cannot use {source}: {error}") from None

    def _read_users(self, config: Config) -> Users:
        password, source = self._read_password(config)
        data = self._read(config.acl_file, "ACL file") if config.acl_file else None
        try:
            by_name = {} if data is None else parse_users(data)
        except AclError as error:
            raise AclError(f"cannot use the ACL file {config.acl_file}: {error}") from None
        if password:
            if DEFAULT in by_name:
                raise AclError(f"both {source} and {config.acl_file} define the default user; use only one of them")
            by_name[DEFAULT] = User(DEFAULT, True, True, (hash_password(password),), UNRESTRICTED)
        if data is not None and not by_name and not self._has_started:  # A failed copy leaves such a file.
            raise AclError(
                f"the ACL file {config.acl_file} has no users, which would leave this node open; add one with "
                "`kvnode user add`, or remove acl_file"
            )
        by_name = parse_users(self._origin.users) | by_name
        return Users(OPEN.by_name | by_name, is_default_implicit=DEFAULT not in by_name)

    # Reloading

    async def watch(self) -> None:
        """Reload the parts whose files have changed. This runs until it is canceled."""
        config = self._wanted
        if self._origin.file is None and not (config.password_file or config.acl_file or config.tls_cert_file):
            return
        while True:
            await asyncio.sleep(POLL_S)
            await self.poll()

    async def poll(self) -> None:
        previous, self._polled = self._polled, await asyncio.to_thread(self._signatures)
        current = self._polled
        stable = [part for part in current if current[part] == previous[part]]
        changed = [part for part in stable if current[part] != self._loaded[part]]
        self._polls += 1
        # A part may have failed because of another one, or of a certificate that was not valid yet.
        retries = bool(changed) or self._polls % POLLS_PER_RETRY == 0
        for part in [part for part in stable if part in changed or (retries and part in self.errors)]:
            self._loaded = self._loaded | {part: current[part]}
            try:
                await self._reload(part)
            except Exception as error:  # Whatever a file contains, it must not stop the node.
                self._report_failure(part, error)
            if part == "config" and part not in self.errors:
                return  # The other parts may name different files now.

    async def _reload(self, part: str) -> None:
        config = self._wanted
        if part == "config":
            await asyncio.to_thread(_refuse_special_files, str(self._origin.file))
            self._use_config(await asyncio.to_thread(self._origin.load))
        elif part == "users":
            before = self.access.users
            users = await asyncio.to_thread(self._read_users, config)
            if self.access.users is before:  # Otherwise ACL LOAD has read the files more recently.
                self._use_users(config, users)
        else:
            paths = config.tls_cert_file, config.tls_key_file, config.tls_ca_file
            await asyncio.to_thread(_refuse_special_files, *filter(None, paths))
            self._use_tls(config, await asyncio.to_thread(load_tls, config))

    def _report_failure(self, part: str, error: Exception) -> None:
        if self.errors.get(part) != str(error):
            self._logger.error(log_events.RELOAD_FAILED, part=part, reason=str(error))
        self.errors[part] = str(error)

    def _reload_users_now(self) -> None:
        config = self._wanted
        if not config.acl_file and not config.password_file:
            raise AclError("this node has no ACL file; set acl_file in its config file")
        try:
            self._use_users(config, self._read_users(config))
        except AclError as error:
            self._report_failure("users", error)
            raise

    def _use_config(self, config: Config) -> None:
        if config.id != self._started_with.id:
            raise ValueError(f"the config file is that of member {config.id}, but this is {self._started_with.id}")
        node = self._hub.node
        if node is not None and config.join in ("", node.peers.links.cluster_id):
            self._hub.config.update(join=config.join)  # A single node can then grow without a restart.
        names = [name for name in ("data", "members", *SETTINGS) if name not in ACCESS_SETTINGS]
        known = self._started_with, self._hub.config  # CONFIG SET may have made the same change already.
        if others := [name for name in names if all(getattr(config, name) != getattr(each, name) for each in known)]:
            shown = ",".join(others).replace("members", "cluster")
            self._logger.info(log_events.RESTART_NEEDED, settings=shown)
        self._wanted = config
        self.errors.pop("config", None)

    def _use_users(self, config: Config, users: Users) -> None:
        if users.is_default_implicit and self.access.users.anonymous != OPEN.anonymous:
            raise AclError(
                "nothing defines the default user any more, which would open this node; put `user default off` in the "
                "ACL file, or `user default on nopass ~* &* +@all` if you do want it open"
            )
        if reason := self._why_unprotected(_with(self._hub.config, config, USER_SETTINGS), users):
            raise AclError(reason)
        self.access.users = users
        self._hub.on_users_changed()
        self._put_into_effect("users", config, USER_SETTINGS)
        self._logger.info(log_events.USERS_RELOADED, users=len(users.by_name))

    def _use_tls(self, config: Config, tls: Tls | None) -> None:
        if tls is None and self.tls is not None:
            raise TlsError("the TLS files are no longer set; turning TLS off needs a restart")
        if reason := self._why_unprotected(_with(self._hub.config, config, TLS_SETTINGS), self.access.users):
            raise TlsError(reason)
        self.tls = tls
        self._put_into_effect("tls", config, TLS_SETTINGS)
        self._hub.use_tls(tls)
        self._logger.info(log_events.TLS_RELOADED, tls_clients=config.tls_clients, tls_peers=config.tls_peers)

    def _put_into_effect(self, part: str, config: Config, names: tuple[str, ...]) -> None:
        self.errors.pop(part, None)
        self._hub.config.update(**{name: getattr(config, name) for name in names})
        self._warn_if_open()


def _with(config: Config, source: Config, names: tuple[str, ...]) -> Config:
    return replace(config, **{name: getattr(source, name) for name in names})


def _refuse_special_files(*paths: str) -> None:
    """Safety: Opening a FIFO could block forever, and no later reload would revoke anyone. Raises AclError."""
    for path in paths:
        if _signature(path) == ():
            raise AclError(f"cannot reload {path}: it is not a regular file")


def _signature(path: str | Path) -> Signature:
    """Return () for a file that is not regular.

    Symbolic links are followed, because Kubernetes and certbot renew a file by replacing a link."""
    try:
        found = Path(path).stat()
    except OSError as error:
        return (error.errno,)
    return (found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns) if stat.S_ISREG(found.st_mode) else ()
