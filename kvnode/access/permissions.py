"""Decides whether a user may run a request."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvnode.access.categories import ONLY_DENIED_BY, categories_of
from kvnode.access.denials import CHANNEL, COMMAND, KEY, Denial
from kvnode.access.patterns import PatternSet
from kvnode.access.relayed import is_relayed
from kvnode.access.targets import (
    NO_ACCESS,
    READS,
    WRITES,
    all_keys_access,
    channels_used,
    keys_by_access,
    sole_key_access,
)
from kvnode.store.command_table import find, resolve, try_resolve
from kvnode.store.commands.receipts import RECEIPTS
from kvnode.store.execution.spec import CommandSpec

if TYPE_CHECKING:
    from mypy_extensions import i64

READS_AND_WRITES: Final = READS | WRITES
WORD_BYTES_MAX: Final = 1024
"""The longest pattern or command rule. A pattern of this size takes up to 6 ms to compile."""
_NAME_BYTES_MAX: Final = 32  # longer than any command's name, so longer input is not searched
_BUCKETS: Final = 64
_ADMIN_REQUEST: Final = [b"CONFIG", b"SET", b"redeliver_keys", b""]
CHANGES_USERS: Final = frozenset(("ACL|SETUSER", "ACL|DELUSER", "ACL|IMPORT"))
"""Safety: These need all rights. They failed up to release 0.4.0, so `~shop:* +@all` was never meant to allow them."""
CHANGES_CLUSTER: Final = frozenset(("CONFIG|CACHEKEYS", "CONFIG|CLUSTERSET", "CONFIG|CLUSTERUNSET", "UPGRADE"))
"""Safety: So do these. Up to release 0.4.0, `+config` changed fewer settings, and a restart undid its changes.
CONFIG CACHEKEYS previews such a change, and names keys."""
_ALSO_NEEDS: Final = {
    "CONFIG|ORIGINS": [[b"CONFIG", b"GET", b"*"]],
    "MEMBER|REPLACE": [[b"MEMBER", b"ADD", b"new"], [b"MEMBER", b"REMOVE", b"old"]],
}
"""Safety: A newer command must not do what a user's rules deny under an older name."""
_KEY_MARKERS: Final = {READS: b"%R~", WRITES: b"%W~", READS_AND_WRITES: b"~"}


class Selector:
    """A set of commands, keys and channels. One selector must allow the whole of a request.

    `commands` holds rules in lower case, such as `-config|set`. The first is `+@all` or `-@all`, and the last one that
    applies to a request decides. `keys` maps each pattern to its access. The lookup tables are built on first use.
    """

    def __init__(self, commands: list[bytes], keys: dict[bytes, int], channels: list[bytes]) -> None:
        self._commands = commands
        self._keys = {b"*": READS_AND_WRITES} if keys.get(b"*") == READS_AND_WRITES else keys
        self._channels = channels
        self._positions: dict[bytes, int] = {}
        self._last_rules: dict[str, int] = {}
        self._key_patterns: dict[int, PatternSet] = {}
        self._channel_patterns: PatternSet | None = None

    @property
    def commands_text(self) -> bytes:
        """The `commands` field of ACL GETUSER."""
        return b" ".join(self._commands)

    @property
    def keys_text(self) -> bytes:
        """The `keys` field of ACL GETUSER."""
        return b" ".join([_KEY_MARKERS[access] + pattern for pattern, access in self._keys.items()])

    @property
    def channels_text(self) -> bytes:
        """The `channels` field of ACL GETUSER."""
        return b" ".join([b"&" + pattern for pattern in self._channels])

    @property
    def text(self) -> bytes:
        reset = b"" if b"*" in self._channels else b"resetchannels"
        return b" ".join([part for part in (self.keys_text, reset, self.channels_text, self.commands_text) if part])

    @property
    def is_unrestricted(self) -> bool:
        """Safety: The gate checks nothing for such a user, so a single restriction of any kind makes this false."""
        if self._keys.get(b"*") != READS_AND_WRITES or b"*" not in self._channels:
            return False
        return all(rule.startswith(b"+") for rule in self._commands)

    def key_patterns(self, access: int) -> list[bytes]:
        """Safety: One pattern must grant all of the access. Reading by one and writing by another is not enough."""
        return [pattern for pattern, granted in self._keys.items() if granted & access == access]

    def allows_command(self, spec: CommandSpec, args: list[bytes]) -> bool:
        # Safety: The log has all keys, messages and password hashes, so no category grants it to a restricted user.
        if spec.name == "BACKUP" and b"+backup" not in self._commands:
            return False
        position = self._last_rule(spec)
        if len(args) > 1 and len(args[1]) <= WORD_BYTES_MAX:  # A rule such as `+select|0` names the first argument.
            position = max(position, self._positions.get((spec.name.encode() + b"|" + args[1]).lower(), 0))
        return self._commands[position].startswith(b"+")

    def always_allows_command(self, spec: CommandSpec) -> bool:
        """Whether the command is allowed whatever its first argument is."""
        position = self._last_rule(spec)
        exception = f"-{spec.name.lower()}|".encode()
        is_excepted = any(rule.startswith(exception) for rule in self._commands[position:])
        return self._commands[position].startswith(b"+") and not is_excepted

    def _last_rule(self, spec: CommandSpec) -> int:
        """Return the position of the last rule that names the command, its container or one of its categories."""
        position = self._last_rules.get(spec.name)
        if position is None:
            if not self._positions:
                self._positions = {rule[1:]: index for index, rule in enumerate(self._commands)}
            name = spec.name.lower()
            names = [name, name.partition("|")[0], *[f"@{category}" for category in categories_of(spec)]]
            position = max([self._positions.get(each.encode(), 0) for each in names])
            denying = ONLY_DENIED_BY.get(spec.name, b"")
            if denying in self._commands:
                position = max(position, self._commands.index(denying))
            self._last_rules[spec.name] = position
        return position

    def first_denied_key(self, runs: list[tuple[list[bytes], int]], all_keys: int) -> int:
        """Return the index of the first key that is denied, or -1. The need for all keys counts as one last key."""
        before = 0
        for keys, access in runs:
            index = self.keys_for(access).first_mismatch(keys)
            if index < 0 and RECEIPTS in keys and not self.allows_key(RECEIPTS, access):
                index = keys.index(RECEIPTS)
            if index >= 0:
                return before + index
            before += len(keys)
        # Safety: A command such as KEYS names no key, so only the pattern `*` can allow it.
        return -1 if all_keys == NO_ACCESS or self.keys_for(all_keys).matches_all else before

    def allows_key(self, key: bytes, access: int) -> bool:
        """Safety: The receipts need an admin. They hold other users' jobs, and a forged one pushes to any key."""
        patterns = self.keys_for(access)
        if key == RECEIPTS:
            return patterns.matches_all and self.allows_command(resolve(_ADMIN_REQUEST), _ADMIN_REQUEST)
        return patterns.matches(key)

    def is_too_costly(self, runs: list[tuple[list[bytes], int]]) -> bool:
        return any(self.keys_for(access).is_too_costly(keys) for keys, access in runs)

    def keys_for(self, access: int) -> PatternSet:
        patterns = self._key_patterns.get(access)
        if patterns is None:
            patterns = self._key_patterns[access] = PatternSet(self.key_patterns(access))
        return patterns

    def first_denied_channel(self, channels: list[bytes], are_patterns: bool) -> int:
        """Return the index of the first channel that is denied, or -1."""
        if not channels or b"*" in self._channels:
            return -1
        if are_patterns:  # Safety: `news?` matches the text `news*`, which would subscribe to more channels.
            granted = set(self._channels)
            return next((index for index, pattern in enumerate(channels) if pattern not in granted), -1)
        if self._channel_patterns is None:
            self._channel_patterns = PatternSet(self._channels)
        return self._channel_patterns.first_mismatch(channels)


class _Shortcut:
    """A quick permission check for one command name.

    A request with this name is allowed if argument 1 matches `keys`, and if `is_variadic`, no more keys follow."""

    def __init__(self, name: bytes, keys: PatternSet, is_variadic: bool) -> None:
        self.name = name
        self.keys = keys
        self.is_variadic = is_variadic
        self.next: _Shortcut | None = None


_NO_KEYS: Final = PatternSet(())


def _bucket(name: bytes) -> i64:
    """Hash a name that is not empty. Compiled, this is several times cheaper than a lookup in a dict."""
    first: i64 = name[0]
    length: i64 = len(name)
    return (first + (length << 3)) & (_BUCKETS - 1)


class Permissions:
    """The commands, keys and channels that a user may use.

    `selectors` starts with the root selector, which holds the rules outside parentheses.

    `text` is the canonical form of the rules, without the user's name, state and passwords."""

    def __init__(self, selectors: list[Selector]) -> None:
        self.selectors = selectors
        self.text = b" ".join([selectors[0].text, *[b"(%b)" % selector.text for selector in selectors[1:]]])
        self.is_unrestricted = any(selector.is_unrestricted for selector in selectors)
        self._shortcuts: list[_Shortcut | None] = [None] * _BUCKETS  # a hash table with chaining
        self._shared_patterns: dict[tuple[bytes, ...], PatternSet] = {}

    def allows_quickly(self, args: list[bytes]) -> bool:
        """The hot path: return True if an unresolved request is certainly allowed, and False if `check` must decide."""
        count = len(args)
        if count < 2:
            return False
        name = args[0]
        shortcut = self._stored_shortcut(name)
        if shortcut is None:
            shortcut = self._find_shortcut(name)
        if shortcut is None or (shortcut.is_variadic and count > 2):  # Safety: A shortcut checks only the first key.
            return False
        return shortcut.keys.matches(args[1]) and args[1] != RECEIPTS

    def _stored_shortcut(self, name: bytes) -> _Shortcut | None:
        shortcut = self._shortcuts[_bucket(name)] if len(name) > 0 else None
        while shortcut is not None and shortcut.name != name:
            shortcut = shortcut.next
        return shortcut

    def _find_shortcut(self, name: bytes) -> _Shortcut | None:
        """Only known names in upper or lower case are stored, so a client cannot make the table grow."""
        spec = find(name) if len(name) <= _NAME_BYTES_MAX else None
        if spec is None:
            return None
        if not name.islower():
            name = name.upper()
        shortcut = self._stored_shortcut(name)
        if shortcut is None:
            shortcut = self._build_shortcut(name, spec)
            shortcut.next = self._shortcuts[_bucket(name)]
            self._shortcuts[_bucket(name)] = shortcut
        return shortcut

    def _build_shortcut(self, name: bytes, spec: CommandSpec) -> _Shortcut:
        if spec.internal_name or spec.subcommands or spec.no_auth:
            return _Shortcut(name, _NO_KEYS, False)
        access = sole_key_access(spec)
        is_variadic = access == NO_ACCESS
        if is_variadic:
            access = _key_list_access(spec)
        if access == NO_ACCESS:
            return _Shortcut(name, _NO_KEYS, False)
        allowing = [selector for selector in self.selectors if selector.always_allows_command(spec)]
        patterns = tuple([pattern for selector in allowing for pattern in selector.key_patterns(access)])
        if patterns not in self._shared_patterns:
            self._shared_patterns[patterns] = PatternSet(patterns)
        return _Shortcut(name, self._shared_patterns[patterns], is_variadic)

    def selectors_for(self, spec: CommandSpec, args: list[bytes]) -> list[Selector]:
        """Return the selectors that allow a command. Safety: Only their keys and channels count for it."""
        return [selector for selector in self.selectors if selector.allows_command(spec, args)]

    def _lacks_older_right(self, spec: CommandSpec) -> bool:
        return spec.name in _ALSO_NEEDS and not all(
            self.selectors_for(resolve(each), each) for each in _ALSO_NEEDS[spec.name]
        )

    def check(self, spec: CommandSpec, args: list[bytes]) -> Denial | None:
        """Return why a request is denied, or None if it is allowed. `spec` is `resolve(args)`.

        As in Redis, the denial comes from the selector that got furthest: the command, then keys, then channels."""
        if spec.name in CHANGES_USERS and not self.selectors[0].is_unrestricted:
            return Denial(COMMAND, spec.name.lower().encode())
        if self.is_unrestricted or spec.no_auth:
            return None
        if spec.name in CHANGES_CLUSTER or self._lacks_older_right(spec):
            return Denial(COMMAND, spec.name.lower().encode())
        if spec.name == "RELAY" and is_relayed(args[2:]) and (relayed := try_resolve(args[2:])) is not None:
            return self.check(relayed, args[2:])
        allowing = self.selectors_for(spec, args)
        if not allowing:
            return Denial(COMMAND, spec.name.lower().encode())
        runs = keys_by_access(spec, args)
        all_keys = all_keys_access(spec, args)
        channels, are_patterns = channels_used(spec, args)
        denied_key = denied_channel = -1
        for selector in allowing:
            index = selector.first_denied_key(runs, all_keys)
            if index >= 0:
                denied_key = max(denied_key, index)
                continue
            index = selector.first_denied_channel(channels, are_patterns)
            if index < 0:
                return None
            denied_channel = max(denied_channel, index)
        if denied_channel >= 0:
            return Denial(CHANNEL, channels[denied_channel])
        return Denial(KEY, _key_at(runs, denied_key), any(selector.is_too_costly(runs) for selector in allowing))


def _key_at(runs: list[tuple[list[bytes], int]], index: int) -> bytes:
    for keys, _ in runs:
        if index < len(keys):
            return keys[index]
        index -= len(keys)
    return b"*"


def _key_list_access(spec: CommandSpec) -> int:
    """For a command that takes only a list of keys, such as DEL, return what it needs for one key. Else NO_ACCESS."""
    if spec.arity != -2 or spec.keys != (1, -1, 1):
        return NO_ACCESS
    args = [spec.name.encode(), b"key"]
    runs = keys_by_access(spec, args)
    if len(runs) != 1 or all_keys_access(spec, args) != NO_ACCESS or channels_used(spec, args)[0]:
        return NO_ACCESS
    return runs[0][1]


UNRESTRICTED: Final = Permissions([Selector([b"+@all"], {b"*": READS_AND_WRITES}, [b"*"])])
