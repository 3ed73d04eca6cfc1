"""Gives an empty replica a peer's erasure records as whole archive rows. Snapshots would carry each record 32 times.

1. The leader sets a flag, which stops the streams of all owners.
2. It requests the rows page by page. A partition reads none of them, because it has no clock of erasures yet.
3. It stores the peer's clocks in the flag. Each owner gives them to its partitions, and acknowledges what concerns it.
4. The leader clears the flag. The streams then bring everything else, including the records of partition 0.

After any failure before step 3, the leader deletes the rows. It then starts again, or leaves the work to the streams.
All calls block.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

from msgspec import Struct, json

from agent.core.clocks.vector import descends
from agent.documents.damage import DAMAGE
from agent.documents.erasure import archive
from agent.documents.erasure.recent import SKEW_S
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import ERASURES
from agent.documents.replication.core.clock import EMPTY
from agent.documents.replication.core.messages import ArchiveCut, ArchivePage, ArchiveRequest, Progress
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.store import JOINING
from agent.documents.stored_names import FlagPrefix

FLAG: Final = FlagPrefix.COPYING_ARCHIVE
CHANGES_MIN: Final = 200 * PARTITIONS
"""With fewer changes of erasure records, the streams take only a moment."""
RETRY_S: Final = 2.0
ATTEMPTS_MAX: Final = 20


class _Copied(Struct):
    """The flag's value once all rows are stored."""

    cuts: dict[int, ArchiveCut]
    recent: list[str]
    """The subjects whose erasures may be waiting for this replica."""


def is_source(progress: Progress) -> bool:
    """Whether a replica can send its archive, and that is worthwhile."""
    return not progress.joining and progress.counts.get(ERASURES, 0) >= CHANGES_MIN


class ArchiveCopy:
    """The receiving end. Every owner calls `adopt` at each tick, and the leader also `lead`."""

    def __init__(self, store: PartitionedStore) -> None:
        self._store = store
        self._source = ""
        """The peer that is sending, if any."""
        self._request = ArchiveRequest(0, 0)
        self._request_at = 0.0
        self._recent: set[str] = set()
        self._attempts = 0

    @property
    def is_running(self) -> bool:
        return FLAG in self._store.flags

    def reset(self) -> None:
        self._source = ""

    def lead(self, sources: Collection[str]) -> None:
        """Start, abandon or end the copy, given the peers that could send. Call in a fresh batch."""
        store = self._store
        if store.down or (self._source and self._source in sources):
            return
        self.reset()
        if copied := self._copied():
            applied = [clocks.get(ERASURES, EMPTY).seen for clocks in store.applied()]
            if all(descends(applied[number], cut.clock.seen) for number, cut in copied.cuts.items()):
                store.clear_flag(FLAG)
        elif self.is_running and self._delete_some():
            return
        elif sources and self._attempts < ATTEMPTS_MAX and FlagPrefix.ARCHIVES_ERASURES in store.flags and self._is_blank():
            self._start(min(sources))
        elif self.is_running:
            store.clear_flag(FLAG)

    def _copied(self) -> _Copied | None:
        value = self._store.flags.get(FLAG)
        return json.decode(value, type=_Copied) if value else None

    def _is_blank(self) -> bool:
        store = self._store
        stored = [position.received() for position in store.view.positions[1:]]
        uncommitted = [partition.received for partition in store.replicas() if partition.number]
        return JOINING in store.flags and not any(stored + uncommitted)

    def _fence(self) -> None:
        """Make this batch fail on every server if another leader has started a copy. Each server commits by itself."""
        store = self._store
        store.mutations += 1
        preferred_last = (*range(PARTITIONS), *store.owned, 0)
        by_server = {store.view.positions[number].server: number for number in preferred_last}
        self._replace_positions(by_server.values())

    def _replace_positions(self, partitions: Iterable[int]) -> None:
        """Commit new positions. Other owners keep their partitions, but must open the store again."""
        for number in partitions:
            (self._store.owned.get(number) or self._store.take(number)).begin()

    def _delete_some(self) -> bool:
        self._fence()
        return any(archive.delete_some(server.query, server.execute) for server in self._store.servers)

    def _start(self, source: str) -> None:
        store = self._store
        store.set_flag(FLAG)
        self._replace_positions(range(PARTITIONS))  # so that no owner misses the flag
        self._attempts += 1
        self._source = source
        self._request = ArchiveRequest(store.environment.random.getrandbits(62), 0)
        self._request_at = 0.0
        self._recent = set()

    def receive(self, peer: str, page: ArchivePage) -> None:
        store = self._store
        if peer != self._source or ArchiveRequest(page.stream, page.number) != self._request:
            return
        self._fence()
        intact = []
        for time, subject, data in page.rows:
            with suppress(*DAMAGE):
                if archive.may_concern((time, subject, data), store.lineage, store.created - SKEW_S):
                    self._recent.add(subject)
                intact.append((time, subject, data))
        for server in store.servers:
            archive.insert(server.execute, intact)
        self._request = ArchiveRequest(page.stream, page.number + 1)
        self._request_at = 0.0
        if page.end is not None:
            self.reset()
        if page.end and self._is_blank():
            store.set_flag(FLAG, json.encode(_Copied(page.end, sorted(self._recent))).decode())

    def adopt(self) -> None:
        """Give a complete copy to this owner's partitions."""
        if (copied := self._copied()) is None:
            return
        for partition in self._store.replicas():
            cut = copied.cuts.get(partition.number)
            before = partition.clock(ERASURES).seen
            if cut is not None and not descends(before, cut.clock.seen):
                partition.adopt_archive(cut)
                for subject in copied.recent:
                    partition.on_erasure(subject, before)

    def flush(self) -> list[tuple[str, ArchiveRequest]]:
        now = self._store.environment.monotonic()
        if not self._source or now < self._request_at:
            return []
        self._request_at = now + RETRY_S
        return [(self._source, self._request)]
