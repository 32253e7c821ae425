"""Memory accounting for one Lua runtime."""

from __future__ import annotations

from typing import Any, Final

from kvnode.scripting.interning import Interner

STRING_OVERHEAD_BYTES: Final = 60  # A string's header, and its slots in the string table and in an array.
GARBAGE_BYTES_MAX: Final = 2 * 1024 * 1024  # More than this is collected between scripts.
SAMPLED_BYTES_MIN: Final = 32  # Lua hashes only some bytes of a string of this size or more.
SAMPLED_STRINGS_MAX: Final = 256  # A script that reads more such strings gets the help of the Interner.


class LuaMemory:
    """Measures and limits the memory of one Lua runtime.

    It sets the allocator's hard limit: twice `limit`, plus the baseline that no script is charged for.

    Safety: lupa allocates outside Lua's protected calls, where a failure would exit the process or deadlock it.
    Check `has_space` before passing any string or table to Lua.
    """

    def __init__(self, lua: Any, limit: int) -> None:
        self._lua = lua
        self._limit = limit
        self._get_used = lua.get_memory_used
        self._interner = Interner(lua)
        self._sampled_strings = 0
        self.baseline = 0
        """Bytes of libraries and compiled scripts."""

    def used(self) -> int:
        """Return the bytes in use above the baseline, including garbage."""
        total: int = self._get_used()
        return total - self.baseline

    def add_to_baseline(self, size: int) -> None:
        self.baseline += size
        if size > 0:  # An evicted script takes memory until it is collected.
            self._set_hard_limit()

    def has_space(self, size: int) -> bool:
        """Return whether Lua can allocate `size` more bytes, after a collection if necessary."""
        if self._fits(size):
            return True
        self.collect()
        return self._fits(size)

    def may_double(self) -> bool:
        """Return whether the memory in use can double and still leave half of the hard limit free."""
        return 2 * self.used() < self._limit

    def _fits(self, size: int) -> bool:
        """A new string may double Lua's string table, which adds up to 60% to the memory in use. 5% of the
        hard limit stays free for small allocations."""
        return 16 * self.used() + 10 * size < 19 * self._limit

    def prepare(self, string: bytes) -> bytes:
        """Return a string that must fit and is about to be passed to Lua."""
        if len(string) >= SAMPLED_BYTES_MIN:
            self._sampled_strings += 1
            if self._sampled_strings > SAMPLED_STRINGS_MAX:
                self._interner.intern(string)
        return string

    def shrink(self) -> bool:
        """Free what a script left behind. Return False if that fails.

        Safety: no script may take memory from the next one.
        """
        if self._sampled_strings > SAMPLED_STRINGS_MAX:
            self._interner.forget()
        self._sampled_strings = 0
        if self.used() <= GARBAGE_BYTES_MAX:
            return True
        for _ in range(4):  # Each cycle only halves Lua's stack, string table and concatenation buffer.
            self.collect()
            if self.used() <= GARBAGE_BYTES_MAX // 2:
                return True
        return False

    def collect(self) -> None:
        self._lua.set_max_memory(0)  # The collector allocates, too.
        self._lua.gccollect()
        self._set_hard_limit()

    def _set_hard_limit(self) -> None:
        self._lua.set_max_memory(2 * (self._limit + self.baseline))
