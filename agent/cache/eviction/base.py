"""The eviction policy interface, intrusive node lists and the ghost table."""

from typing import Final

IDENT_MASK: Final = (1 << 62) - 1
"""Mask for node identities. Integers of this width stay unboxed in compiled code."""


class Node:
    """A cached item as seen by a policy. A node is in at most one list of one policy."""

    __slots__ = ("after", "before", "cost", "freq", "ident", "queue", "size")

    def __init__(self, ident: int, size: int) -> None:
        self.ident = ident
        """A uniform hash of the key, used by ghost lists, sketches and sampling."""
        self.size = size
        """Size, in the unit of the cache's capacity."""
        self.cost = 1.0
        """Refetch cost times the data type's weight, in any unit. Must be positive, and set before insertion."""
        self.freq = 0
        self.queue = 0
        """Which of the policy's lists it is in; 0 for none."""
        self.before: Node | None = None
        self.after: Node | None = None


class NodeList:
    """A doubly linked list of nodes, newest first, that tracks their total size."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.newest: Node | None = None
        self.oldest: Node | None = None
        self.size = 0
        self.count = 0

    def push(self, node: Node) -> None:
        """Put a node at the newest end."""
        newest = self.newest
        node.queue = self.number
        node.before = None
        node.after = newest
        if newest is None:
            self.oldest = node
        else:
            newest.before = node
        self.newest = node
        self.size += node.size
        self.count += 1

    def remove(self, node: Node) -> None:
        """Unlink a node."""
        before = node.before
        after = node.after
        if before is None:
            self.newest = after
        else:
            before.after = after
        if after is None:
            self.oldest = before
        else:
            after.before = before
        node.before = None
        node.after = None
        node.queue = 0
        self.size -= node.size
        self.count -= 1

    def refresh(self, node: Node) -> None:
        """Move a node to the newest end."""
        if self.newest is not node:
            self.remove(node)
            self.push(node)


class Policy:
    """The eviction policy interface for a cache of `capacity`.

    The store calls `hit` on each use, `insert` for each new node and `remove` for explicit removals. It drops the nodes that `insert`
    returns.
    """

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.used = 0

    def hit(self, node: Node) -> None:
        """Record a use of the node."""
        raise NotImplementedError

    def insert(self, node: Node) -> list[Node]:
        """Add a node and return the evicted nodes, which may include the new one."""
        raise NotImplementedError

    def remove(self, node: Node) -> None:
        """Remove a node for a reason other than eviction."""
        raise NotImplementedError

    def lists(self) -> list[NodeList]:
        """Return the node lists, hottest first."""
        raise NotImplementedError

    def resize(self, capacity: int) -> list[Node]:
        """Change the capacity and return the evicted nodes."""
        raise NotImplementedError


WAYS: Final = 4
GHOST_SLOTS_MIN: Final = 64
HASH_BITS: Final = 32
HASH_MASK: Final = (1 << HASH_BITS) - 1
CLOCK_MAX: Final = (1 << 62 - HASH_BITS) - 1
"""The largest insertion counter that fits beside a hash in an unboxed integer."""


class Bucket:
    """Four ghost entries, newest first. Each packs an insertion counter and a hash into one integer; 0 is empty.

    They are attributes because an array read takes 50 ns in compiled code, and a list would box each value.
    """

    __slots__ = ("first", "fourth", "second", "third")

    def __init__(self) -> None:
        self.first = 0
        self.second = 0
        self.third = 0
        self.fourth = 0

    def add(self, ghost: int) -> None:
        """Add a ghost, dropping the oldest if the bucket is full."""
        self.fourth = self.third
        self.third = self.second
        self.second = self.first
        self.first = ghost

    def take(self, hashed: int) -> int:
        """Remove and return the ghost with this hash, or 0 if there is none."""
        found = self.first
        if found & HASH_MASK != hashed:
            found = self.second
            if found & HASH_MASK != hashed:
                found = self.third
                if found & HASH_MASK != hashed:
                    found = self.fourth
                    if found & HASH_MASK != hashed:
                        return 0
                else:
                    self.third = self.fourth
            else:
                self.second = self.third
                self.third = self.fourth
        else:
            self.first = self.second
            self.second = self.third
            self.third = self.fourth
        self.fourth = 0
        return found


class Ghosts:
    """The identities of recently evicted nodes. Each expires after `limit` further insertions.

    This four-way set-associative table uses about 20 bytes per ghost, against 200 for an ordered dictionary. It is approximate: a full
    bucket drops its oldest ghost early, and hash collisions give false positives.
    """

    def __init__(self) -> None:
        self._clock = 0
        self._limit = 0
        self._resize(GHOST_SLOTS_MIN)

    def add(self, ident: int, limit: int) -> None:
        if self._clock == CLOCK_MAX:
            self._clock = 0
            self._resize(GHOST_SLOTS_MIN)
        self._clock += 1
        self._limit = limit
        if limit * 3 > len(self._buckets) * WAYS * 2:
            self._grow(limit)
        hashed = (ident ^ (ident >> 15)) & HASH_MASK
        bucket = self._buckets[hashed & self._mask]
        bucket.take(hashed)
        bucket.add(self._clock << HASH_BITS | hashed)

    def take(self, ident: int) -> bool:
        """Remove an identity and return whether it was present."""
        hashed = (ident ^ (ident >> 15)) & HASH_MASK
        ghost = self._buckets[hashed & self._mask].take(hashed)
        return ghost != 0 and self._clock - (ghost >> HASH_BITS) < self._limit

    def __len__(self) -> int:
        return sum([1 for ghost in self._all() if self._clock - (ghost >> HASH_BITS) < self._limit])

    def _all(self) -> list[int]:
        """Return all ghosts, oldest first within each bucket."""
        found = []
        for bucket in self._buckets:
            found += [ghost for ghost in (bucket.fourth, bucket.third, bucket.second, bucket.first) if ghost]
        return found

    def _grow(self, limit: int) -> None:
        ghosts = self._all()
        self._resize(limit * 2)
        for ghost in ghosts:
            self._buckets[ghost & self._mask].add(ghost)

    def _resize(self, slots: int) -> None:
        buckets = GHOST_SLOTS_MIN // WAYS
        while buckets * WAYS < slots:
            buckets *= 2
        self._mask = buckets - 1
        self._buckets = [Bucket() for _ in range(buckets)]
