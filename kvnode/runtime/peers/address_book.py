"""Dials each peer at its current address, and follows the changes that `CONFIG SET cluster` makes."""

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
from kvnode.runtime.peers.dialing import keep_dialing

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
        self._save_lock = asyncio.Lock()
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

    async def dial(self, hub: Hub, member: Member) -> None:
        """Keep all channels to one peer open, wherever it moves. This runs until it is canceled."""
        while True:
            dialing = asyncio.gather(*[keep_dialing(hub, member, channel) for channel in CHANNELS])
            try:
                while member in self.config.members:
                    if (await asyncio.wait([dialing], timeout=POLL_S))[0]:
                        dialing.result()  # Dialing ends only with an exception.
            finally:
                dialing.cancel()
            for link in list(hub.links.values()):
                if link.member == member:
                    link.transport.abort()
            moved = next(each for each in self.config.members if each.id == member.id)
            # Safety: a replacement votes only after every member has answered it on a connection that the member
            # dialed. By saving first, all members have durably retired the old address before it votes.
            await self._save(hub, member, moved)
            self._logger.info(log_events.ADDRESS_CHANGED, member=member.id, address=moved.peer_address)
            member = moved

    async def _save(self, hub: Hub, old: Member, new: Member) -> None:
        """Write the file, and retry until that succeeds."""
        async with self._save_lock:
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
