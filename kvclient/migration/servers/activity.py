"""Reads what a Redis server's clients have done, from its INFO and CLIENT LIST."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from kvclient.migration.pieces import MigrationError
from kvclient.migration.servers.server import Server

_WRITES = "rdb_changes_since_last_save"
_SAVES = ("rdb_saves", "rdb_last_save_time", "rdb_bgsave_in_progress")
_REMOVALS = ("expired_keys", "evicted_keys", "expired_subkeys", "expired_fields")
_CALLS = re.compile(r"^cmdstat_(\S+?):calls=(\d+)(?:.*failed_calls=(\d+))?", re.MULTILINE)


def command_calls(server: Server, *, with_failed: bool = True) -> dict[str, int]:
    """Return the calls by names such as "GET" and "CLIENT LIST". The result is empty if the server does not say."""
    text = server.ask(0, b"INFO", b"commandstats")
    rows = _CALLS.findall(text.decode(errors="replace")) if isinstance(text, bytes) else []
    return {
        name.upper().replace("|", " "): int(calls) - (0 if with_failed else int(failed or 0))
        for name, calls, failed in rows
    }


def list_clients(server: Server) -> list[dict[str, str]]:
    """Return the fields of each normal client. The result is empty if the server does not say."""
    text = server.ask(0, b"CLIENT", b"LIST", b"TYPE", b"normal")
    lines = text.decode(errors="replace").splitlines() if isinstance(text, bytes) else []
    return [dict(re.findall(r"(\S+?)=(\S*)", line)) for line in lines]


def active_clients(server: Server, seconds: float) -> list[str]:
    """Describe the other clients that have sent a command lately, if the server lists them."""
    found = []
    for client in list_clients(server):
        command = client.get("cmd", "").upper().replace("|", " ")
        if int(client.get("idle", 0)) <= seconds + 1 and command not in ("CLIENT LIST", "PING"):
            found.append(f"{client.get('name', '')} {client.get('addr', '')} ({command})".strip())
    return found


@dataclass(frozen=True, slots=True)
class WriteCount:
    """A reading of a source's write counters.

    `writes` counts changes to keys, consumer groups and libraries, but not expiry. Saving an RDB file lowers it."""

    writes: tuple[int, ...]
    saves: tuple[object, ...]
    removals: int = field(compare=False)
    """The keys and fields that have expired or were evicted."""


class Activity:
    """Notices what tracking does not report. Creating it and `check` raise MigrationError."""

    def __init__(self, *servers: Server) -> None:
        self._calls = {server: command_calls(server) for server in servers}
        self.check()

    def check(self) -> WriteCount:
        """Ensure that the servers can still be followed."""
        for server in self._calls:
            self._check(server)
        infos = [server.info for server in self._calls]
        return WriteCount(
            tuple(info[_WRITES] for info in infos),
            tuple(info.get(name) for info in infos for name in _SAVES),
            sum(info.get(name, 0) for info in infos for name in _REMOVALS),
        )

    def _check(self, server: Server) -> None:
        server.refresh_info()
        info, before, calls = server.info, self._calls[server], command_calls(server)
        if not calls or _WRITES not in info:
            raise MigrationError(
                f"--follow needs the commandstats and persistence sections of INFO in {server.name}. Allow INFO, or "
                "stop the writers and import without --follow"
            )
        if info.get("role") != "master":  # Safety: a replica cannot tell whether it has its primary's last write.
            raise MigrationError(
                f"{server.name} is a replica, so it may lack the last writes; --follow needs its primary, "
                f"{info.get('master_host')}:{info.get('master_port')}"
            )
        if any(calls.get(name, 0) < count for name, count in before.items()):  # Safety: as below.
            raise MigrationError(f"the statistics of {server.name} were reset, so a SWAPDB cannot be ruled out")
        if calls.get("SWAPDB", 0) > before.get("SWAPDB", 0):  # Safety: tracking does not report it.
            raise MigrationError(f"{server.name} has run SWAPDB, which --follow cannot copy")
        self._calls[server] = calls
