"""Adds old entries and missing groups to a live stream.

A stream accepts entries only at its end. The old and the live entries are therefore built under a temporary name. One
script then appends what producers have added meanwhile, copies the live groups, and renames the result.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvclient.migration.pieces import PIECE_ELEMENTS, STREAM, Uncopyable, id_order, temporary_name
from kvclient.migration.servers.server import Server, fields
from kvclient.migration.writing.building import Command
from kvnode.admin.recover.lost.loss import STREAM_HEADER, effects_from, elements_of
from kvnode.admin.recover.markers import MARKER_S
from kvnode.admin.recover.values import ENTRIES, GROUPS, PENDING, StoredKey
from kvnode.packing import pack_fields, unpack_fields
from kvnode.store.types.stream_value import GROUP, format_id, pack_id, scope

SHORT_ENTRIES = 5000
"""The script copies a live stream of up to this length itself, so clients may also delete entries meanwhile."""

_SCRIPT = b"""
local built, key, marker = unpack(KEYS)
local progress, marker_s, expires_ms, copied_id, copied = unpack(ARGV, 1, 5)
local function named(flat)
  local found = {}
  for at = 1, #flat, 2 do found[flat[at]] = flat[at + 1] end
  return found
end
local function has_entry(stream, first, last)
  return #redis.call('XRANGE', stream, first, last, 'COUNT', 1) > 0
end

local exists = redis.call('EXISTS', key) == 1
local newer = redis.call('XRANGE', key, '(' .. copied_id, '+')
if redis.call('XLEN', key) ~= copied + #newer then
  return redis.error_reply('ERR clients deleted entries during the merge; repeat the command')
end
if exists then
  local first_unread, old_positions, groups = named({unpack(ARGV, 6)}), {}, {}
  for _, flat in ipairs(redis.call('XINFO', 'GROUPS', built)) do
    old_positions[named(flat).name] = named(flat)['last-delivered-id']
  end
  for at, flat in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    local group = named(flat)
    if first_unread[group.name] and has_entry(built, first_unread[group.name], group['last-delivered-id']) then
      return redis.error_reply('ERR a consumer group has read newer entries, and would never get the old ones')
    end
    groups[at] = group
  end
  for _, entry in ipairs(newer) do redis.call('XADD', built, entry[1], unpack(entry[2])) end
  -- This fails if the old last id is the higher one, which then stays.
  redis.pcall('XSETID', built, named(redis.call('XINFO', 'STREAM', key))['last-generated-id'])
  for _, group in ipairs(groups) do
    local name, position = group.name, group['last-delivered-id']
    local old = old_positions[name]
    if not old then
      redis.call('XGROUP', 'CREATE', built, name, position)
    elseif not has_entry(built, '(' .. position, old) or has_entry(key, '(' .. position, old) then
      redis.call('XGROUP', 'SETID', built, name, position)
    end -- Otherwise the live group would only read again what the old one has read.
    for _, flat in ipairs(redis.call('XINFO', 'CONSUMERS', key, name)) do
      redis.call('XGROUP', 'CREATECONSUMER', built, name, named(flat).name)
    end
    for _, pending in ipairs(redis.call('XPENDING', key, name, '-', '+', group.pending)) do
      local id, consumer, idle_ms, deliveries = unpack(pending)
      redis.call('XCLAIM', built, name, consumer, 0, id, 'IDLE', idle_ms, 'RETRYCOUNT', deliveries, 'FORCE', 'JUSTID')
    end
  end
  expires_ms = redis.call('PEXPIRETIME', key)
end
redis.call('PERSIST', built)
redis.call('RENAME', built, key)
if tonumber(expires_ms) > 0 then redis.call('PEXPIREAT', key, string.format('%.0f', expires_ms)) end
return redis.call('SET', marker, progress, 'EX', marker_s)
"""


class StreamMerge:
    """The merge of one stream. `row` is the value to build. Creating it reads the live one, or raises Uncopyable."""

    def __init__(self, server: Server, old: StoredKey) -> None:
        self._server, self._old = server, old
        elements = elements_of(old.effects)
        missing = {name for table, name in elements if table == ENTRIES}
        self._copied_id, added, deleted_id = elements[STREAM_HEADER]
        self._copied = 0
        length = server.ask(old.db, b"XLEN", old.name)
        server.check([length])
        groups = server.ask(old.db, b"XINFO", b"GROUPS", old.name) if length else []
        server.check([groups])
        scopes = [scope(fields(group)[b"name"]) for group in groups]
        for text, flat in self._live_entries(b"+" if length > SHORT_ENTRIES else self._copied_id):
            id = pack_id(*id_order(text))
            if id in missing and [*unpack_fields(elements[ENTRIES, id])] != flat:
                raise Uncopyable(f"its ids have restarted, and {text.decode()} is now another entry")
            missing.discard(id)
            elements[ENTRIES, id] = pack_fields(tuple(flat))
            for group in scopes:  # Only the live group knows whether a live entry is still pending.
                elements.pop((PENDING, group + id), None)
            self._copied += 1
            if id_order(text) > id_order(self._copied_id):
                self._copied_id, added = text, added + 1
        elements[STREAM_HEADER] = self._copied_id, max(added, len(missing) + self._copied), deleted_id
        self._first_unread: list[bytes] = []
        for (table, name), value in elements.items():
            if table == GROUPS and (unread := min(filter(GROUP.unpack(value)[0].__lt__, missing), default=None)):
                self._first_unread += [name, format_id(unread)]
        self.row = old._replace(effects=effects_from(STREAM, old.name, elements))

    def _live_entries(self, last_id: bytes) -> Iterator[tuple[bytes, list[bytes]]]:
        start = b"-"
        while True:
            page = self._server.ask(self._old.db, b"XRANGE", self._old.name, start, last_id, b"COUNT", PIECE_ELEMENTS)
            self._server.check([page])
            yield from page
            if len(page) < PIECE_ELEMENTS:
                return
            start = b"(" + page[-1][0]

    def last_command(self, marker: bytes, progress: bytes) -> Command:
        """Return the script that completes the merge.

        Safety: The script sets the marker itself, so that a refusal whose reply is lost is not taken for success."""
        keys = temporary_name(self._old.name), self._old.name, marker
        about = progress, MARKER_S, self._old.expires_ms, self._copied_id, self._copied
        return b"EVAL", _SCRIPT, len(keys), *keys, *about, *self._first_unread
