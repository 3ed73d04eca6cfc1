"""Dotted version vector sets (Preguiça, Baquero, Almeida, Fonte, Gonçalves 2012; Almeida et al. 2014, DVVSet).

They track an object's concurrent values in the space of one version vector. Each replica has an event count `n` and its latest
values, newest first, so the dots n, n-1, … are implicit. A client sends the `context` of its read with its write, which replaces
exactly the values it read.
"""

from typing import Any

from msgspec import Struct

from agent.core.clocks.vector import Vector


class Entry(Struct, frozen=True, array_like=True):
    """One replica's events 1…count. `values` holds the latest ones that are not superseded, newest first."""

    count: int
    values: tuple[Any, ...] = ()


class DottedSet(Struct, frozen=True, array_like=True):
    """One replica's immutable view of an object."""

    entries: dict[str, Entry] = {}

    @property
    def context(self) -> dict[str, int]:
        """The causal context that a reader passes back with its next write."""
        return {replica: entry.count for replica, entry in self.entries.items()}

    @property
    def values(self) -> list[Any]:
        """The values not yet superseded. Multiple values are concurrent siblings."""
        return [value for _, entry in sorted(self.entries.items()) for value in entry.values]

    def dots(self) -> dict[tuple[str, int], Any]:
        """Map each dot (replica, counter) to its value."""
        return {
            (replica, entry.count - index): value for replica, entry in self.entries.items() for index, value in enumerate(entry.values)
        }


def event(clock: DottedSet, context: Vector, replica: str, value: Any) -> DottedSet:
    """Apply a write at `replica`, replacing exactly the values that `context` covers."""
    return _append(discard(clock, context), replica, (value,))


def erase(clock: DottedSet, context: Vector) -> DottedSet:
    """Delete the values that `context` covers, keeping concurrent writes.

    The context remains as a tombstone that prevents resurrection. See `prune` for when it can be dropped.
    """
    return discard(clock, context)


def discard(clock: DottedSet, context: Vector) -> DottedSet:
    """Drop the values that `context` covers, and merge in its counters."""
    entries: dict[str, Entry] = {}
    for replica, entry in clock.entries.items():
        seen = context.get(replica, 0)
        entries[replica] = Entry(max(entry.count, seen), entry.values[: max(entry.count - seen, 0)])
    for replica, seen in context.items():
        if seen > 0 and replica not in entries:
            entries[replica] = Entry(seen)
    return DottedSet(entries)


def sync(a: DottedSet, b: DottedSet) -> DottedSet:
    """Merge two sets. A value survives unless one side has superseded it. Commutative, associative and idempotent."""
    entries = dict(a.entries)
    for replica, theirs in b.entries.items():
        ours = entries.get(replica)
        entries[replica] = theirs if ours is None else _sync_entry(ours, theirs)
    return DottedSet(entries)


def descends(a: DottedSet, b: DottedSet) -> bool:
    """Whether `a` has seen all of `b`: every event, and every replacement."""
    return sync(a, b) == a


def concurrent(a: DottedSet, b: DottedSet) -> bool:
    """Whether each has something that the other has not seen."""
    return not descends(a, b) and not descends(b, a)


def _append(clock: DottedSet, replica: str, values: tuple[Any, ...]) -> DottedSet:
    entry = clock.entries.get(replica, Entry(0))
    return DottedSet({**clock.entries, replica: Entry(entry.count + len(values), values + entry.values)})


def _sync_entry(a: Entry, b: Entry) -> Entry:
    if a.count < b.count:
        a, b = b, a
    # Keep a shared event's value only if both sides still hold it. Keep the values that only `a` has seen.
    oldest_held_by_b = b.count - len(b.values)
    return Entry(a.count, a.values[: max(a.count - max(oldest_held_by_b, a.count - len(a.values)), 0)])
