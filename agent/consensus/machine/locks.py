"""Locks and elections, each with one holder and a FIFO queue of waiters.

Each holder gets an increasing fencing token. A resource that rejects older tokens is safe from stale holders (Kleppmann 2016;
Chubby's sequencers, Burrows 2006).
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from agent.consensus.machine import commands as c
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Part, PartType
from agent.consensus.machine.shared import SharedState

VERSION: Final = 1
LOCKS: Final = "locks"
ELECTIONS: Final = "elections"

Owner = tuple[int, str]
"""A lease ID and a name that distinguishes owners sharing that lease."""


class LockState:
    """One lock or election. Token 0 means no holder, in which case it has no waiters and is not kept in the table."""

    __slots__ = ("holder", "token", "value", "waiting")

    def __init__(self) -> None:
        self.holder: Owner = (0, "")
        self.token = 0
        self.value = b""
        self.waiting: dict[Owner, bytes] = {}
        """Waiters and their values, in arrival order."""


class LockTable(Part):
    """Base class of locks and elections. `kind` identifies the table in `SharedState.touched`."""

    def __init__(self, shared: SharedState, kind: str) -> None:
        super().__init__(shared)
        self.kind = kind
        self.table: dict[bytes, LockState] = {}
        self.by_lease: dict[int, set[bytes]] = {}
        """Names of the locks that each lease holds or waits for."""

    def take(self, name: bytes, lease: int, owner: str, value: bytes, ttl_ms: int, wait: bool) -> Outcome:
        """Acquire the lock or queue for it. A repeated call only updates a waiter's value."""
        shared = self.shared
        lock = self.table.get(name)
        claimant = (lease, owner)
        if lock is not None:
            if lock.holder == claimant:
                return Outcome("", shared.revision, (lease, lock.token, 0))
            if claimant in lock.waiting:
                lock.waiting[claimant] = value
                return Outcome("", shared.revision, (lease, 0, list(lock.waiting).index(claimant) + 1))
            if not wait:
                return Outcome("locked", shared.revision, (*lock.holder, lock.token, lock.value))
        rejection = self._validate(name, lease, owner, value, ttl_ms, lock)
        if rejection is not None:
            return rejection
        if ttl_ms:
            lease = shared.leases.grant(ttl_ms)
            claimant = (lease, owner)
        self.by_lease.setdefault(lease, set()).add(name)
        shared.touch(self.kind, name)
        if lock is None:
            self.table[name] = lock = LockState()
            self._grant(lock, claimant, value)
            return Outcome("", shared.revision, (lease, lock.token, 0))
        lock.waiting[claimant] = value
        return Outcome("", shared.revision, (lease, 0, len(lock.waiting)))

    def leave(self, name: bytes, lease: int, owner: str, token: int) -> Outcome:
        """Release the lock or cancel a wait. Without a lease, `token` alone identifies the holder."""
        lock = self.table.get(name)
        if lock is None:
            return Outcome("not_found", self.shared.revision)
        if not lease and token and lock.token == token:
            lease, owner = lock.holder
        claimant = (lease, owner)
        if claimant == lock.holder and token in (0, lock.token):
            self._grant_next(name, lock)
            self._unindex(lease, name)
            return Outcome("", self.shared.revision, value=True)
        if claimant in lock.waiting:
            del lock.waiting[claimant]
            self._unindex(lease, name)
            self.shared.touch(self.kind, name)
            return Outcome("", self.shared.revision, value=False)
        return Outcome("not_owner", self.shared.revision, (*lock.holder, lock.token, lock.value))

    def _validate(self, name: bytes, lease: int, owner: str, value: bytes, ttl_ms: int, lock: LockState | None) -> Outcome | None:
        shared = self.shared
        limits = shared.limits
        rejection = validation_error(shared, name, owner)
        if rejection is not None:
            return rejection
        if len(value) > limits.value_bytes:
            return Outcome("too_large", shared.revision, f"value of {len(value)} octets; at most {limits.value_bytes}")
        if lease and ttl_ms:
            return Outcome("invalid", shared.revision, "both lease and ttl")
        if not ttl_ms and not shared.leases.alive(lease):
            return Outcome("lease_not_found", shared.revision)
        if lock is None and len(self.table) >= limits.seats:
            return Outcome("full", shared.revision, f"{self.kind}: at most {limits.seats}")
        if lock is not None and len(lock.waiting) >= limits.waiters:
            return Outcome("full", shared.revision, f"waiters: at most {limits.waiters} for one")
        if lease and len(self.by_lease.get(lease, ())) >= limits.lease_seats:
            return Outcome("full", shared.revision, f"lease_seats: at most {limits.lease_seats} {self.kind} of one lease")
        if ttl_ms:
            error, detail = shared.leases.grant_error(ttl_ms)
            if error:
                return Outcome(error, shared.revision, detail)
        return None

    def _grant(self, lock: LockState, claimant: Owner, value: bytes) -> None:
        lock.holder = claimant
        lock.value = value
        lock.token = self.shared.next_token()

    def _grant_next(self, name: bytes, lock: LockState) -> None:
        self.shared.touch(self.kind, name)
        for claimant, value in lock.waiting.items():
            del lock.waiting[claimant]
            self._grant(lock, claimant, value)
            return
        del self.table[name]

    def _unindex(self, lease: int, name: bytes) -> None:
        """Remove the lock from `by_lease`, unless another owner with the same lease still holds or waits for it."""
        lock = self.table.get(name)
        if lock is not None and (lock.holder[0] == lease or any(claimant[0] == lease for claimant in lock.waiting)):
            return
        names = self.by_lease.get(lease)
        if names is not None:
            names.discard(name)
            if not names:
                del self.by_lease[lease]

    # -- Part

    def lease_ended(self, lease: int, expired: bool) -> None:
        for name in sorted(self.by_lease.pop(lease, ())):
            lock = self.table[name]
            for claimant in [claimant for claimant in lock.waiting if claimant[0] == lease]:
                del lock.waiting[claimant]
            if lock.holder[0] == lease:
                self._grant_next(name, lock)
            else:
                self.shared.touch(self.kind, name)

    def freeze(self) -> Iterator[Any]:
        rows = [
            (name, lock.holder, lock.token, lock.value, [(*claimant, value) for claimant, value in lock.waiting.items()])
            for name, lock in self.table.items()
        ]
        rows.sort()
        return iter(rows)

    def load(self, version: int, rows: Iterator[Any]) -> None:
        for row in rows:
            name, holder, token, value, waiting = msgspec.convert(row, tuple[bytes, Owner, int, bytes, list[tuple[int, str, bytes]]])
            lock = LockState()
            lock.holder, lock.token, lock.value = holder, token, value
            lock.waiting = {(lease, owner): offered for lease, owner, offered in waiting}
            self.table[name] = lock
            for lease, _ in (holder, *lock.waiting):
                self.by_lease.setdefault(lease, set()).add(name)


class Locks(LockTable):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared, LOCKS)

    def on_acquire(self, command: c.LockAcquire) -> Outcome:
        return self.take(command.name, command.lease, command.owner, command.value, command.ttl_ms, command.wait)

    def on_release(self, command: c.LockRelease) -> Outcome:
        return self.leave(command.name, command.lease, command.owner, command.token)


class Elections(LockTable):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared, ELECTIONS)

    def on_campaign(self, command: c.Campaign) -> Outcome:
        return self.take(command.name, command.lease, command.owner, command.value, command.ttl_ms, wait=True)

    def on_proclaim(self, command: c.Proclaim) -> Outcome:
        lock = self.table.get(command.name)
        shared = self.shared
        if lock is None:
            return Outcome("not_found", shared.revision)
        if lock.holder != (command.lease, command.owner):
            return Outcome("not_owner", shared.revision, (*lock.holder, lock.token, lock.value))
        if len(command.value) > shared.limits.value_bytes:
            return Outcome("too_large", shared.revision, f"value of {len(command.value)} octets; at most {shared.limits.value_bytes}")
        lock.value = command.value
        shared.touch(self.kind, command.name)
        return Outcome("", shared.revision, lock.token)

    def on_resign(self, command: c.Resign) -> Outcome:
        return self.leave(command.name, command.lease, command.owner, 0)


def validation_error(shared: SharedState, name: bytes, owner: str = "") -> Outcome | None:
    """Return an error outcome if the name or owner is invalid."""
    limits = shared.limits
    if not name:
        return Outcome("invalid", shared.revision, "an empty name")
    if len(name) > limits.key_bytes:
        return Outcome("too_large", shared.revision, f"name of {len(name)} octets; at most {limits.key_bytes}")
    if len(owner) > limits.owner_bytes:
        return Outcome("too_large", shared.revision, f"owner of {len(owner)} characters; at most {limits.owner_bytes}")
    return None


LOCKS_PART: Final = PartType(
    LOCKS, VERSION, Locks, (CommandType(c.LockAcquire, Locks.on_acquire), CommandType(c.LockRelease, Locks.on_release))
)
ELECTIONS_PART: Final = PartType(
    ELECTIONS,
    VERSION,
    Elections,
    (
        CommandType(c.Campaign, Elections.on_campaign),
        CommandType(c.Proclaim, Elections.on_proclaim),
        CommandType(c.Resign, Elections.on_resign),
    ),
)
