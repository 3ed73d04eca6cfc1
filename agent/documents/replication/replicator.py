"""The leader's roster of the other replicas, and this replica's progress.

A replicator does no network I/O: the agent or a simulation carries its messages.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.msgpack import Decoder, encode

from agent.core.clocks.vector import descends
from agent.documents import stale_destinations
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replication.core.clock import EMPTY
from agent.documents.replication.core.messages import PROTOCOL, Progress
from agent.documents.replication.core.positions import Clocks
from agent.documents.replication.core.roster import DATABASE_PREFIX, REACHABLE_S, KnownReplica, Roster
from agent.documents.replication.sender import Sender
from agent.documents.store import JOINING, RECOVERING
from agent.documents.stored_names import FlagPrefix

HEARTBEAT_S: Final = 0.2
_decode_roster = Decoder(dict[str, KnownReplica]).decode


class Replicator:
    """The part of `PartitionedReplicator` that concerns the replica as a whole."""

    def __init__(self, store: PartitionedStore) -> None:
        self.roster = Roster({})
        self.active = False
        """This agent is the replica's leader."""
        self.leaving = False
        self.left = False
        """The other replicas need not wait for this one any more."""
        self.awaits_seeds = False
        self._store = store
        self._term = 0
        self._announced: Progress | None = None
        self._saved_members: set[tuple[str, bool]] = set()
        self._snapshotting: set[Sender] = set()
        self._restored_erasures: dict[str, int] | None = None
        self._confirmed_at: dict[str, float] = {}
        """While a restored store is joining: the erasures that it began with, and when each replica had carried them out."""
        self._met_while_empty: set[str] = set()

    @property
    def name(self) -> str:
        return f"{DATABASE_PREFIX}{self._store.lineage}" if self._store.database.shared else self._store.environment.agent

    def retire(self, replica_id: str) -> None:
        """Queue the request in the database, because another agent may be the leader."""
        self._store.execute("INSERT INTO @retirements VALUES (?)", replica_id)

    def _begin_term(self, term: int, saved_roster: bytes) -> None:
        replicas = _decode_roster(saved_roster) if saved_roster else {}
        now = self._store.database.now()
        # Times from an earlier term may come from another clock.
        self.roster = Roster({name: KnownReplica(known.progress, now, now) for name, known in replicas.items()})
        self._saved_members = self._members()
        self._term = max(term + 1, int(now))  # keeps rising even if the store was rolled back

    def _observe(self, reports: Iterable[Progress], clocks: Clocks) -> None:
        for progress in reports:
            self.roster.observe(progress, self._store.id, self._term, clocks, self._store.database.now())

    def _update_roster(self) -> bytes | None:
        """The leader's upkeep. Returns the roster if its members have changed."""
        store = self._store
        roster = self.roster
        now = self._store.database.now()
        for (retired,) in store.query("SELECT replica FROM @retirements"):
            roster.retire(retired, now)
            store.execute("DELETE FROM @retirements WHERE replica = ?", retired)
        created_or_restored = float(store.flags.get(FlagPrefix.RESTORED, store.created))
        roster.expire(self.name, store.region, store.config.retire_after, now, created=created_or_restored)
        store.id_verified = store.id_verified or all(map(self._has_synced, roster.active()))
        self._follow_losses()
        serving = (known for known in roster.active() if not known.progress.joining)
        if JOINING not in store.flags:
            self._restored_erasures = None
        elif any(map(self._has_caught_up, serving)) and not store.has_snapshots_to_install:
            if not roster.has_survivor():
                stale_destinations.mark_all(store)
            store.clear_flag(JOINING)
            store.clear_flag(FlagPrefix.FROM_BACKUP)
        if RECOVERING in store.flags and self._has_recovered():
            store.clear_flag(RECOVERING)
        members = self._members()
        saved = self._saved_members
        self._saved_members = members
        return encode(roster.replicas) if members != saved else None

    def _members(self) -> set[tuple[str, bool]]:
        """What a restart must not forget of the roster."""
        members = [*self.roster.active(), *self.roster.possibly_running()]
        return {(known.progress.replica, known.progress.retired) for known in members}

    def _follow_losses(self) -> None:
        """A new store may begin to serve just before the restored one that it has copied reports its loss."""
        store = self._store
        reports = [known.progress for known in self.roster.active()]
        if store.flags.get(JOINING) == "":
            self._met_while_empty.update(progress.replica for progress in reports)
        latest = max((progress.last_loss for progress in reports), default=0)
        reporters = {progress.replica for progress in reports if progress.last_loss == latest}
        stale_destinations.follow_loss(store, latest, has_started_empty=reporters <= self._met_while_empty)

    def _has_recovered(self) -> bool:
        store = self._store
        if JOINING in store.flags or store.has_snapshots_to_install:
            return False
        began_at = float(store.flags[RECOVERING])
        return all(self._has_synced(known, began_at) for known in self.roster.active())

    def _note_clocks(self) -> None:
        now = self._store.database.now()
        self._store.peer_clock_offset = self.roster.typical_time(now) - now if self.roster.active() else None
        self._store.is_cut_off = any(now - known.heard_at > REACHABLE_S for known in self.roster.active())

    def complete_before(self, now: float) -> float:
        """Before which time we hold the other replicas' changes, in every collection that this region may store."""
        return min([now, *map(self._synced_at, self.roster.active())])

    def _synced_at(self, known: KnownReplica) -> float:
        behind = [at for name, at in known.behind.items() if self._may_store(name)]
        return min([known.synced_at, *behind])

    def _may_store(self, collection: str) -> bool:
        return self._store.config.allows(collection, self._store.region)

    def has_caught_up_with(self, replica_ids: set[str]) -> bool:
        """Whether this store holds what each of these replicas had when they met."""
        synced = {known.progress.replica for known in self.roster.active() if self._has_caught_up(known)}
        return replica_ids <= synced and not self._store.has_snapshots_to_install

    def _has_caught_up(self, known: KnownReplica) -> bool:
        """Whether this joining store holds a replica's writes, and that replica's removals for our erasures.

        A restored store may know an erasure that the other has missed, and then receives the erased data first.
        """
        store = self._store
        if FlagPrefix.RESTORED not in store.flags:
            return self._has_synced(known)
        if self._restored_erasures is None:
            self._restored_erasures = store.confirmed_erasures()
            self._confirmed_at = {}
        if not descends(known.progress.erasures, self._restored_erasures):
            return False
        return self._has_synced(known, self._confirmed_at.setdefault(known.progress.replica, store.database.now()))

    def _has_synced(self, known: KnownReplica, since: float = 0.0) -> bool:
        return self._synced_at(known) > since

    def _holds(self, progress: Progress, clocks: Clocks) -> bool:
        allowed = filter(self._may_store, progress.heads)
        return all(descends(clocks.get(name, EMPTY).seen, progress.heads[name]) for name in allowed)

    def _progress(self, *, is_complete: bool) -> list[Progress]:
        """Our own progress, and the latest that we know of every other replica.

        An echo promises that the heads cover every write from before that beat. Only a store that has read them all since may send one.
        """
        store = self._store
        others = [known.progress for known in self.roster.active()]
        clocks = store.view.combined()
        now = store.database.now()
        own = Progress(
            store.id,
            self.name,
            store.region,
            store.lineage,
            store.created,
            beat=(self._term, now),
            echoes={progress.replica: progress.beat for progress in others if is_complete},
            heads={name: clock.heads for name, clock in clocks.items()},
            counts={name: sum(clock.seen.values()) for name, clock in clocks.items()},
            erasures=store.confirmed_erasures(),
            retired=self.left,
            joining=JOINING in store.flags,
            leaving=self.leaving,
            holds=[progress.replica for progress in others if progress.leaving and self._holds(progress, clocks)],
            protocol=PROTOCOL,
            behind_s=now - self.complete_before(now) if is_complete else None,
            safety_copies=store.database.safety_copies,
            stale_destinations=stale_destinations.causes(store.flags, store.config),
            last_loss=stale_destinations.last_loss(store),
            awaits_seeds=self.awaits_seeds,
        )
        previous = self._announced
        self._announced = own
        if previous is not None and previous.replica != own.replica:
            self._observe([previous], clocks)
            self.roster.retire(previous.replica, own.beat[1])
        return [own, *(known.progress for known in self.roster.replicas.values())]

    def _record_lag(self) -> None:
        stats = self._store.stats
        now = self._store.environment.wall_time()
        for written in stats.write_times:
            stats.record_lag(written, now)
        stats.write_times.clear()
