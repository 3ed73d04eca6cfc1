"""Helpers shared by the response and object stores: statistics, the tag index, purge marks and the sweep cursor."""

from collections.abc import Iterable
from typing import Final

from agent.core.cache.eviction.base import Node
from agent.core.statuses import CacheCounts

MARKS_MAX: Final = 1024
"""Maximum purged names tracked for in-flight fills. Beyond it, all in-flight fills count as purged."""


class PartStats:
    """Store statistics for one service or namespace."""

    __slots__ = ("bytes", "entries", "evictions", "inserts", "purged", "rejected")

    def __init__(self) -> None:
        self.entries = 0
        self.bytes = 0
        self.inserts = 0
        self.evictions = 0
        self.purged = 0
        self.rejected = 0

    def document(self) -> CacheCounts:
        return {
            "entries": self.entries,
            "bytes": self.bytes,
            "inserts": self.inserts,
            "evictions": self.evictions,
            "purged": self.purged,
            "rejected": self.rejected,
        }


class TagIndex:
    """Indexes nodes by tag."""

    __slots__ = ("_nodes",)

    def __init__(self) -> None:
        self._nodes: dict[bytes, dict[Node, None]] = {}

    def add(self, tags: tuple[bytes, ...], node: Node) -> None:
        for tag in tags:
            nodes = self._nodes.get(tag)
            if nodes is None:
                nodes = {}
                self._nodes[tag] = nodes
            nodes[node] = None

    def drop(self, tags: tuple[bytes, ...], node: Node) -> None:
        for tag in tags:
            nodes = self._nodes.get(tag)
            if nodes is not None:
                nodes.pop(node, None)
                if not nodes:
                    del self._nodes[tag]

    def names(self) -> list[bytes]:
        """Return all tags in use."""
        return list(self._nodes)

    def of(self, tag: bytes) -> list[Node]:
        nodes = self._nodes.get(tag)
        return list(nodes) if nodes is not None else []


class PurgeMarks:
    """Tracks recent purges, so that a fill that started earlier does not store purged data."""

    __slots__ = ("_all", "_names", "epoch")

    def __init__(self) -> None:
        self.epoch = 0
        """Incremented by each purge."""
        self._names: dict[bytes, int] = {}
        self._all = 0

    def mark(self, name: bytes) -> None:
        """Record a purge of one name."""
        if len(self._names) >= MARKS_MAX:
            self.mark_all()
        self.epoch += 1
        self._names[name] = self.epoch

    def mark_all(self) -> None:
        """Record a purge that may affect any in-flight fill."""
        self.epoch += 1
        self._names.clear()
        self._all = self.epoch

    def all_since(self, epoch: int) -> bool:
        return self._all > epoch

    def since(self, epoch: int, name: bytes) -> bool:
        """Whether `name` was purged after `epoch`, by name."""
        return self._names.get(name, 0) > epoch


class Sweep:
    """Iterates over a store's keys in batches, restarting at the end."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        self._keys: list[bytes] = []

    def some(self, keys: Iterable[bytes], budget: int) -> list[bytes]:
        """Return up to `budget` keys. Some may have been removed since the pass began."""
        if not self._keys:
            self._keys = list(keys)
        found = self._keys[-budget:]
        del self._keys[-budget:]
        return found
