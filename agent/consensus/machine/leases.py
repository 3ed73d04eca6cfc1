"""Leases that expire in machine time unless renewed (Gray and Cheriton 1989; as in etcd).

Expiry releases the attached keys, locks, candidacies, barrier entries and session.
"""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from typing import Any, Final

import msgspec

from agent.consensus.machine.commands import LeaseGrant, LeaseKeep, LeaseRevoke
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Part, PartType
from agent.consensus.machine.shared import NEVER_MS, SharedState

VERSION: Final = 1
HEAP_SLACK: Final = 1_024
"""The expiry heap is rebuilt when its stale entries outnumber the live leases by this many."""
EXPIRE_MAX: Final = 4_096
"""Leases and keys expired per command. The rest wait for the next command, since many can be due after a leaderless period."""


class Lease:
    """A lease. If `own`, it belongs to a single key and is dropped when that key is deleted or changes lease."""

    __slots__ = ("expires_ms", "id", "own", "ttl_ms")

    def __init__(self, id: int, ttl_ms: int, expires_ms: int, own: bool) -> None:
        self.id = id
        self.ttl_ms = ttl_ms
        self.expires_ms = expires_ms
        self.own = own


class Leases(Part):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.table: dict[int, Lease] = {}
        self.last = 0
        """The last ID issued. IDs are never reused."""
        self.holders: list[Part] = []
        """Parts to notify, in order, when a lease ends."""
        self._heap: list[tuple[int, int]] = []
        shared.leases = self

    # -- for the other parts

    def grant_error(self, ttl_ms: int) -> tuple[str, object]:
        limits = self.shared.limits
        if not limits.lease_ttl_ms_min <= ttl_ms <= limits.lease_ttl_ms_max:
            return "invalid", f"ttl {ttl_ms} ms: expected {limits.lease_ttl_ms_min} to {limits.lease_ttl_ms_max} ms"
        if len(self.table) >= limits.leases:
            return "full", f"leases: there are {limits.leases}"
        return "", None

    def grant(self, ttl_ms: int, own: bool = False) -> int:
        self.last += 1
        expires_ms = self.shared.time_ms + ttl_ms
        self.table[self.last] = Lease(self.last, ttl_ms, expires_ms, own)
        if len(self._heap) > 2 * len(self.table) + HEAP_SLACK:
            self._rebuild()
        else:
            heappush(self._heap, (expires_ms, self.last))
        self.shared.until(expires_ms)
        return self.last

    def rise(self, last: int) -> None:
        self.last = max(self.last, last)

    def alive(self, lease: int) -> bool:
        return lease in self.table

    def drop(self, lease: int) -> None:
        found = self.table.get(lease)
        if found is not None and found.own:
            del self.table[lease]

    def end(self, lease: int, expired: bool) -> int:
        """End an existing lease and return the number of keys deleted with it."""
        del self.table[lease]
        self.shared.keys_deleted = 0
        for part in self.holders:
            part.lease_ended(lease, expired)
        return self.shared.keys_deleted

    def expire(self) -> int:
        """Expire due leases in (time, ID) order, within the `EXPIRE_MAX` budget. Return the next time to check."""
        heap = self._heap
        now = self.shared.time_ms
        left = EXPIRE_MAX
        while heap and heap[0][0] <= now and left > 0:
            expires_ms, id = heappop(heap)
            lease = self.table.get(id)
            if lease is None:
                continue
            if lease.expires_ms != expires_ms:
                heappush(heap, (lease.expires_ms, id))
            else:
                left -= 1 + self.end(id, expired=True)
        return heap[0][0] if heap else NEVER_MS

    def _rebuild(self) -> None:
        self._heap = [(lease.expires_ms, lease.id) for lease in self.table.values()]
        heapify(self._heap)

    # -- commands

    def on_grant(self, command: LeaseGrant) -> Outcome:
        error, detail = self.grant_error(command.ttl_ms)
        if error:
            return Outcome(error, self.shared.revision, detail)
        return Outcome("", self.shared.revision, self.grant(command.ttl_ms))

    def on_keep(self, command: LeaseKeep) -> Outcome:
        lease = self.table.get(command.lease)
        if lease is None:
            return Outcome("lease_not_found", self.shared.revision)
        lease.expires_ms = self.shared.time_ms + lease.ttl_ms
        return Outcome("", self.shared.revision, lease.ttl_ms)

    def on_revoke(self, command: LeaseRevoke) -> Outcome:
        if command.lease not in self.table:
            return Outcome("lease_not_found", self.shared.revision)
        deleted = self.end(command.lease, expired=False)
        return Outcome("", self.shared.revision, deleted)

    # -- Part

    def has_capacity(self) -> bool:
        return True  # no command that touches leases is executed out of order

    def freeze(self) -> Iterator[Any]:
        rows = [(lease.id, lease.ttl_ms, lease.expires_ms, lease.own) for lease in self.table.values()]
        rows.sort()
        return iter([self.last, *rows])

    def load(self, version: int, rows: Iterator[Any]) -> None:
        self.last = msgspec.convert(next(rows), int)
        for row in rows:
            id, ttl_ms, expires_ms, own = msgspec.convert(row, tuple[int, int, int, bool])
            self.table[id] = Lease(id, ttl_ms, expires_ms, own)
        self._rebuild()
        self.shared.until(self._heap[0][0] if self._heap else NEVER_MS)


LEASES: Final = PartType(
    "leases",
    VERSION,
    Leases,
    (
        CommandType(LeaseGrant, Leases.on_grant),
        CommandType(LeaseKeep, Leases.on_keep),
        CommandType(LeaseRevoke, Leases.on_revoke),
    ),
)
