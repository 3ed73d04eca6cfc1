"""Replication of the store's partitions.

Each owner streams its partitions to their owners in the linked replicas. The owner of partition 0 is the leader: it exchanges reports with
the other leaders, and passes what it learns on to the agents that share its database.

An owner that streams replies into 24 or more conversations is *crowded*. It sends its changes to another region's replica only with the
heartbeats, as long as that replica reports no request or watch in the last 30 s. A strong write, a change of owner or the region's first
reader releases them at once.
"""

from collections.abc import Collection
from typing import Final

from msgspec.msgpack import encode

from agent.documents.partitions.leases import Leases, balance, owners
from agent.documents.partitions.move import Mover
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import Replica
from agent.documents.replication.archive_copy import ArchiveCopy, is_source
from agent.documents.replication.archive_source import ArchiveSource
from agent.documents.replication.comparison.comparer import Comparer
from agent.documents.replication.copies import CopyRequest
from agent.documents.replication.core.messages import ArchiveRequest, Changes, Heartbeat, Owners, PartitionMessages, Progress, Report
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.replication.core.positions import Clocks, combine
from agent.documents.replication.core.roster import RegionState, Roster
from agent.documents.replication.outbox import Outbox
from agent.documents.replication.replicator import Replicator
from agent.documents.replication.streams import Streams, peer_name, region_of
from agent.documents.storage.database import StorageError
from agent.documents.store import JOINING, RECOVERING

LINK_KEPT_S: Final = 15.0
"""Owners keep streaming for this long after the leaders have lost contact, which covers a change of leader."""
RELAY_ALL_S: Final = 1.0
"""Reports leave out what the peer has been told, but it may have restarted since."""
CATCH_UP_S: Final = 0.002
"""After this much time in one flush, no further partition reads its log for a peer that is behind. Requests then run first."""
TRIMS_PER_TICK: Final = 4
NO_OWNERS: Final = Owners([""] * PARTITIONS, {})
ROWS_MIN: Final = 250
"""A step may remove this many more changes than its log has gained, so a backlog shrinks."""
ROWS_MAX: Final = 20_000
PAUSE_SHARE: Final = 0.05
PAUSE_MAX_S: Final = 20.0
"""A step costs a transaction however little it removes, so changes gather for that share of the history, and at most this long."""


class LogTrimmer:
    """Removes changes from a log once they are older than `documents.history`, in steps that do not hold up writes."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.due = 0.0
        """When its oldest change expires, by `database.now`."""
        self.stepped_at = 0.0
        self._pause_until = 0.0
        self._log_end = replica.log_end
        self._start = 0
        """No change is before this position. Searching from it skips the index entries of rows that await vacuuming."""

    def is_due(self, now: float) -> bool:
        """A busy log ends its pause early, which keeps its steps small."""
        return self.due <= now and (self._pause_until <= now or self.replica.log_end - self._log_end >= ROWS_MIN)

    def find_oldest(self) -> None:
        """Begin a step by reading when the log's first change expires."""
        replica = self.replica
        self.stepped_at = stored_at = replica.database.now()
        select = "SELECT revision, stored FROM $changes WHERE {scope} AND revision >= ? ORDER BY revision LIMIT 1"
        if oldest := replica.query(select, self._start):
            self._start, stored_at = oldest[0]
        self.due = stored_at + replica.config.history

    def remove_expired(self) -> None:
        """End the step. Its statement travels with the batch's next query or its commit."""
        replica = self.replica
        now = self.stepped_at
        gained = replica.log_end - self._log_end
        self._log_end = replica.log_end
        if self.due < now:
            rows = min(ROWS_MIN + 2 * gained, ROWS_MAX)
            end = min(self._start + rows, replica.waiting_from)
            delete = "DELETE FROM $changes WHERE {scope} AND revision >= ? AND revision < ? AND stored < ?"
            replica.execute(delete, self._start, end, now - replica.config.history)
            pause_s = min(replica.config.history * PAUSE_SHARE, PAUSE_MAX_S)
            has_backlog = now - self.due > 2 * pause_s
            self._pause_until = now if has_backlog else now + pause_s


def split_by_size(envelope: PartitionMessages, size_max: int) -> list[tuple[PartitionMessages, int]]:
    """Its messages in order, in pieces that end once they have this many bytes of changes. Each piece has a size of at least 1."""
    if envelope.comparison is not None or envelope.archive is not None:
        return [(envelope, 1)]
    pieces = []
    start = 0
    size = 1
    for end, (_, message) in enumerate(envelope.messages, 1):
        if isinstance(message, Changes):
            size += len(message.data)
        if size > size_max or end == len(envelope.messages):
            pieces.append((PartitionMessages(envelope.messages[start:end]), size))
            start = end
            size = 1
    return pieces


class PartitionedReplicator(Replicator):
    """Call `tick` and `receive`, commit the store, then send what `flush` returns."""

    def __init__(self, store: PartitionedStore) -> None:
        super().__init__(store)
        self.owners = NO_OWNERS
        self.links: dict[str, Owners] = {}
        self.leases: Leases | None = None
        self._inputs_of_owners: object = None
        self._peer_name = peer_name(store.region, store.environment.agent)
        self._streams: dict[int, Streams] = {}
        self._copy_requests: list[CopyRequest] = []
        self._trimmers: dict[int, LogTrimmer] = {}
        self._comparer = Comparer(store)
        self._archive_copy = ArchiveCopy(store)
        self._archive_source = ArchiveSource(store.environment)
        self._mover = Mover(store)
        self.is_moving = False
        self.is_crowded = False
        """As of the last tick. The caller then runs `trim_logs` itself, in a commit that it shares."""
        self.readers_until = 0.0
        """Until when this owner has readers, by the environment's monotonic clock. The event loop sets it."""
        self._unread_peers: set[str] = set()
        self._reaches_all = False
        """No replica depends on another to pass on this owner's changes and broadcasts."""
        self._outbox = Outbox()
        self._has_lost_partition = False
        self._heard_at: dict[str, float] = {}
        self._relayed: dict[str, dict[str, Progress]] = {}
        self._relayed_at = 0.0
        self._reports_due: list[str] = []
        self._state_due = False
        self.knows_roster = False
        store.synced_before = self._synced_before

    def _synced_before(self, collection: str) -> float:
        allows = self._store.config.allows
        now = self._store.database.now()
        if not self.knows_roster or self._store.down:
            return 0.0
        holders = (known for known in self.roster.active() if allows(collection, known.progress.region))
        return min((known.synced(collection) for known in holders), default=now)

    @property
    def has_work(self) -> bool:
        return self.is_moving or self._archive_source.has_work or any(streams.has_work for streams in self._streams.values())

    @property
    def needs_heartbeats(self) -> bool:
        """False while no other replica is known, and no log waits for trimming."""
        if self.links or self.roster.active() or not self.knows_roster:
            return True
        now = self._store.database.now()
        return any(trimmer.is_due(now) for trimmer in self._trimmers.values())

    def reset(self) -> None:
        """Drop all streams, whose positions are invalid after a failed transaction."""
        for streams in self._streams.values():
            streams.close()
        self._streams.clear()
        self._outbox = Outbox()
        self._comparer.reset()
        self._archive_copy.reset()
        self._archive_source.reset()
        self._store.stats.write_times.clear()
        self._mover = Mover(self._store)
        self.is_moving = False
        self.active = False
        self._state_due = False  # other owners would start streams before the archive's copy begins

    # -- ownership

    def use_leases(self, leases: Leases) -> None:
        """Call after each renewal, in a fresh batch."""
        store = self._store
        self.leases = leases
        if leases.replica and leases.replica != store.id and store.query("SELECT id FROM @replica") != [(store.id,)]:
            raise StorageError("another agent found that the database has lost writes, and gave the replica a new ID")
        store.lease = leases.own
        store.lease_until = leases.valid_until
        store.adopt()
        balance(store, leases)
        self.is_moving = len(store.servers) > 1 and not store.down

    def move(self) -> None:
        """Spread partitions over the database servers. Call between batches."""
        if self.is_moving and self.leases is not None:
            self.is_moving = self._mover.step(min(candidate.servers for candidate in self.leases.candidates.values()))

    def _follow_ownership(self) -> None:
        store = self._store
        lost = [number for number, streams in self._streams.items() if store.owned.get(number) is not streams.replica]
        for number in lost:
            self._streams.pop(number).close()
            self._has_lost_partition = True
        self.active &= 0 in store.owned
        if not self.active:
            self._archive_copy.reset()
        if self.leases is None:
            return
        inputs = store.view, store.view.reassignments, store.down, self.leases.own, self.leases.candidates
        if inputs != self._inputs_of_owners:
            self._inputs_of_owners = inputs
            if (current := owners(store, self.leases)) != self.owners:
                self.owners = current

    def counterparts(self, partition: int) -> set[str]:
        return {link.names[partition] for link in self.links.values()} - {"", self._peer_name}

    # -- replicas without readers

    @property
    def has_readers(self) -> bool:
        """Whether this owner has any. Any thread may ask."""
        return self._store.environment.monotonic() < self.readers_until

    @property
    def batched_peers(self) -> frozenset[str]:
        return frozenset(self._unread_peers if self.is_crowded and self._reaches_all else ())

    def _report_readers(self) -> None:
        """The first reader makes the peers send what they hold, without waiting for a tick."""
        store = self._store
        was_unread = store.is_unread
        store.is_unread = not (self.has_readers or self._others_have_readers() or JOINING in store.flags)
        if was_unread and not store.is_unread:
            for streams in self._streams.values():
                streams.request_acknowledgements()

    def _others_have_readers(self) -> bool:
        leases = self.leases
        return leases is None or any(candidate.has_readers for lease, candidate in leases.candidates.items() if lease != leases.own)

    def _note_readers(self, peer: str, heartbeat: Heartbeat) -> None:
        if heartbeat.is_unread and region_of(peer) != self._store.region:
            self._unread_peers.add(peer)
        else:
            self._unread_peers.discard(peer)

    def _check_reach(self, connected: Collection[str]) -> None:
        self._unread_peers.intersection_update(connected)
        counterparts = {link.names[number] for link in self.links.values() for number in self._store.owned}
        are_linked = all(known.progress.replica in self.links for known in self.roster.active())
        self._reaches_all = are_linked and counterparts.issubset(connected)

    # -- copies

    def request_copy(self, partition: int, collection: str) -> CopyRequest:
        """Each `flush` updates the request until it has ended. Raises NotOwnerError."""
        request = CopyRequest(self._store.replica(partition), collection)
        self._copy_requests.append(request)
        if partition in self._streams:
            self._streams[partition].request_acknowledgements()
        return request

    def _update_copy_requests(self) -> None:
        for request in self._copy_requests:
            number = request.replica.partition
            if self._store.owned.get(number) is not request.replica:
                request.is_ended = True
            elif number in self._streams:
                request.update(self._streams[number])
        self._copy_requests = [request for request in self._copy_requests if not request.is_ended]

    # -- messages

    def tick(self, connected: Collection[str], leaders: Collection[str] = ()) -> None:
        """`leaders` are the connected peers that lead other replicas. The leader must call this in a fresh batch."""
        store = self._store
        now = self._store.database.now()
        self._follow_ownership()
        if JOINING in store.flags or RECOVERING in store.flags or self._archive_copy.is_running:
            store.load_flags()  # any agent of this database may clear them
        if 0 in store.owned:
            # A new leader inherits the links. Gossip may not show it their leaders, for example while a gateway is down.
            self._lead({*leaders, *self.counterparts(0).intersection(connected)}, now)
        self._note_clocks()
        self._check_reach(connected)
        self._archive_source.tick()
        self._archive_copy.adopt()
        if self.active and (JOINING in store.flags or self._archive_copy.is_running):
            self._archive_copy.lead(self._archive_sources())
        if self._archive_copy.is_running:
            connected = ()
        for number, partition in store.owned.items():
            partition.forget_recent()
            peers = self.counterparts(number).intersection(connected)
            if peers and number not in self._streams:
                self._streams[number] = Streams(partition, self._snapshotting)
            if number in self._streams:
                self._streams[number].tick(peers)
        if not self.is_crowded:
            self.trim_logs()
        self._comparer.tick(self.roster, self.links, connected)

    def _archive_sources(self) -> list[str]:
        """Return the linked leaders from which this replica could copy the archive of erasures."""
        sources = (known.progress.replica for known in self.roster.active() if is_source(known.progress))
        return [self.links[replica].names[0] for replica in sources if replica in self.links]

    def trim_logs(self) -> None:
        """The partitions take turns. A busy one is always due, so a fixed order would never reach the last ones."""
        now = self._store.database.now()
        owned = self._store.owned
        self._trimmers = {number: trimmer for number, trimmer in self._trimmers.items() if owned.get(number) is trimmer.replica}
        for number in owned.keys() - self._trimmers.keys():
            self._trimmers[number] = LogTrimmer(owned[number])
        due = sorted((trimmer.stepped_at, number) for number, trimmer in self._trimmers.items() if trimmer.is_due(now))
        for _, number in due[:TRIMS_PER_TICK]:
            self._trimmers[number].find_oldest()
        for _, number in due[:TRIMS_PER_TICK]:  # after all the reads, so that one pipeline has them
            self._trimmers[number].remove_expired()
            owned[number].discard_orphaned_chunks()

    def _lead(self, leaders: Collection[str], now: float) -> None:
        store = self._store
        if not self.active:
            store.owned[0].begin()  # only the owner of partition 0 can commit this term
            ((term, saved),) = store.query("SELECT term, roster FROM @replicator")
            self._begin_term(term, saved)
            store.execute("UPDATE @replicator SET term = ?", self._term)
            self.active = self.knows_roster = True
            self._heard_at = dict.fromkeys(self.links, now)
            self._relayed = {}
        self.roster.confirm(self._readable_clocks())
        if (roster := self._update_roster()) is not None:
            store.execute("UPDATE @replicator SET roster = ? WHERE term = ?", roster, self._term)
        self.links = {name: link for name, link in self.links.items() if now - self._heard_at[name] < LINK_KEPT_S}
        self._heard_at = {name: self._heard_at[name] for name in self.links}
        if now - self._relayed_at > RELAY_ALL_S:
            self._relayed = {}
            self._relayed_at = now
        self._relayed = {name: self._relayed.get(name, {}) for name in leaders}
        self._reports_due = sorted(leaders)
        self._state_due = True

    def _readable_clocks(self) -> Clocks:
        """What counts towards being in sync with the other replicas."""
        if self._store.has_snapshots_to_install:
            return combine(self._store.readable())
        return self._store.view.combined()

    def receive(self, name: str, message: PartitionMessages | Report | RegionState) -> None:
        store = self._store
        if isinstance(message, PartitionMessages):
            if message.comparison is not None:
                self._comparer.receive(name, message.comparison)
            if isinstance(message.archive, ArchiveRequest):
                self._archive_source.receive(name, message.archive)
            elif message.archive is not None and 0 in store.owned:
                self._archive_copy.receive(name, message.archive)
            for number, item in message.messages:
                streams = self._streams.get(number)
                if streams is not None and name in streams.peers and store.owned.get(number) is streams.replica:
                    streams.receive(name, item)
                    if isinstance(item, Heartbeat):
                        self._note_readers(name, item)
        elif isinstance(message, RegionState):
            if not self.active:
                self.roster = Roster(message.replicas)
                self.links = message.links
                self.knows_roster = True
        elif self.active and len(message.owners.names) == PARTITIONS and message.replica != store.id:
            self.links = {**self.links, message.replica: message.owners}
            self._heard_at[message.replica] = store.database.now()
            self._relayed.setdefault(name, {}).update((progress.replica, progress) for progress in message.progress)
            self._observe(message.progress, self._readable_clocks())

    def announce(self) -> list[tuple[str, bytes]]:
        """The leader's messages. Call right after the positions have been read, so that they cover every beat that is echoed."""
        messages = []
        progress = self._progress(is_complete=not self._store.down) if self._reports_due else []
        for name in self._reports_due:
            news = [item for item in progress if self._relayed[name].get(item.replica) != item]
            self._relayed[name] = {item.replica: item for item in progress}
            messages.append((name, encode(Report(self._store.id, self.owners, news))))
        if self._state_due and self.leases is not None:
            agents = {candidate.name for candidate in self.leases.candidates.values()} - {self._peer_name}
            state = encode(RegionState(self.owners, self.roster.replicas, self.links)) if agents else b""
            messages += [(name, state) for name in sorted(agents)]
        self._reports_due = []
        self._state_due = False
        return messages

    def _flush_streams(self) -> list[tuple[str, bytes]]:
        """The partitions' envelopes. A partition that has read its log goes to the end of the queue, so that all get their turn.

        Only changes are held back. Any other message takes along all that its peer has waiting, such as the causes of a strong write.
        """
        monotonic = self._store.environment.monotonic
        spent_s = 0.0
        held = frozenset() if self._has_lost_partition else self.batched_peers
        self._has_lost_partition = False
        due = [(number, streams) for number, streams in self._streams.items() if streams.needs_flush]
        for number, streams in due:
            if held:
                held = held.difference(streams.peers_awaiting_control())
            if spent_s < CATCH_UP_S and streams.is_catching_up:
                began = monotonic()
                messages = streams.flush(is_unread=self._store.is_unread)
                spent_s += monotonic() - began
                self._streams[number] = self._streams.pop(number)
            else:
                messages = streams.flush(catch_up=False, is_unread=self._store.is_unread)
            for name, message in messages:
                self._outbox.add(name, number, message)
        return self._outbox.take(held)

    def flush(self) -> list[tuple[str, bytes]]:
        """The messages to send, by peer. Call again while `has_work`."""
        self._record_lag()
        self._follow_ownership()
        self._report_readers()
        changes = self._flush_streams()
        if self._copy_requests:
            self._update_copy_requests()
        changes += [(name, encode(PartitionMessages([], archive=request))) for name, request in self._archive_copy.flush()]
        changes += [(name, encode(PartitionMessages([], archive=page))) for name, page in self._archive_source.flush()]
        return changes + self._comparer.flush() + self.announce()
