"""Replication of an unpartitioned store. Its log includes changes from third parties, so any chain of links is enough."""

from collections.abc import Collection
from typing import Final

from msgspec.msgpack import encode

from agent.documents.legacy.store import UnpartitionedStore
from agent.documents.replication.core.messages import Heartbeat, Message
from agent.documents.replication.core.roster import Roster
from agent.documents.replication.replicator import Replicator
from agent.documents.replication.streams import Streams
from agent.documents.replication.trimming import LogTrimmer

TRIMMED_ROWS: Final = 2000
LEASE_S: Final = 3.0
"""Of the agents that share a database, the lease holder replicates. Two holders at once would only duplicate work."""


class UnpartitionedReplicator(Replicator):
    """Streams the single log, at whichever agent of the replica holds the lease for that."""

    _store: UnpartitionedStore

    def __init__(self, store: UnpartitionedStore) -> None:
        super().__init__(store)
        self._holder = f"{store.environment.agent}.{store.environment.random.getrandbits(32)}"
        self._streams = Streams(store.whole, self._snapshotting)

    @property
    def has_work(self) -> bool:
        return self._streams.has_work

    def reset(self) -> None:
        self._streams.close()
        self._store.stats.write_times.clear()
        self.active = False

    def tick(self, connected: Collection[str]) -> None:
        store = self._store
        if store.database.shared or not self.active:
            self._check_lease()
        self._note_clocks()
        if not self.active:
            return
        self._streams.tick(connected)
        if self._update_roster() is not None or store.database.shared:
            values = store.database.now() + LEASE_S, encode(self.roster.replicas), self._holder
            store.execute("UPDATE @replicator SET expires = ?, roster = ? WHERE holder = ?", *values)
        LogTrimmer(store.whole).step(TRIMMED_ROWS)

    def release(self) -> None:
        """Let another agent take over without waiting for the lease to expire."""
        if self.active and self._store.database.shared:
            self._store.query("UPDATE @replicator SET expires = 0 WHERE holder = ?", self._holder)
        self.reset()

    def _check_lease(self) -> None:
        store = self._store
        database = self._store.database
        with store.reading():
            ((holder, expires, term, saved),) = database.query("SELECT holder, expires, term, roster FROM @replicator")
            store.load_flags()
        if self.active and holder == self._holder:
            return
        self.reset()
        if database.shared and holder != self._holder and expires > database.now():
            self.roster = Roster(self._load_roster(saved))
            return
        self._begin_term(term, self._load_roster(saved))
        store.begin()
        if database.query("SELECT term FROM @replicator") == [(term,)]:
            store.execute("UPDATE @replicator SET holder = ?, expires = ?, term = ?", self._holder, database.now() + LEASE_S, self._term)
            store.execute("DELETE FROM @snapshot_chunks")
            self.active = True

    def receive(self, name: str, message: Message) -> None:
        if self.active:
            self._streams.receive(name, message)
            if isinstance(message, Heartbeat):
                self._observe(message.progress, self._store.whole.clocks)

    def flush(self) -> list[tuple[str, bytes]]:
        self._record_lag()
        if not self._streams.heartbeat_due:
            return self._streams.flush()
        with self._store.reading():
            progress = self._progress()
        return self._streams.flush(progress)
