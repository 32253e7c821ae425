"""Finds other ports for a local cluster if the usual ones are taken, as by a web application on 3000 or 8080."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from kvnode.config.members import Address, Member, parse_address
from kvnode.runtime.listening import listen

HTTP_PORTS_TRIED_MAX = 100
SHIFTS = range(100, 2000, 100)


def on_free_ports(members: Sequence[Member], say: Callable[[str], None]) -> Sequence[Member]:
    """Move all members by the same number of ports if one is taken. Otherwise a node reports what is wrong."""
    with suppress(OSError):
        taken = _taken_port(members)
        for shift in SHIFTS if taken else ():
            moved = [
                replace(each, client_port=each.client_port + shift, peer_port=each.peer_port + shift)
                for each in members
            ]
            if not _taken_port(moved):
                say(f"port {taken} is taken, so the nodes use {', '.join(str(each.client_port) for each in moved)}")
                return moved
    return members


def _taken_port(members: Sequence[Member]) -> int | None:
    addresses = [pair for each in members for pair in ((each.host, each.client_port), (each.peer_host, each.peer_port))]
    return next((port for host, port in addresses if port > 65535 or is_taken(host, port)), None)


def choose_http_addresses(first: str, members: Sequence[Member], say: Callable[[str], None]) -> dict[str, Address]:
    """Map the member ids to consecutive free ports from `first` on. The result is empty if there are too few."""
    host, start = parse_address(first)
    reserved = {port for member in members for port in (member.client_port, member.peer_port)}
    free: list[Address] = []
    taken: list[int] = []
    try:
        for port in range(start, min(start + len(members) + HTTP_PORTS_TRIED_MAX, 65536)):
            if port in reserved or is_taken(host, port):
                taken.append(port)
            else:
                free.append(Address(host, port))
            if len(free) == len(members):
                if taken:
                    which = f"port {taken[0]} is" if len(taken) == 1 else f"ports {', '.join(map(str, taken))} are"
                    say(f"{which} taken, so HTTP uses the next free ports")
                return {member.id: address for member, address in zip(members, free, strict=True)}
        reason = "too few of the ports from there on are free"
    except OSError as error:
        reason = error.strerror or str(error)
    say(f"running without HTTP: cannot listen on {first}: {reason}")
    return {}


def is_taken(host: str, port: int) -> bool:
    """Raises OSError if no port of this host can be used."""
    try:
        for listener in listen(host, port):
            listener.close()
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return True
    if host == "127.0.0.1":  # If another program has only ::1, `localhost` could reach either of the two.
        with suppress(OSError):
            return is_taken("::1", port)
    return False
