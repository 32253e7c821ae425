"""Passes many similar strings to Lua in linear time.

Lua 5.1 keeps one copy of each string in a hash table, and hashes at most 32 evenly spaced bytes of it. Jobs that differ
only in an id therefore share a chain, and Lua compares each new one with all the others. Redis changes the hash in its
copy of Lua. lupa has no such option, so this module saves Lua the search: it remembers what a long chain holds, and
empties the bucket while Lua creates a string that is not among those. It then links the chain behind the new string.
A string that the chain already holds is moved to its head. Only the order within a chain differs from Lua's own.

Safety: this reads and writes Lua's private structures (lstate.h and lobject.h), which have not changed since 5.1.5, the
last release of 5.1. It does nothing unless they have the expected contents.

Safety: Lua must not collect garbage or resize the table while a chain is unlinked. Either event also changes the
chains, so all that is known about them is then discarded. Otherwise Lua only adds to the head of a chain.
"""

from __future__ import annotations

import ctypes
from ctypes import POINTER, c_char_p, c_int, c_size_t, c_ubyte, c_uint, c_void_p
from typing import Any, Final

from lupa import lua51

from kvnode.invariant import invariant

SIMILAR_MIN: Final = 32
"""Lua searches a chain itself until this many strings with the same hashed bytes have been passed."""
SAMPLES_MAX: Final = 10_000
GC_PAUSE: Final = 200
"""Lua's default. Each collection sets the next threshold to a multiple of this, which is an even number."""

_OBJECT_HEADER: Final = (("next", c_size_t), ("type", c_ubyte), ("marked", c_ubyte))


class _String(ctypes.Structure):
    """The header of a Lua string (TString). The string's bytes follow it."""

    _fields_ = (*_OBJECT_HEADER, ("reserved", c_ubyte), ("hash", c_uint), ("size", c_size_t))


class _Thread(ctypes.Structure):
    """The start of lua_State."""

    _fields_ = (*_OBJECT_HEADER, ("status", c_ubyte), ("top_and_base", c_void_p * 2), ("shared", c_void_p))


class _Shared(ctypes.Structure):
    """The start of global_State. `gc_phase` is 0 between two collections."""

    _fields_ = (
        ("buckets", POINTER(c_size_t)),
        ("string_count", c_uint),
        ("bucket_count", c_int),
        ("allocator", c_void_p * 2),
        ("white", c_ubyte),
        ("gc_phase", c_ubyte),
        ("sweep_position", c_int),
        ("gc_lists", c_void_p * 6),
        ("buffer", c_size_t * 3),
        ("gc_threshold_bytes", c_size_t),
        ("total_bytes", c_size_t),
        ("estimate_and_debt", c_size_t * 2),
        ("gc_pause", c_int),
    )


def _load_api() -> Any:
    """Return lupa's copy of Lua's C API, or None if this build of lupa does not export it."""
    if ctypes.sizeof(c_void_p) != 8:  # Other platforms may pad a TString.
        return None
    try:
        api = ctypes.PyDLL(lua51.__file__)
        api.lua_pushlstring.argtypes, api.lua_pushlstring.restype = (c_void_p, c_char_p, c_size_t), None
        api.lua_tolstring.argtypes, api.lua_tolstring.restype = (c_void_p, c_int, c_void_p), c_void_p
        api.lua_settop.argtypes, api.lua_settop.restype = (c_void_p, c_int), None
    except (OSError, AttributeError):
        return None
    return api


_API: Final = _load_api()
_NEW_THREAD: Final = b"local thread = coroutine.create(function() end) return {thread}, tostring(thread)"


class _Chain:
    """What is known of a bucket of Lua's table: its strings from the address `head` on."""

    def __init__(self) -> None:
        self.head = 0
        self.addresses: dict[int, int] = {}  # by Python's hash of the string
        self._previous: dict[int, int] = {}  # the address of the string in front of each but the head

    def catch_up(self, head: int) -> None:
        """Add the strings that Lua has put in front of the known ones."""
        at = head
        while at and at != self.head:
            string = _String.from_address(at)
            self.addresses[hash(ctypes.string_at(at + ctypes.sizeof(_String), string.size))] = at
            self._previous[string.next] = at
            at = string.next
        self.head = head

    def push(self, at: int) -> None:
        _String.from_address(at).next = self.head
        self._previous[self.head] = at
        self.head = at

    def move_to_head(self, at: int) -> None:
        if at != self.head:
            previous, following = self._previous[at], _String.from_address(at).next
            _String.from_address(previous).next = following
            self._previous[following] = previous
            self.push(at)


class Interner:
    """Places strings in Lua's string table, so that Lua need not search it for each.

    Create it before the sandbox removes Lua's globals. `searches_saved` counts the strings that it has placed."""

    def __init__(self, lua: Any) -> None:
        self.searches_saved = 0
        self._lua = lua  # The addresses below are valid while the runtime and the thread's table exist.
        self._thread_table, name = lua.execute(_NEW_THREAD)
        self._thread = int(name.split()[-1], 16)
        self._shared = self._find_shared()
        self._counts: dict[tuple[int, bytes], int] = {}  # by a string's length and the bytes that Lua hashes
        self._lua_hashes: dict[tuple[int, bytes], int] = {}  # the same
        self._chains: dict[int, _Chain] = {}  # Safety: by bucket, because strings with different hashes share one.
        self._bucket_count = 0

    def _find_shared(self) -> _Shared | None:
        if _API is None or self._lua.lua_implementation != b"Lua 5.1":
            return None
        shared = _Shared.from_address(_Thread.from_address(self._thread).shared)
        is_expected = shared.gc_pause == GC_PAUSE and shared.total_bytes == self._lua.get_memory_used(total=True)
        return shared if is_expected else None

    def forget(self) -> None:
        self._counts.clear()
        self._lua_hashes.clear()
        self._chains.clear()

    def intern(self, string: bytes) -> None:
        """Put a string of at least 32 bytes at the head of its chain, where Lua finds it at once if it is passed next.

        Safety: the caller must have checked that Lua has space for the string."""
        step = len(string) // 32 + 1
        sample = len(string), string[: step - 2 : -step]
        lua_hash = self._lua_hashes.get(sample)
        if lua_hash is None and self._count(sample) < SIMILAR_MIN:
            return
        shared = self._shared
        if shared is None or not self._is_stable(shared):
            return
        if lua_hash is None:
            self._lua_hashes[sample] = _String.from_address(self._create(string)).hash
            return
        buckets, bucket = shared.buckets, lua_hash % shared.bucket_count
        chain = self._chains.get(bucket) or self._chains.setdefault(bucket, _Chain())
        chain.catch_up(buckets[bucket])
        at = chain.addresses.get(hash(string))
        if at is None:
            buckets[bucket] = 0
            at = chain.addresses[hash(string)] = self._create(string)
            invariant(buckets[bucket] == at, "Lua put a string into another bucket")
            chain.push(at)
        else:  # If this is another string with the same hash in Python, Lua searches the rest of the chain.
            chain.move_to_head(at)
            buckets[bucket] = at
        self.searches_saved += 1

    def _count(self, sample: tuple[int, bytes]) -> int:
        if len(self._counts) >= SAMPLES_MAX:
            self._counts.clear()
        count = self._counts[sample] = self._counts.get(sample, 0) + 1
        return count

    def _is_stable(self, shared: _Shared) -> bool:
        """Return whether Lua can create one string without a collection or a resize. Drop the chains after either.

        Lua does not count its collections. This makes the threshold odd, so an even one shows that there was one."""
        if shared.gc_threshold_bytes % 2 == 0 or shared.bucket_count != self._bucket_count or shared.gc_phase:
            self._chains.clear()
            if len(self._lua_hashes) >= SAMPLES_MAX:
                self._lua_hashes.clear()
            self._bucket_count = shared.bucket_count
            shared.gc_threshold_bytes |= 1
        has_room = shared.total_bytes < shared.gc_threshold_bytes and shared.string_count < shared.bucket_count
        return bool(has_room and not shared.gc_phase)

    def _create(self, string: bytes) -> int:
        """Make Lua find or create a string. Nothing refers to it, so its address is valid until a collection."""
        _API.lua_pushlstring(self._thread, string, len(string))
        address: int = _API.lua_tolstring(self._thread, -1, None)
        _API.lua_settop(self._thread, -2)
        return address - ctypes.sizeof(_String)


def is_supported() -> bool:
    return Interner(lua51.LuaRuntime(encoding=None, max_memory=0))._shared is not None
