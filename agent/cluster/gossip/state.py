"""The local copy of one node's state: key → (value, version).

This is Scuttlebutt reconciliation (van Renesse, Dumitriu, Gough, Thomas 2008), with chitchat's expiring tombstones and watermark.
Invariant: a copy with `floor` f holds each key's newest version up to f, unless a later version supersedes it or it is a tombstone at
or below `collected`. A node's versions are therefore sent oldest first, although nodes are ordered newest first.
"""

from collections.abc import Iterator
from sys import intern

from msgspec import Struct

from agent.cluster.gossip.messages import Item, NodeDelta, Position, item_bytes


class StoredValue(Struct, gc=False):
    """A stored value. `since` is when it was received, in seconds on the host's clock."""

    value: bytes | None
    version: int
    since: float


Change = tuple[str, bytes | None]
"""(key, new value or None if deleted)."""


class NodeState:
    """The local copy of one node's keys."""

    __slots__ = ("absent_since", "changed_at", "collected", "floor", "generation", "items", "known", "name", "refill_to", "unconfirmed")

    def __init__(self, name: str, generation: int, now: float) -> None:
        self.name = name
        self.generation = generation
        self.floor = 0
        self.collected = 0
        self.items: dict[str, StoredValue] = {}
        self.changed_at = now
        self.absent_since = -1.0
        """When the member stopped being live, or -1 while it is live."""
        self.unconfirmed: set[str] | None = None
        """During a refill: existing keys that the refill has not confirmed yet."""
        self.refill_to = 0
        self.known = 0
        """During a refill: the previous floor. A missing item at or below it was deleted or will be superseded."""

    @property
    def refilling(self) -> bool:
        """Whether this copy is resyncing because it missed collected tombstones. It is not propagated until the refill ends."""
        return bool(self.refill_to)

    def position(self) -> Position:
        return Position(self.name, self.generation, self.floor, self.collected)

    def live(self) -> Iterator[tuple[str, bytes]]:
        """Keys and values, sorted."""
        for key, stored in sorted(self.items.items()):
            if stored.value is not None:
                yield key, stored.value

    def value(self, key: str) -> bytes | None:
        """Return the key's current value, or None."""
        stored = self.items.get(key)
        return stored.value if stored is not None else None

    # -- the owner's side

    def put(self, key: str, value: bytes | None, now: float) -> bool:
        """As the owner, set a key or delete it with None. Return whether it changed."""
        stored = self.items.get(key)
        if (stored.value if stored is not None else None) == value:
            return False
        self.floor += 1
        self.items[key] = StoredValue(value, self.floor, now)
        self.changed_at = now
        return True

    def advance_generation(self, generation: int, now: float) -> None:
        """As the owner, move to a higher generation and renumber the existing values."""
        kept = [(key, stored) for key, stored in self.items.items() if stored.value is not None]
        self.generation = generation
        self.items = {}
        self.floor = self.collected = 0
        for key, stored in kept:
            self.put(key, stored.value, now)
        self.changed_at = now

    # -- sending

    def delta_for(self, known: Position | None, budget: int) -> NodeDelta | None:
        """Return what a peer at `known` lacks, oldest first, within `budget` bytes. Return None if there is nothing or nothing fits."""
        if self.refilling:
            return None
        after = known.floor if known is not None and known.generation == self.generation else 0
        if known is not None and known.generation > self.generation:
            return None
        if known is not None and known.generation == self.generation:
            if known.floor >= self.floor:
                return None
            if known.collected < self.collected and known.floor < self.collected:
                after = 0
        lacking = sorted(
            (Item(key, stored.version, stored.value) for key, stored in self.items.items() if after < stored.version <= self.floor),
            key=lambda item: item.version,
        )
        budget -= len(self.name.encode()) + 48
        fitting: list[Item] = []
        for item in lacking:
            budget -= item_bytes(item)
            if budget < 0:
                break
            fitting.append(item)
        if not fitting and lacking:
            return None
        upto = self.floor if len(fitting) == len(lacking) else fitting[-1].version
        return NodeDelta(self.name, self.generation, self.collected, after, upto, self.floor, tuple(fitting))

    # -- receiving

    def apply(self, delta: NodeDelta, now: float) -> list[Change]:
        """Apply a delta and return the resulting changes."""
        changes: list[Change] = []
        if delta.generation < self.generation:
            return changes
        if delta.generation > self.generation:
            changes.extend((key, None) for key, _ in self.live())
            self._begin(delta.generation)
        if self.floor < self.collected and delta.have < self.collected:
            return changes  # the sender is behind our collected tombstones and could resurrect deleted keys
        contiguous = delta.after <= self.floor
        if self.collected < delta.collected and self.floor < delta.collected:
            contiguous = delta.after == 0
            if contiguous:
                self._begin_refill(delta)
        for item in delta.items:
            if self._apply_item(item, contiguous, now):
                changes.append((item.key, item.value))
        if contiguous and delta.upto > self.floor:
            self.floor = delta.upto
            self.changed_at = now
            self._end_refill(changes)
        if changes:
            self.changed_at = now
        return _last_of_each(changes)

    def _apply_item(self, item: Item, contiguous: bool, now: float) -> bool:
        stored = self.items.get(item.key)
        if item.version <= self.floor or (not contiguous and item.version <= self.collected):
            return False  # already known, or possibly deleted since
        if self.unconfirmed is not None:
            self.unconfirmed.discard(item.key)
        if item.version <= self.known or (stored is not None and stored.version >= item.version):
            return False
        before = stored.value if stored is not None else None
        # All members use the same few keys, and decoding creates a new string for each.
        self.items[intern(item.key)] = StoredValue(item.value, item.version, now)
        return before != item.value

    def _begin(self, generation: int) -> None:
        self.generation = generation
        self.floor = self.collected = self.refill_to = self.known = 0
        self.items = {}
        self.unconfirmed = None

    def _begin_refill(self, delta: NodeDelta) -> None:
        """Resync from version 0. Existing values stay in use meanwhile, so that endpoints do not flap."""
        self.collected = delta.collected
        self.known = max(self.known, self.floor)
        self.floor = 0
        self.refill_to = max(delta.have, self.refill_to)
        self.unconfirmed = {key for key, stored in self.items.items() if stored.version <= self.refill_to}

    def _end_refill(self, changes: list[Change]) -> None:
        if not self.refill_to or self.floor < self.refill_to:
            return
        for key in sorted(self.unconfirmed or ()):
            if self.items.pop(key).value is not None:
                changes.append((key, None))
        self.unconfirmed = None
        self.refill_to = self.known = 0

    def collect(self, before: float) -> int:
        """Drop the tombstones received before the given time, and return their count."""
        if self.refilling:
            return 0
        old = [key for key, stored in self.items.items() if stored.value is None and stored.since < before and stored.version <= self.floor]
        for key in old:
            self.collected = max(self.collected, self.items.pop(key).version)
        return len(old)


def _last_of_each(changes: list[Change]) -> list[Change]:
    """Keep only the last change per key, since a restart both deletes and sets it."""
    return list(dict(changes).items())
