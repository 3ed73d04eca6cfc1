"""What the store of responses and the store of objects keep in the same way: counts of a part, tags, purges that fills under way must
hear of, and where the sweep is."""

from collections.abc import Iterable
from typing import Any, Final

from agent.core.cache.eviction.base import Node

MARKS_MAX: Final = 1024
"""Purged names that are remembered for the fills under way; after so many, every fill under way counts as purged."""


class PartStats:
    """Counts of one part of a store: a service's or a namespace's."""

    __slots__ = ("bytes", "entries", "evictions", "inserts", "purged", "rejected")

    def __init__(self) -> None:
        self.entries = 0
        self.bytes = 0
        self.inserts = 0
        self.evictions = 0
        self.purged = 0
        self.rejected = 0

    def document(self) -> dict[str, Any]:
        return {
            "entries": self.entries,
            "bytes": self.bytes,
            "inserts": self.inserts,
            "evictions": self.evictions,
            "purged": self.purged,
            "rejected": self.rejected,
        }


class TagIndex:
    """Which nodes have a tag."""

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
        """Every tag that some node has."""
        return list(self._nodes)

    def of(self, tag: bytes) -> list[Node]:
        nodes = self._nodes.get(tag)
        return list(nodes) if nodes is not None else []


class PurgeMarks:
    """What has been purged lately: a fill that began before may bring what the purge was for."""

    __slots__ = ("_all", "_names", "epoch")

    def __init__(self) -> None:
        self.epoch = 0
        """Counts purges."""
        self._names: dict[bytes, int] = {}
        self._all = 0

    def mark(self, name: bytes) -> None:
        """One that can be named."""
        if len(self._names) >= MARKS_MAX:
            self.mark_all()
        self.epoch += 1
        self._names[name] = self.epoch

    def mark_all(self) -> None:
        """One that may mean any fill under way."""
        self.epoch += 1
        self._names.clear()
        self._all = self.epoch

    def all_since(self, epoch: int) -> bool:
        return self._all > epoch

    def since(self, epoch: int, name: bytes) -> bool:
        """Whether `name` was purged after `epoch`, by name."""
        return self._names.get(name, 0) > epoch


class Sweep:
    """Goes through the keys of a store a few at a time, and then again."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        self._keys: list[bytes] = []

    def some(self, keys: Iterable[bytes], budget: int) -> list[bytes]:
        """The next keys, at most so many. They may be gone."""
        if not self._keys:
            self._keys = list(keys)
        found = self._keys[-budget:]
        del self._keys[-budget:]
        return found
