"""Reads the expiry times of hash fields, which exist from Redis 7.4, Valkey 9 and cluster version 4 on."""

from __future__ import annotations

import re
from typing import Any

from kvclient.migration.pieces import MigrationError, Uncopyable, with_field_expiry
from kvclient.migration.servers.server import Server
from kvclient.replies import ErrorReply
from kvclient.wire import pack

COMMANDS = (b"HPEXPIRETIME", b"HPTTL", b"HEXPIRETIME", b"HTTL")
"""Each shows whether a field expires, but only the first gives the exact time."""
EXPIRES = "some of its fields have a TTL, which cannot be read exactly; allow HPEXPIRETIME, or remove it with HPERSIST"
FIELD_EXPIRY_VERSION = 4
_GONE = -2


class FieldExpiry:
    """Asks one server for the expiry times of hash fields, with the first of COMMANDS that it accepts."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._command: bytes | None = None
        """None until the first hash is read, and empty if the server has no field that expires."""

    def is_unused(self, db: int) -> bool:
        """Whether `attach` can be skipped. Safety: ask before reading the fields, which may expire after that."""
        server = self._server
        if not server.is_kvnode:
            return self._command == b""
        commands = [pack((b"DBSIZE",)), pack((b"INFO", b"keyspace"))]  # After a read, a follower's INFO is current.
        size, text = server.retry(lambda: server.exchange(db, commands))
        return isinstance(size, int) and isinstance(text, bytes) and not re.search(rb"subexpiry=[1-9]", text)

    def attach(self, db: int, hashes: list[tuple[bytes, list[bytes]]]) -> list[list[bytes] | Uncopyable]:
        """Return each key's piece with its expiry times, and without fields that are gone. Raises MigrationError."""
        if self._command is None and hashes:
            self._command = self._choose_command(db, hashes[0][0])
        pieces = [flat for _, flat in hashes]
        if not self._command:
            return [*pieces]
        commands = [pack((self._command, key, b"FIELDS", len(flat) // 2, *flat[::2])) for key, flat in hashes]
        return [*map(self._piece, pieces, self._server.each(db, commands))]

    def _piece(self, flat: list[bytes], reply: Any) -> list[bytes] | Uncopyable:
        if isinstance(reply, ErrorReply):
            return Uncopyable(f"it cannot be checked for field expiry; {self._server.refusal(reply)}")
        if not reply:  # The key is gone.
            return []
        if reply.count(-1) == len(reply):
            return flat
        times = {field: ms for field, ms in zip(flat[::2], reply, strict=True) if ms >= 0}
        if times and self._command != COMMANDS[0]:
            return Uncopyable(EXPIRES)
        if _GONE in reply:  # Safety: a field that has just expired must not be copied without its TTL.
            flat = [word for at, word in enumerate(flat) if reply[at // 2] != _GONE]
        return with_field_expiry(flat, times)

    def _choose_command(self, db: int, key: bytes) -> bytes:
        server = self._server
        replies = server.each(db, [pack((name, key, b"FIELDS", 1, b"")) for name in COMMANDS])
        for name, reply in zip(COMMANDS, replies, strict=True):
            if not isinstance(reply, ErrorReply) or reply.startswith("WRONGTYPE"):
                return name
        # Safety: a disabled command gets the same error as one that the server never had.
        if _is_too_old(server) or _counts_none(server):
            return b""
        raise MigrationError(
            f"cannot check hashes for field expiry, because {server.refusal(replies[0])}. Allow HPEXPIRETIME"
            f"{'' if server.info else ' or INFO'}, or import the server's dump.rdb"
        )


def why_no_field_expiry(target: Server) -> str:
    """Return why a hash with field TTLs cannot be written, or "" if nothing is known against it."""
    if target.is_kvnode and _is_too_old(target):
        target.ask(0, b"DBSIZE")  # After a read, a follower's INFO is current.
        target.refresh_info()
    if not _is_too_old(target):
        return ""
    needed = f"cluster version {FIELD_EXPIRY_VERSION} (kvnode 0.5.0)" if target.is_kvnode else "Redis 7.4 or Valkey 9"
    return f"some of its fields have a TTL, which needs {needed} in {target.name}; upgrade it, or use HPERSIST"


def _is_too_old(server: Server) -> bool:
    if server.is_kvnode and "cluster_version" in server.info:
        return bool(server.info["cluster_version"] < FIELD_EXPIRY_VERSION)
    if "valkey_version" in server.info or server.hello.get("server") == "valkey":
        return str(server.info.get("valkey_version", server.version)).startswith(("7.", "8."))
    if not server.info and server.version == "7.2.4":  # Any Valkey can report itself as this release of Redis.
        return False
    return f"{server.version}.".startswith(("7.0.", "7.1.", "7.2."))


def _counts_none(server: Server) -> bool:
    """Whether INFO counts the hashes with fields that expire, and has found none."""
    text = server.ask(0, b"INFO", b"keyspace")
    counts = re.findall(rb"(?:subexpiry|keys_with_volatile_items)=(\d+)", text) if isinstance(text, bytes) else []
    return set(counts) == {b"0"}
