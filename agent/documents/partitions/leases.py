"""The leases of the agents that may own partitions, and the assignment of partitions to them."""

import time
from random import Random
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.msgpack import Decoder, encode

from agent.documents.partitions.store import PartitionedStore
from agent.documents.replication.core.messages import PROTOCOL, Owners
from agent.documents.replication.core.partitions import rebalance
from agent.documents.storage.database import Database, RefusedError, StorageError

LEASE_S: Final = 3.0
RENEW_S: Final = 0.5
SLOW_RENEWAL_S: Final = 0.25
CLOCK_MARGIN_S: Final = 0.1
NO_ADDRESS: Final = ("", 0)
"""Of an agent without `cluster`."""
NEEDS_CLUSTER: Final = "several agents on one database need `cluster`, to forward requests to each other; give it to all, or stop {}"
_NOW: Final = "extract(epoch FROM statement_timestamp())::float8"
_RENEW: Final = f"""
WITH expired AS (DELETE FROM @leases WHERE expires < {_NOW} RETURNING id),
    renewed AS (UPDATE @leases SET expires = {_NOW} + {LEASE_S}, data = ? WHERE id = ? AND expires >= {_NOW} RETURNING id)
SELECT id, data, id IN (SELECT id FROM renewed), (SELECT id FROM @replica) FROM @leases
WHERE id NOT IN (SELECT id FROM expired) ORDER BY expires
"""
"""A lease ends by the deletion of its row, so it cannot be renewed once another agent has relied on its end."""


class Candidate(Struct, frozen=True, array_like=True):
    """An agent, as its lease describes it."""

    name: str
    address: tuple[str, int]
    servers: int
    """How many database servers its configuration lists."""
    accepts: bool = True
    """False while it hands its partitions over."""
    protocol: int = PROTOCOL
    has_readers: bool = True
    """A change in one partition waits for its causes in the others, so one owner's readers need every partition's log at once."""


class Leases(NamedTuple):
    own: str
    candidates: dict[str, Candidate]
    """By lease ID, the most recently renewed last."""
    read_at: float
    """A `time.monotonic` value from before they were read."""
    valid_until: float
    replica: str = ""


_decode_candidate = Decoder(Candidate).decode


def sole_lease(candidate: Candidate) -> Leases:
    """The endless lease of an embedded store, which a file lock protects."""
    return Leases(candidate.name, {candidate.name: candidate}, float("inf"), float("inf"))


class LeaseKeeper:
    """Has its own connection, so that a long batch cannot delay a renewal. All calls block."""

    def __init__(self, database: Database, random: Random) -> None:
        self._origin = database
        self._database: Database | None = None
        self._random = random
        self._id = ""
        self.is_slow = False
        """The latest renewal took so long that leases may end before a batch has used them."""

    def renew(self, candidate: Candidate) -> Leases:
        """Takes a new lease if the last one has ended. Raises StorageError, or RefusedError while `_check_rivals` finds one."""
        try:
            database = self._database = self._database or self._origin.clone()
            database.set_patience(patient=False)
            while True:
                started = time.monotonic()
                rows = database.query(_RENEW, encode(candidate), self._id)
                self.is_slow = time.monotonic() - started > SLOW_RENEWAL_S
                others = {lease: _decode_candidate(data) for lease, data, _, _ in rows if lease != self._id}
                is_held = any(renewed for _, _, renewed, _ in rows)
                self._check_rivals(candidate, others, is_held=is_held)
                if is_held:
                    candidates = {lease: others.get(lease, candidate) for lease, _, _, _ in rows}
                    return Leases(self._id, candidates, started, started + LEASE_S - CLOCK_MARGIN_S, rows[0][3])
                self._id = f"{candidate.name}#{self._random.getrandbits(32):08x}"
                database.query(f"INSERT INTO @leases VALUES (?, {_NOW} + {LEASE_S}, ?)", self._id, encode(candidate))
        except StorageError:
            self._close()
            raise

    def _check_rivals(self, own: Candidate, others: dict[str, Candidate], *, is_held: bool) -> None:
        """An agent without `cluster` needs every partition, so it shares the database with nobody. The later agent takes no lease.

        Two that start at once both get one. The one without `cluster` then gives way, or of two such the one with the higher ID.
        """
        if own.address != NO_ADDRESS:
            rivals = [other for other in others.values() if other.address == NO_ADDRESS and not is_held]
        else:
            rivals = [other for lease, other in others.items() if not is_held or other.address != NO_ADDRESS or lease < self._id]
        if rivals:
            self.abandon()
            raise RefusedError(NEEDS_CLUSTER.format(", ".join(sorted({rival.name for rival in rivals}))))

    def abandon(self) -> None:
        """Let the current lease end. The next renewal takes a new one."""
        self._id = ""

    def release(self) -> None:
        """Let other agents take over at once. Call it after this agent has stopped serving."""
        try:
            if self._database is not None:
                self._database.query("DELETE FROM @leases WHERE id = ?", self._id)
        except StorageError:
            pass  # the lease expires
        self._close()

    def _close(self) -> None:
        if self._database is not None:
            self._database.close()
            self._database = None


def balance(store: PartitionedStore, leases: Leases) -> None:
    """Hand over the partitions that belong to other agents, and take the abandoned ones that belong to this one."""
    by_name = {candidate.name: lease for lease, candidate in leases.candidates.items() if candidate.accepts}
    own_name = leases.candidates[leases.own].name
    if own_name in by_name:
        by_name[own_name] = leases.own
    positions = store.view.positions
    store.holders = {position.owner: store.holders.get(position.owner, leases.read_at) for position in positions}
    names = {lease: name for name, lease in by_name.items()}
    holder_names = [names.get(position.owner, "") for position in positions]
    for number, name in enumerate(rebalance(holder_names, frozenset(by_name))):
        wanted, holder, partition = by_name.get(name, leases.own), positions[number].owner, store.owned.get(number)
        # A lease that began after the list was read is missing from it too.
        has_ended = holder not in leases.candidates and (not holder or store.holders[holder] < leases.read_at)
        if partition is None and wanted == leases.own and has_ended and not store.is_down(number):
            partition = store.take(number)
        if partition is not None and partition.owner != wanted:
            partition.begin()
            partition.owner = wanted


def owners(store: PartitionedStore, leases: Leases) -> Owners:
    """The table of the partitions' owners.

    For the partitions of a server that is down, this agent names itself: it can at least tell clients the cause.
    """
    names = []
    addresses = {}
    for position in store.view.positions:
        lease = leases.own if position.server in store.down else position.owner
        holder = leases.candidates.get(lease)
        names.append(holder.name if holder else "")
        if holder:
            addresses[holder.name] = holder.address
    return Owners(names, addresses)
