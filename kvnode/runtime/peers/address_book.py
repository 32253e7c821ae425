"""Dials each peer at its current address, and follows changes of members and `CONFIG SET cluster`."""

from __future__ import annotations

import asyncio
import os
from dataclasses import replace
from typing import Any, Final

from kvnode import log_events
from kvnode.config.config import Config, Member
from kvnode.log.directory import ADDRESSES
from kvnode.log.files import REAL, read_file, replace_durably
from kvnode.log.metadata import METADATA_BYTES_MAX
from kvnode.log.record import BadRecord
from kvnode.node.peers.wire import CHANNELS
from kvnode.runtime.connections import Hub
from kvnode.runtime.disk.opening import StartError
from kvnode.runtime.peers import addresses
from kvnode.runtime.peers.dialing import Wakeup, keep_dialing

POLL_S: Final = 0.2
"""Interval at which the member list is checked for changes."""
SAVE_AGAIN_S: Final = 5.0


class AddressBook:
    """Owns the `addresses` file (addresses.py). `config` is the configuration with former addresses replaced."""

    def __init__(self, config: Config, logger: Any) -> None:
        """Raises StartError if the file is unreadable."""
        self._logger = logger
        self._path = config.data / ADDRESSES
        self._moves = self._load()
        members = [config.me]
        for configured in config.peers:
            members.append(member := addresses.current_member(self._moves, configured))
            if member != configured:
                logger.warning(
                    log_events.ADDRESS_OUTDATED,
                    member=member.id,
                    configured=configured.peer_address,
                    address=member.peer_address,
                )
        self.config = replace(config, members=tuple(sorted(members, key=lambda member: member.id)))

    def _load(self) -> dict[str, addresses.Move]:
        if not os.path.isfile(self._path):  # noqa: PTH113 - opening the log reports an inaccessible directory
            return {}
        try:
            return addresses.decode_moves(read_file(REAL, self._path, METADATA_BYTES_MAX))
        except (OSError, BadRecord) as error:
            raise StartError(
                f"Cannot read {self._path}: {error}. Check that the cluster setting has the current address of every "
                "member, then delete this file."
            ) from error

    async def dial_all(self, hub: Hub, wakeup: Wakeup) -> None:
        """Keep all channels to all peers open, wherever they move. This runs until it is canceled."""
        wanted = {member.id: member for member in self.config.peers}
        dialing: dict[Member, asyncio.Future[Any]] = {}
        try:
            while True:
                for member in wanted.values():
                    if member not in dialing and member.id != self.config.id:
                        dialers = [keep_dialing(hub, member, channel, wakeup) for channel in CHANNELS]
                        dialing[member] = asyncio.gather(*dialers)
                await asyncio.sleep(POLL_S)
                if hub.machine is not None:
                    wanted = hub.machine.contacts.addresses()
                for member, task in list(dialing.items()):
                    if task.done():
                        task.result()  # Dialing ends only with an exception.
                    if wanted.get(member.id) != member:
                        dialing.pop(member).cancel()
                        await self._retire(hub, member, wanted.get(member.id))
        finally:
            for task in dialing.values():
                task.cancel()

    async def _retire(self, hub: Hub, member: Member, moved: Member | None) -> None:
        """Disconnect from an address. `moved` is the same member at its new address, if it is still a peer."""
        for link in list(hub.links.values()):
            if link.member == member:
                link.transport.abort()
        if moved is not None and moved.id in self.config.member_ids:
            # Safety: a replacement votes only after every member has answered it on a connection that the member
            # dialed. By saving first, all members have durably retired the old address before it votes.
            await self._save(hub, member, moved)
            self._logger.info(log_events.ADDRESS_CHANGED, member=member.id, address=moved.peer_address)

    async def _save(self, hub: Hub, old: Member, new: Member) -> None:
        """Write the file, and retry until that succeeds."""
        self._moves = addresses.with_move(self._moves, old, new)
        data = addresses.encode_moves(self._moves.values())
        while True:
            while hub.machine is None:  # noqa: ASYNC110 - the directory may not be locked yet
                await asyncio.sleep(POLL_S)
            try:
                return await asyncio.to_thread(replace_durably, REAL, self._path, data)
            except OSError as error:
                self._logger.error(log_events.ADDRESS_NOT_SAVED, member=new.id, reason=str(error))
            await asyncio.sleep(SAVE_AGAIN_S)
