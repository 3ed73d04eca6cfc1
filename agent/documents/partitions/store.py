"""The partitions that this agent owns. A batch reads with one statement and writes with another, for all of them on one server."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import DecodeError
from msgspec.msgpack import Decoder

from agent.core.backoff import Backoff
from agent.documents.cache import DocumentCache
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Summary
from agent.documents.crdt.partial import PartialDocument, Selection
from agent.documents.keys import DocumentKey
from agent.documents.partitions import former_ids, restrictions
from agent.documents.partitions.partition import Loaded, Partition, decode_position
from agent.documents.partitions.server import Server
from agent.documents.replica import ERASURES, Replica, decode_change, decode_entry, decode_version, may_repeat
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.replication.core.positions import Clocks, Position
from agent.documents.replication.core.region_view import RegionView
from agent.documents.storage.batches import Found, Lookup
from agent.documents.storage.database import (
    FLAGS_SCHEMA,
    REPLICA_SCHEMA,
    ConfigurationError,
    FencedError,
    ReopenError,
    StorageError,
)
from agent.documents.store import (
    EXPIRY_BATCH,
    JOINING,
    RESTORE,
    TRACKED_MAX,
    Environment,
    Need,
    NotOwnerError,
    ServerDownError,
    Store,
    cause_of_move,
)
from agent.documents.stored_names import DocumentPrefix, FlagPrefix

APPLY_BATCH: Final = 256
INSTALL_ROWS: Final = 4000
"""How many of a snapshot's documents and entries one batch installs while the replica is catching up."""
MERGE_ROWS: Final = 400
MERGE_SLICE_S: Final = 0.02
"""A replica that serves takes steps of that many for this long. It then leaves as much time to requests."""
MERGE_PAUSE_MAX_S: Final = 0.1
POLL_FIRST_S: Final = 0.002
POLL_MAX_S: Final = 0.2
"""While changes wait for other owners' partitions, the positions are read again after a delay that doubles between these."""
_POSITION: Final = int(Found.POSITION)
_CHANGE: Final = int(Found.CHANGE)
_decode_summary = Decoder(Summary).decode


class Witnessed(NamedTuple):
    """What an owner knew when it lost its connection."""

    id: str
    lease: str
    flags: dict[str, str]
    positions: list[Position]


class PartitionedStore(Store):
    """A batch is `prepare`, any number of jobs, and `commit`. After a StorageError, call `abort` and then `open`.

    Each owned partition is a `Partition`, a replica with its own log, on one of the database `Server`s. `prepare` fetches what the batch's
    jobs need, adopts the partitions that were handed to this agent, and applies the remote changes whose causes have arrived. `commit`
    saves the partitions' positions with each server's writes. The `RegionView` tracks how far the other owners' partitions have come.
    """

    def __init__(self, environment: Environment) -> None:
        super().__init__(environment)
        self.servers = [Server(database) for database in environment.databases]
        self.down: dict[int, str] = {}
        """Why each of the further servers cannot be reached. Their partitions keep their last known positions."""
        self._last_seen: list[Position] = []
        self.owned: dict[int, Partition] = {}
        self.dirty: list[Partition] = []
        self.documents: DocumentCache[Loaded] = DocumentCache(self.config.cache * 3 // 4)
        self.lease = ""
        self.lease_until = 0.0
        """By `time.monotonic`. Until then, no other agent can take a partition."""
        self.holders: dict[str, float] = {}
        """When each lease was first seen to own a partition, by `time.monotonic`."""
        self.synced_before: Callable[[str], float] = lambda collection: 0.0
        """Before which time we hold every other replica's changes."""
        self.held_until: dict[tuple[str, str, int], float] = {}
        """By collection, origin and sequence, when to try a change again that could not be applied."""
        self.is_applying = False
        """Remote changes and snapshots are being applied, so no document is held back."""
        self.awaited_partition = 0
        """The last one in which a job had to wait for a snapshot."""
        self.is_unread = False
        """No client reads this replica, as the latest heartbeats have reported."""
        self._merges_at_once: set[int] = set()
        self._merge_at = 0.0
        self._used: set[Partition] = set()
        self._received: set[DocumentKey] | None = set()
        self._poll = Backoff(POLL_FIRST_S, POLL_MAX_S)
        self._poll_at = 0.0
        self._order = 0.0
        self._rolled_back = ""
        """The replica ID under which this agent saw positions go backwards."""
        self._witnessed = Witnessed("", "", {}, [])

    # -- opening

    def open(self) -> None:
        self.servers = [Server(database) for database in self.environment.databases]
        self._find_down_servers()
        self.view = self._view_of_down_servers()
        self.owned = {}
        self.dirty = []
        self.changed = None
        self._received = set()
        self._used.clear()
        self.documents.clear()
        stored_id = self._open_identity()
        self.database.create_partitioned()
        for index in range(1, len(self.servers)):
            if index not in self.down:
                self._open_server(index)
        for _, server in self._working_servers():
            restrictions.check(server.database, self.config, self.region)
        if self._rolled_back == self.id:
            self._recover(RESTORE)
        elif self._has_lost_commits():
            self.change_identity()
        if self.id != stored_id:
            self._fetch([])
            revisions = [position.revision for position in self.view.positions]
            self.set_flag(former_ids.FLAG, former_ids.flag_after_change(self.flags, stored_id, self.id, revisions))
        self.database.commit()
        self._fetch([])
        self.adopt()
        if self.database.is_read_only:
            self._serve_all_partitions()
        self.is_open = True
        super().commit()

    def abort(self) -> None:
        if self.is_open and self.owned:
            self._witnessed = Witnessed(self.id, self.lease, self.flags, list(self.view.positions))
        super().abort()

    def _positions_around_restart(self, server: int) -> list[tuple[Position, Position]]:
        """Pair each position that this agent last saw on a server with the one that is stored now."""
        rows = self.servers[server].database.query("SELECT part, data FROM @positions")
        stored = {part: decode_position(data) for part, data in rows}
        seen = enumerate(self._witnessed.positions)
        return [(before, stored.get(part, Position(0))) for part, before in seen if before.server == server]

    def _has_lost_nothing(self, server: int, last_start: str) -> bool:
        """Whether the server has every commit that this owner saw. Each new ID stays in the vectors for good.

        Had this owner been cut off before the restart, others would have taken its partitions.
        """
        witnessed = self._witnessed
        if witnessed.id != self.id or witnessed.flags.get(f"{FlagPrefix.STARTED}{server}") != last_start:
            return False
        pairs = self._positions_around_restart(server)
        was_in_touch = not pairs or any(now.owner == witnessed.lease for _, now in pairs)
        return was_in_touch and all(now.number >= before.number for before, now in pairs)

    def _has_lost_commits(self) -> bool:
        """Whether a restart that another owner took for lossless has lost a commit that this one saw."""
        if self._witnessed.id != self.id or self.database.is_read_only:
            return False
        for index, _ in self._working_servers():
            started = f"{FlagPrefix.STARTED}{index}"
            has_restarted = self._witnessed.flags.get(started) != self.flags.get(started)
            if has_restarted and any(now.number < before.number for before, now in self._positions_around_restart(index)):
                return True
        return False

    def _serve_all_partitions(self) -> None:
        """Nobody can write or hold a lease, so any agent may read. Each batch checks the positions, and so notices a new writer."""
        self.lease_until = 0.0
        for number in range(PARTITIONS):
            if number not in self.owned and not self.is_down(number):
                self.take(number)

    def _find_down_servers(self) -> None:
        """Try the further servers before any lock is taken. One that is known to be down waits for `reopen_server`."""
        for index, server in enumerate(self.servers[1:], 1):
            try:
                if index not in self.down:
                    server.database.check_reachable(may_be_read_only=self.database.is_read_only)
            except ConfigurationError:
                raise
            except StorageError as error:
                self.down = {**self.down, index: f"documents.postgres[{index}] cannot be reached: {error}"}

    def _view_of_down_servers(self) -> RegionView:
        """Sessions may rely on what this agent has seen of their partitions, so later changes must go on naming it as a cause."""
        if all(position.number for position in self.view.positions):  # not so after an attempt to open that failed
            self._last_seen = self.view.positions
        view = RegionView()
        view.update({number: position for number, position in enumerate(self._last_seen) if position.server in self.down})
        return view

    def reopen_server(self, index: int) -> None:
        """Use a server again that has been down. It may have lost writes, so the whole store is opened again."""
        self.down = {other: reason for other, reason in self.down.items() if other != index}
        raise ReopenError("a database server has returned")

    def is_down(self, partition: int) -> bool:
        return self.view.positions[partition].server in self.down

    def _working_servers(self) -> list[tuple[int, Server]]:
        return [(index, server) for index, server in enumerate(self.servers) if index not in self.down]

    def _open_server(self, index: int) -> None:
        """Prepare a further server. The first one records where each is, since losing writes on any needs a new replica ID."""
        database = self.servers[index].database
        name = f"{FlagPrefix.SERVER}{index}"
        role = f"server {index} of {self.lineage}"
        history = database.open()
        if not database.has_table("replica"):
            if name in self.flags and self._is_in_use(index):
                raise ConfigurationError(f"documents.postgres[{index}] is empty, but it holds partitions of this region")
            database.create(REPLICA_SCHEMA)
            database.create(FLAGS_SCHEMA)
            database.execute("INSERT INTO @replica (format, lineage, region) VALUES (0, ?, ?)", role, self.region)
        if database.query("SELECT lineage FROM @replica") != [(role,)]:
            raise ConfigurationError(
                f"documents.postgres[{index}] holds other documents; every agent must list the same servers in one order"
            )
        database.create_partitioned()
        location = database.locate(history)
        database.commit()
        has_restarted = self._note_start(index)
        if self.flags.get(name, location) != location:
            self._recover(cause_of_move(self.flags[name], location))
        elif has_restarted:
            self.change_identity()
            self.begin_recovery()
        if self.flags.get(name) != location:
            self.set_flag(name, location)

    def _recover(self, cause: str) -> None:
        self.change_identity()
        self.begin_recovery()
        self.set_flag(JOINING, self.flags.get(JOINING, cause))

    def _is_in_use(self, index: int) -> bool:
        return any(decode_position(data).server == index for (data,) in self.database.query("SELECT data FROM @positions"))

    # -- batches

    def prepare(self, needs: Sequence[Need], *, writes: bool, fresh: bool) -> None:
        """Begin a batch, and load what its jobs need. With `fresh`, it sees everything that any agent of this replica has committed."""
        now = self.environment.monotonic()
        needs = [need for need in needs if partition_of(need.key.id) in self.owned]
        waiting = self._waiting_partitions()
        if waiting:
            fresh |= self._received != set() or now >= self._poll_at
            fresh |= not all(self.owned[partition_of(need.key.id)].is_settled(need.key) for need in needs)
        has_lease = now < self.lease_until
        fresh |= writes and bool(needs)
        if not fresh and (not needs or (has_lease and self._has_cached(needs))):
            return
        # A change must name the other owners' commits as causes, on whichever server. A batch without needs is there to read them all.
        has_other_owners = len(self.owned) < PARTITIONS
        needs_every_server = bool(waiting) or not (needs and has_lease) or (fresh and has_other_owners)
        # Loading the waiting changes' documents with the positions saves a round trip. But changes may wait through many batches,
        # for other owners or behind a backlog. A batch then loads only those that turn out to be ready.
        has_backlog = sum(len(partition.inbox) for partition in waiting) > APPLY_BATCH
        loads_early = (needs or not has_other_owners) and not has_backlog
        expected = _first_changes(waiting, Partition.expected_changes) if loads_early else []
        self._fetch([*needs, *map(_need_of, expected)], positions=self.database.shared, of_every_server=needs_every_server)
        if len(self.servers) == 1:  # the whole batch then commits at once
            for partition in self.dirty:
                if not partition.snapshots:
                    self.view.assume_received(partition.number, partition.received)
        if waiting and not expected:
            expected = _first_changes(waiting, Partition.ready_changes)
            self._fetch(map(_need_of, expected), positions=False)
        self.is_applying = True
        try:
            applied = self._apply_ready(waiting, fetched=set(map(id, expected)))
        finally:
            self.is_applying = False
        if applied or self._received != set():
            self._poll.reset()
        self._poll_at = self.environment.monotonic() + self._poll.next_s()
        self.adopt()

    def _has_cached(self, needs: Sequence[Need]) -> bool:
        """Whether the cache has everything that these jobs read. If so, the batch now holds it."""
        for key, selection, _ in needs:
            cached = self.documents.get(key)
            if cached is None or not cached.covers(selection):
                return False
        self._fetch(needs, positions=False)
        return True

    def _waiting_partitions(self) -> list[Partition]:
        if self.database.is_read_only:
            return []
        return [partition for partition in self.owned.values() if partition.inbox or partition.snapshots]

    @property
    def next_poll_s(self) -> float | None:
        """When to run a batch even if no job arrives. A replica without readers mostly leaves its polls to the heartbeats' batches."""
        waiting = self._waiting_partitions()
        if not waiting:
            return None
        may_wait = self.is_unread and not any(partition.is_behind for partition in waiting)
        poll_at = self._poll_at + POLL_MAX_S if may_wait else self._poll_at
        return max(poll_at - self.environment.monotonic(), 0.0)

    def _apply_ready(self, waiting: list[Partition], fetched: set[int]) -> bool:
        """Apply the changes and snapshots whose causes have arrived. Returns whether there were any.

        `fetched` holds the identities of the changes whose documents the batch has loaded.
        """
        applied = False
        for partition in waiting:
            applied |= self._apply_changes(partition, fetched)
        merging = [partition for partition in waiting if partition.is_merging]
        if not merging or self.environment.monotonic() < self._merge_at:
            return applied
        if JOINING in self.flags:
            merging[0].install_snapshot(INSTALL_ROWS)
            self._apply_changes(merging[0], fetched)
        else:
            self._merge_slice(merging, fetched)
        return True

    def _apply_changes(self, partition: Partition, fetched: set[int]) -> bool:
        applied = False
        while partition.inbox:
            changes = list(islice(partition.ready_changes(), APPLY_BATCH))
            if not changes:
                break
            missing = [change for change in changes if id(change) not in fetched or not _is_loaded(partition, change)]
            if missing:
                self._fetch(map(_need_of, missing), positions=False)
            for change in changes:
                partition.apply_waiting(change)
            applied = True
        return applied

    def _merge_slice(self, merging: list[Partition], fetched: set[int]) -> None:
        began = self.environment.monotonic()
        for partition in sorted(merging, key=self._merge_order):
            at_once = partition.number in self._merges_at_once
            self._merges_at_once.discard(partition.number)
            while partition.is_merging:
                partition.install_snapshot(None if at_once else MERGE_ROWS)
                self._apply_changes(partition, fetched)
                now = self.environment.monotonic()
                if now - began >= MERGE_SLICE_S and not (at_once and partition.is_merging):
                    self._merge_at = now + min(now - began, MERGE_PAUSE_MAX_S)
                    return

    def _merge_order(self, partition: Partition) -> int:
        """A partition that has begun is finished before the one that a job waits for."""
        if partition.number in self._merges_at_once:
            return 0
        if partition.is_installing:
            return 1
        return 2 if partition.number == self.awaited_partition else 3

    def hurry_merge(self) -> None:
        """Merge the snapshot behind the last MergingError in one step, because a job that keeps failing batches would disturb more."""
        self._merges_at_once.add(self.awaited_partition)
        self._merge_at = 0.0

    def prefetch(self, keys: Iterable[DocumentKey], selection: Selection | None = None) -> None:
        self._fetch([Need(key, selection) for key in keys], positions=False)

    def _fetch(self, needs: Iterable[Need], *, positions: bool = True, of_every_server: bool = True) -> None:
        """Load what jobs need. With `positions`, also read those of every server, or else of the servers that hold the documents."""
        used: set[Server] = set()
        selections: dict[Server, dict[DocumentKey, Selection | None]] = defaultdict(dict)
        requests: dict[Server, set[tuple[DocumentKey, str]]] = defaultdict(set)
        for key, selection, request in needs:
            if not key.id or key.collection == ERASURES:
                of_every_server = True  # the key does not tell the partition
                continue
            partition = self.owned[partition_of(key.id)]
            used.add(partition.server)
            self._used.add(partition)
            if request and (key, request) not in partition.checked:
                requests[partition.server].add((key, request))
            loaded = partition.find(key)
            if loaded is not None:
                partition.loaded[key] = loaded
                continue
            wanted = selections[partition.server]
            if selection is None:
                wanted[key] = None  # the whole document
            elif (merged := wanted.setdefault(key, Selection())) is not None:
                merged.include(selection)
        found: dict[int, Position] = {}
        for _, server in self._working_servers():
            uncached = self._without_cached(selections[server])
            if (positions and (of_every_server or server in used)) or uncached or requests[server]:
                self._fetch_from(server, positions=positions, selections=uncached, requests=list(requests[server]), found=found)
        if any(number in self.owned for number in found):
            raise FencedError
        for position in found.values():
            if position.server >= len(self.servers):
                raise ConfigurationError(
                    f"this region uses at least {position.server + 1} database servers; list them all in documents.postgres"
                )
        self._update_view(found)

    def _without_cached(self, selections: dict[DocumentKey, Selection | None]) -> dict[DocumentKey, Selection | None]:
        """Give the batch the cached parts of documents that have the selected events. Returns the other selections."""
        uncached: dict[DocumentKey, Selection | None] = {}
        for key, selection in selections.items():
            cached = self.documents.get(key)
            if cached is not None and cached.covers(selection):
                self.owned[partition_of(key.id)].loaded[key] = cached
            else:
                uncached[key] = selection
        return uncached

    def _fetch_from(
        self,
        server: Server,
        *,
        positions: bool,
        selections: dict[DocumentKey, Selection | None],
        requests: list[tuple[DocumentKey, str]],
        found: dict[int, Position],
    ) -> None:
        lookup = Lookup(server.numbers if positions else [], [], [(key.id, request) for key, request in requests])
        for key, selection in selections.items():
            lookup.add_document(partition_of(key.id), key, selection)
        if server.rows.documents and any((partition_of(key.id), *key) in server.rows.documents for key in selections):
            server.flush()  # the cache has dropped a document that this batch changed
        documents: list[list[Any]] = [[] for _ in selections]
        for kind, index, data in server.database.read_batch(lookup):
            if kind == _POSITION:
                position = decode_position(data)
                last_seen = server.numbers[index]
                if last_seen > 0 and position.number < last_seen:
                    self._rolled_back = self.id
                    raise StorageError("the database has been rolled back to an earlier state")
                server.numbers[index] = position.number
                if position.number > found.get(index, self.view.positions[index]).number:
                    found[index] = position
            elif kind != _CHANGE:
                documents[index].append(data)
            else:
                key, _ = requests[index]
                change = decode_change(data)
                if change.collection == key.collection:
                    self.owned[partition_of(key.id)].requests.setdefault(requests[index], []).append(change)
        for key, request in requests:
            self.owned[partition_of(key.id)].checked.add((key, request))
        for (key, selection), rows in zip(selections.items(), documents, strict=True):
            loaded = _assemble(rows, selection)
            if isinstance(loaded, Selection):
                self._fetch_from(server, positions=False, selections={key: loaded}, requests=[], found=found)
            elif loaded:
                partition = self.owned[partition_of(key.id)]
                partition.keep(key, loaded)
                partition.loaded[key] = loaded

    def _update_view(self, positions: dict[int, Position]) -> None:
        self.view.update(positions)
        for position in positions.values():
            if position.owner not in self.holders:
                self.holders[position.owner] = self.environment.monotonic()

    def adopt(self) -> None:
        """Start serving the partitions that another agent has handed to this one."""
        for number, position in enumerate(self.view.positions):
            if self.lease and position.owner == self.lease and number not in self.owned and not self.is_down(number):
                self.take(number)

    def take(self, number: int) -> Partition:
        """Load a partition. Unless the position names this agent's lease, the caller must change that in this batch."""
        position = self.view.positions[number]
        if not position.number:
            raise StorageError(f"the position of partition {number} is missing")
        partition = self.owned[number] = Partition(self, number, position)
        self.has_removals = True
        self._forget_documents()
        return partition

    def _forget_documents(self) -> None:
        """Another owner may have changed any document that is cached from an earlier time."""
        self.documents.clear()
        self.changed = None

    def on_received(self, key: DocumentKey | None) -> None:
        if key is None or self._received is None or len(self._received) > TRACKED_MAX:
            self._received = None
        else:
            self._received.add(key)

    def received_keys(self) -> set[DocumentKey] | None:
        """The documents whose cached values must be dropped before the commit. None: all."""
        received = self._received
        self._received = set()
        return received

    def next_order(self) -> float:
        """A time by which listings merge the partitions' changes."""
        self._order = max(self.database.now(), self._order + 1e-6)
        return self._order

    def execute(self, statement: str, *parameters: object) -> None:
        self.mutations += 1
        self.servers[0].execute(statement, *parameters)

    def commit(self) -> None:
        positions = {partition.number: partition.save_position() for partition in self.dirty}
        for server in self.servers:
            server.commit()
        dirty = self.dirty
        self.dirty = []
        for partition in dirty:
            partition.end_batch()
            if partition.owner != self.lease or partition.server is not self.servers[partition.server_index]:
                del self.owned[partition.number]
                self._forget_documents()
        if positions:
            self._update_view(positions)
        super().commit()

    def end_batch(self) -> None:
        for partition in self._used:
            partition.end_batch()
        self._used.clear()

    # -- state

    def replica(self, partition: int) -> Replica:
        if partition not in self.owned:
            if self.is_down(partition):
                raise ServerDownError(self.down[self.view.positions[partition].server])
            raise NotOwnerError
        self._used.add(self.owned[partition])
        return self.owned[partition]

    def replicas(self) -> Sequence[Partition]:
        return list(self.owned.values())

    @property
    def has_snapshots_to_install(self) -> bool:
        """Whether `received` counts a snapshot that is not in the tables yet."""
        return any(self.view.ready_snapshots)

    def readable(self) -> list[Clocks]:
        """Like `received`, without the snapshots that are still being merged. Scans do not find their documents yet."""
        view = self.view
        clocks = list(view.available)
        for number, ready in enumerate(view.ready_snapshots):
            if ready:
                clocks[number] = view.positions[number].applied
        return clocks

    def merging_collections(self) -> frozenset[str]:
        collections: set[str] = set()
        if self.has_snapshots_to_install:
            for number, ready in enumerate(self.view.ready_snapshots):
                for staged in self.view.positions[number].snapshots[:ready]:
                    collections.update(staged.end.clocks)
        return frozenset(collections)

    def count_conflicts(self) -> int:
        select = "SELECT part, count(*) FROM @partition_documents WHERE conflicts > 0 GROUP BY part"
        total = 0
        for index, server in self._working_servers():
            for part, count in server.query(select):
                if self.view.positions[part].server == index:
                    total += count
        return total

    def find_by_subject(self, first: str, last: str, *, skips_spread: bool = False) -> list[DocumentKey]:
        found: list[DocumentKey] = []
        skipped_prefix = DocumentPrefix.SPREAD if skips_spread else ""
        settled = {number: partition for number, partition in self.owned.items() if not partition.is_merging}
        for server in self.servers:
            parts = ", ".join(str(number) for number, partition in settled.items() if partition.server is server)
            if parts:
                select = f"SELECT collection, document FROM @partition_entries WHERE subject BETWEEN ? AND ? AND part + 0 IN ({parts})"
                select += " AND substr(document, 1, 1) != ? LIMIT ?"
                found += map(DocumentKey._make, server.query(select, first, last, skipped_prefix, EXPIRY_BATCH))
        return found


def _first_changes(partitions: list[Partition], changes_of: Callable[[Partition], Iterable[Change]]) -> list[Change]:
    return [change for partition in partitions for change in islice(changes_of(partition), APPLY_BATCH)]


def _need_of(change: Change) -> Need:
    key = DocumentKey(change.collection, change.document)
    request = change.request if may_repeat(change) else ""
    return Need(key, Selection.of_change(change), request)


def _is_loaded(partition: Partition, change: Change) -> bool:
    """A small cache may have dropped the document since the batch loaded it."""
    if not change.document or change.collection == ERASURES:
        return True
    return partition.find(DocumentKey(change.collection, change.document)) is not None


def _assemble(rows: list[Any], selection: Selection | None) -> Loaded | Selection | None:
    """Decode a document's version, summary and entries.

    None if the document must be loaded on its own, and a selection if it must be loaded again with that.
    """
    if not rows:
        return Loaded(Document(), {})
    if len(rows) == 1:
        return None
    try:
        version = decode_version(rows[0])
        if selection is None:
            return Loaded(Document([decode_entry(data) for data in rows[2:]]), version)
        summary = _decode_summary(rows[1])
        entries = [decode_entry(data) for data in dict.fromkeys(rows[2:])]
    except DecodeError, ValueError:
        return None  # a damaged row then fails only the jobs that need it
    if summary.event_counts:
        partial = PartialDocument(entries, summary, selection)
        if partial.hidden and summary.duplicates and summary.duplicates != selection.duplicates:
            return selection.with_duplicates(summary.duplicates)
        if partial.hidden:
            return None if summary.has_duplicates and not summary.duplicates else Loaded(partial, version)
    return Loaded(Document(entries), version)
