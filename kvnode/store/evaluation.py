"""How a leader evaluates: it changes the key space at once, and can take it back.

    open layer      what keys were before the commands of the batch in the making
    logged layers   the same for each record that is logged and not committed, each with the record's last seq

So a command sees what all before it have done, though none of that is committed yet: the increments that many clients
pipeline come out as if each had waited for the one before. Is a record committed, its layer is dropped. Is it lost, the
key space goes back, the newest layer first.

Safety: What is answered from the key space is true only when all is committed that it held then. `seen` says how far
that is for the keys that were looked at: the last seq of the newest layer that has one of them, OPEN for the open one,
0 where none of them has changed since. The caller resets it.

Safety: While the key space goes back, nobody reads or changes it (`is_rolling_back`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from kvnode import versions
from kvnode.reply import CommandAborted, CommandError, Reply
from kvnode.store.before import Before
from kvnode.store.contents import Aside
from kvnode.store.effects import Entry
from kvnode.store.keyspace import KeySpace
from kvnode.store.script_sources import LoadedScripts, RecentScripts
from kvnode.store.values import string_of
from kvnode.store.watches import Watches

OPEN: Final = 2**62 - 1  # above every seq; compiled code compares no larger number without a call
BACK_AT_ONCE_MAX: Final = 1_000  # keys
EFFECT_BYTES: Final = 24  # what the log takes for one beside its key and values, at most


class Layer(Before):
    """`aside`: all that there was before a FLUSHALL, with which this layer begins."""

    def __init__(self, aside: Aside | None = None) -> None:
        super().__init__()
        self.last_seq = OPEN
        self.aside = aside
        self.scripts: LoadedScripts | None = None  # before this layer, if it changed them


Part = tuple[Layer, int, int]
"""Its first layer, and the effects and bytes before it. Not the layer's number: older ones are committed meanwhile."""


class TakesLong(CommandAborted):
    """The command is to be evaluated anew, in slices."""


class NotYet(CommandAborted):
    """It may be possible in a moment: then all of it, also what a transaction or a script did before."""


def _run_nothing(command: list[bytes], **_: bool) -> Reply:
    return CommandError("ERR nested commands are not supported here")


class Evaluation:
    """`effects` are the entries of the open batch, in order. Their number before a command is evaluated is the bookmark
    for `finish` after it; `mark_logged` ends the batch. `bytes`: what they have together, about."""

    effects: list[Entry]

    def __init__(self, keyspace: KeySpace) -> None:
        self.keyspace = keyspace
        self.limits = keyspace.limits
        self.seen = 0
        self.effects = []
        self.bytes = 0
        self.expired_keys = 0
        self.why_not_new: Callable[[], str] = str
        """Empty, or which members may not know new effects."""
        self.run: Callable[..., Any] = _run_nothing
        """Evaluates a command within another one (running.py)."""
        self.stopwatch: Callable[[], float] = float
        """Seconds, by which a transaction pauses."""
        self.pulse: Callable[[], None] = lambda: None
        """Keeps the node's heartbeats going. Work that cannot yield calls it every few milliseconds."""
        self.scripts: Any = None
        """Who keeps and runs them."""
        self.caller_scripts = RecentScripts()
        """The scripts of the connection whose command is being evaluated."""
        self.watches = Watches()
        self.layers: list[Layer] = []  # the oldest first
        self._leaving: list[Layer] = []  # those that the key space goes back by, the newest first

    def __repr__(self) -> str:
        logged = [layer.last_seq for layer in self.layers if layer.last_seq != OPEN]
        return f"Evaluation open={len(self.effects)} logged={logged} of {self.keyspace!r}"

    # Looking

    @property
    def now_ms(self) -> int:
        return self.keyspace.now_ms

    def get(self, key: bytes) -> bytes | None:
        """The value of a string."""
        if self.layers or self.keyspace.deadlines.count:
            value = self.lookup(key)
        else:
            value = self.keyspace.values.of(key).get(key)
        return value if value is None or type(value) is bytes else string_of(value)

    def lookup(self, key: bytes) -> Any:
        """As the key space has it; raises `seen`."""
        layers = self.layers
        for i in range(len(layers) - 1, -1, -1):
            layer = layers[i]
            if key in layer.values or layer.aside is not None:
                if layer.last_seq > self.seen:
                    self.seen = layer.last_seq
                break
        return self.keyspace.lookup(key)

    def see_all(self) -> None:
        """Raise `seen` to what holds for whoever looks at all keys: the newest layer that has any."""
        for layer in reversed(self.layers):
            if layer.values or layer.aside is not None:
                self.seen = max(self.seen, layer.last_seq)
                return

    def deadline(self, key: bytes) -> int:
        """When a key that is there goes, in log time; 0: it stays."""
        return self.keyspace.deadlines.get(key)

    def loaded_scripts(self) -> LoadedScripts:
        """Return the replicated scripts, and raise `seen` to their last change."""
        for layer in self.layers:
            if layer.scripts is not None:
                self.seen = max(self.seen, layer.last_seq)
        return self.keyspace.scripts

    # Changing: each call is one effect

    def allow_new(self) -> None:
        """To be called before the first effect of a command, where one may be of a kind that members of version 0.1.0
        do not know. Raises NotYet as long as not all have said that they do."""
        if not self.keyspace.level and (reason := self.why_not_new()):
            raise NotYet(f"CLUSTERDOWN {reason}; the command was not applied")

    def do(self, *effect: Any) -> None:
        self.take(effect)

    def take(self, effect: Entry) -> None:
        if self.keyspace.undo is None:
            self._open(Layer())
        if self.watches.of:
            self.watches.changed(effect[1])
        self.keyspace.take(effect)
        self.effects.append(effect)
        self.bytes += EFFECT_BYTES
        for word in effect[1:]:
            if type(word) is bytes:
                self.bytes += len(word)

    def set(self, key: bytes, value: bytes, deadline_ms: int = 0) -> None:
        """The most common one; with a deadline it is two, before which `allow_new` is to be called."""
        keyspace = self.keyspace
        if keyspace.undo is None:
            self._open(Layer())
        if self.watches.of:
            self.watches.changed(key)
        keyspace.put(key, value, deadline_ms)
        self.effects.append(("SET", key, value))
        size = len(key) + EFFECT_BYTES
        self.bytes += size + len(value)
        if deadline_ms:
            keyspace.raise_level(versions.HASHES_AND_EXPIRY)
            self.bytes += size
            self.effects.append(("EXPIREAT", key, deadline_ms))

    def upd(self, key: bytes, value: bytes) -> None:
        """Replace the value of an existing key and keep its TTL. This is a faster `do("UPD", key, value)`."""
        if self.keyspace.undo is None:
            self._open(Layer())
        if self.watches.of:
            self.watches.changed(key)
        self.keyspace.put(key, value)
        self.effects.append(("UPD", key, value))
        self.bytes += EFFECT_BYTES + len(key) + len(value)

    def update(self, key: bytes, value: bytes) -> None:
        """Another value for a key that exists. Its deadline stays."""
        if self.keyspace.deadlines.get(key):
            self.upd(key, value)
        else:
            self.set(key, value)

    def flush(self) -> None:
        """Remove every key."""
        for key in list(self.watches.of):
            if key in self.keyspace.values:
                self.watches.changed(key)
        self._open(Layer(self.keyspace.put_aside()))
        self.effects.append(("FLUSHALL",))

    def change_scripts(self, effect: Entry) -> None:
        keyspace = self.keyspace
        if keyspace.undo is None:
            self._open(Layer())
        if self.layers[-1].scripts is None:
            self.layers[-1].scripts, keyspace.scripts = keyspace.scripts, keyspace.scripts.copy()
        keyspace.take(effect)
        self.effects.append(effect)
        self.bytes += EFFECT_BYTES + len(effect[-1])

    def expire(self, keys: Iterable[bytes]) -> None:
        """Safety: Before anybody looks at a key whose time is up, it goes by an entry of its own."""
        keyspace = self.keyspace
        for key in keys:
            if 0 < keyspace.deadlines.get(key) <= keyspace.now_ms:
                self.do("DEL", key)
                self.expired_keys += 1

    def _open(self, layer: Layer) -> None:
        self.layers.append(layer)
        self.keyspace.undo = layer

    # The brackets around one command

    def finish(self, bookmark: int) -> bool:
        """The command is evaluated. True: what it changed is now one entry, the last of `effects`. False: a read."""
        effects = self.effects
        count = len(effects) - bookmark
        if count > 1:
            effects[bookmark:] = [("TX", effects[bookmark:])]
        return count > 0

    # A part of a batch that may be taken back alone: it has layers of its own

    def begin_part(self) -> Part:
        """Where it begins, for one of the next two."""
        layer = Layer()
        self._open(layer)
        return layer, len(self.effects), self.bytes

    def end_part(self, part: Part) -> None:
        """It stays. Where it is small it joins the layer before: each one costs every look at a key."""
        layers, first = self.layers, part[0]
        is_small = layers[-1] is first and len(first.values) <= BACK_AT_ONCE_MAX
        if is_small and len(layers) > 1 and layers[-2].last_seq == OPEN:
            layers[-2].scripts = layers[-2].scripts or first.scripts
            layers[-2].absorb(layers.pop())
            self.keyspace.undo = layers[-1]

    def take_part_back(self, part: Part) -> None:
        first, bookmark, self.bytes = part
        layers = self.layers
        self.keyspace.undo = None
        for _ in range(len(layers) - layers.index(first)):
            self._go_back(layers.pop(), OPEN)
        del self.effects[bookmark:]
        if layers and layers[-1].last_seq == OPEN:
            self.keyspace.undo = layers[-1]
        if not bookmark and self.seen == OPEN:  # no record will come that a reply could wait for
            self.seen = 0
            self.see_all()

    # The life of a layer

    def mark_logged(self, last_seq: int) -> list[Entry]:
        """End the batch: its entries are logged as the record that ends at `last_seq`. Returns them."""
        for layer in reversed(self.layers):
            if layer.last_seq != OPEN:
                break
            layer.last_seq = last_seq
        entries, self.effects = self.effects, []
        self.bytes = 0
        self.keyspace.undo = None
        self.keyspace.limit_touched(len(entries))
        return entries

    def committed(self, seq: int) -> None:
        """Nobody goes back behind `seq`."""
        layers = self.layers
        while layers and layers[0].last_seq <= seq:
            layer = layers.pop(0)
            self.keyspace.forget(layer)
            if layer.aside is not None:
                self.keyspace.throw_away(layer.aside)

    def roll_back(self, *, logged: bool = False) -> None:
        """What is not logged has not happened. `logged`: nor has what is logged and not committed, as far as is known
        here. Where that is much, `go_back_some` is to follow until it is done."""
        layers = self.layers
        while layers and (logged or layers[-1].last_seq == OPEN):
            self._leaving.append(layers.pop())
        self.effects = []
        self.bytes = 0
        self.keyspace.undo = None
        if logged:
            self.watches.clear()
        if self._leaving:
            self.go_back_some(BACK_AT_ONCE_MAX)

    @property
    def is_rolling_back(self) -> bool:
        return bool(self._leaving)

    def go_back_some(self, count: int) -> bool:
        """By up to `count` keys. True: there is more to do, call again."""
        while self._leaving:
            if self._go_back(self._leaving[0], count):
                return True
            del self._leaving[0]
        return False

    def _go_back(self, layer: Layer, count: int) -> bool:
        if layer.scripts is not None:
            self.keyspace.scripts = layer.scripts
        if layer.aside is None:
            return self.keyspace.go_back(layer, count)
        self.keyspace.bring_back(layer.aside)
        return False
