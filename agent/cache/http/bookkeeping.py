"""Helpers shared by the response and object stores: statistics, the tag index and the sweep cursor."""

from collections.abc import Iterable

from agent.cache.eviction.base import Node
from agent.cache.statuses import CacheCounts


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
