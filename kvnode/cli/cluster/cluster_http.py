"""Chooses the HTTP ports of `kvnode cluster`. A port that is taken does not keep a local cluster from running."""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from typing import Final

from kvnode.config.members import Address, Member, parse_address
from kvnode.runtime.listening import listen

PORTS_TRIED_MAX: Final = 100


def choose_addresses(first: str, members: Sequence[Member], say: Callable[[str], None]) -> dict[str, Address]:
    """Map the member ids to consecutive free ports from `first` on. The result is empty if there are too few."""
    host, start = parse_address(first)
    reserved = {port for member in members for port in (member.client_port, member.peer_port)}
    free: list[Address] = []
    taken: list[int] = []
    try:
        for port in range(start, min(start + len(members) + PORTS_TRIED_MAX, 65536)):
            if port in reserved or _is_taken(host, port):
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


def _is_taken(host: str, port: int) -> bool:
    """Raises OSError if no port of this host can be used."""
    try:
        for listener in listen(host, port):
            listener.close()
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return True
    return False


def describe_pages(addresses: dict[str, Address]) -> str:
    """Name every node's URL, because any of the nodes may be the one that gets killed."""
    first, *others = [f"http://{_for_browser(address)}/ ({id})" for id, address in addresses.items()]
    return f"live page: {first}" + (f", also at {', '.join(others)}" if others else "")


def _for_browser(address: Address) -> Address:
    return Address("127.0.0.1", address.port) if address.host in ("0.0.0.0", "::") else address
