"""Compares an owner's partitions with those of the linked replicas, one page every `documents.compare_interval`.

A page has one checksum for each document. Documents that differ are compared again in the next round, entry by entry, and only then
reported: a scrubbed change or an expiry makes replicas differ for a moment. Each round also looks again at some known differences, and at
all that an operator wants repaired. The peer is notified of each difference, since the repair may have to start there. The background
thread does the reading.
"""

from collections.abc import Collection, Generator, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import cache, partial
from typing import Final, NamedTuple
from urllib.parse import unquote

from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.documents import damage
from agent.documents.crdt.entries import Entry
from agent.documents.erasure.ownership import is_content, owns, share_of
from agent.documents.erasure.records import Extent, erasure_state, extents_of
from agent.documents.keys import DocumentKey, persona_subject, public
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import ERASURES, Replica, Write
from agent.documents.replication.comparison import checksums, findings
from agent.documents.replication.comparison.checksums import PagePair, checksum
from agent.documents.replication.comparison.findings import Difference
from agent.documents.replication.core.messages import ChecksumRequest, Checksums, ComparisonMessage, Differing, Owners, PartitionMessages
from agent.documents.replication.core.roster import Roster
from agent.documents.replication.forks import replace_entries
from agent.documents.replication.streams import region_of
from agent.documents.storage.database import StorageError
from agent.documents.store import JOINING
from agent.documents.stored_names import RequestPrefix

RESPONSE_S: Final = 10.0
DIFFERENCES_MAX: Final = 1000
REPAIRS_PER_TICK: Final = 8
CHANGE_BYTES: Final = 1024 * 1024


def repair(replica: Replica, key: DocumentKey, unshared: set[bytes], *, discards: bool) -> None:
    """Repair a document with ordinary changes, which reach every replica. All calls block.

    An entry that a peer lacks is replaced by a copy with a new ID and the old stamp, so later writes and deletions of the document still
    win. The entries of one change are copied together, since their IDs order its events and link an array's parts. Send the entries with
    these checksums again, or discard them. A row that cannot be decoded can only be discarded.
    """
    with damage.left_out(replica, key) as damaged:
        stored = sorted(replica.document(key).entries.values(), key=lambda entry: entry.id)
        if discards:
            damage.delete(replica, key, damaged)
    entries = [entry for entry in stored if checksum(encode(entry)) in unshared]
    if not discards:
        changes = {entry.id[:2] for entry in _not_erased(replica, key, entries)}
        entries = _not_erased(replica, key, [entry for entry in stored if entry.id[:2] in changes])
    groups = list(_groups(entries))
    if discards and damaged and not groups:
        groups.append([])  # a change returns the document to its watchers and indexes
    for group in groups:
        copies = [] if discards else group
        request = f"{RequestPrefix.REISSUE}{replica.origin}.{replica.log_end}"
        with damage.left_out(replica, key):
            replica.write(key, Write(partial(replace_entries, group, copies), request=request, stamp=0, unlimited=True))


def count_unsendable(replica: Replica, key: DocumentKey, unshared: set[bytes]) -> int:
    """How many of the entries with these checksums `repair` would not send, because they are damaged or erased."""
    readable, _ = damage.read_rows(replica, key)
    entries = [entry for entry in readable if checksum(encode(entry)) in unshared]
    with suppress(*damage.DAMAGE):  # a damaged erasure record must not hide the difference
        entries = _not_erased(replica, key, entries)
    return len(unshared) - len(entries)


def _groups(entries: list[Entry]) -> Iterator[list[Entry]]:
    """Divide the entries by size, without splitting a change."""
    group: list[Entry] = []
    size = 0
    for entry in entries:
        if group and size + entry.size() > CHANGE_BYTES and entry.id[:2] != group[-1].id[:2]:
            yield group
            group = []
            size = 0
        group.append(entry)
        size += entry.size()
    if group:
        yield group


def _not_erased(replica: Replica, key: DocumentKey, entries: list[Entry]) -> list[Entry]:
    """Leave out what an erasure should have removed, so that a repair cannot spread it."""
    erasures_of = cache(partial(_carried_out, replica))
    owners = [name for name in _names_in(key) if owns(replica, name, key)]

    def is_erased(entry: Entry) -> bool:
        written_at = physical_ms(entry.stamp) / 1000
        for subject in filter(None, (entry.subject, *owners)):
            for extent in erasures_of(subject):
                share = share_of(replica, subject, key, user_only=extent.user_only)
                if written_at < extent.time and share.includes(subject, entry.subject):
                    return True
        return False

    return [entry for entry in entries if not (is_content(entry) and is_erased(entry))]


def _carried_out(replica: Replica, subject: str) -> list[Extent]:
    """Return the subject's erasures. The latest also covers what was written until it arrived here."""
    extents = extents_of(replica, subject)
    if extents:
        extents.append(Extent(erasure_state(replica, subject).done_at, max(extents).user_only))
    return extents


def _names_in(key: DocumentKey) -> set[str]:
    """The subjects that could own the document: each segment of its ID, each prefix, and a persona."""
    segments = public(key.id).split("/")
    prefixes = ("/".join(segments[:end]) for end in range(1, len(segments) + 1))
    return {*segments, *map(unquote, segments), *prefixes, persona_subject(segments[0])}


class Counterpart(NamedTuple):
    """One partition of a linked replica."""

    partition: int
    label: str
    owner: str


class Comparer:
    """Call `tick` and `receive` in write batches, and send what `flush` returns. A round is a generator that takes one step a tick."""

    def __init__(self, store: PartitionedStore) -> None:
        self._store = store
        self._round: Iterator[None] | None = None
        self._ended_at = store.environment.monotonic()
        self._rounds = int(store.environment.wall_time())  # frequent restarts must not favour the first partitions
        self._request_number = self._rounds * 1000
        self._response: Checksums | None = None
        self._suspects: dict[Counterpart, list[DocumentKey]] = {}
        self._reported: dict[tuple[int, str], set[DocumentKey]] = {}
        """By partition and the peer's owner, the differences that peers have reported since the last round."""
        self._serving: dict[str, Future[Checksums | None]] = {}
        self._outbox: list[tuple[str, ComparisonMessage]] = []

    def reset(self) -> None:
        """Abandon the round, whose last step may not have been committed."""
        if self._round is not None:
            self._end_round()

    def _end_round(self) -> None:
        self._round = None
        self._response = None
        self._ended_at = self._store.environment.monotonic()

    def tick(self, roster: Roster, links: Mapping[str, Owners], connected: Collection[str]) -> None:
        store = self._store
        interval_s = store.config.compare_interval
        if not interval_s or not roster.active():
            store.stats.differences = []
        elif JOINING in store.flags or store.database.is_full:
            self.reset()
        elif self._round is not None:
            if next(self._round, False) is False:
                self._end_round()
        elif store.environment.monotonic() >= self._ended_at + interval_s:
            self._round = self._run_round(roster, links, connected)

    # -- messages

    def receive(self, peer: str, message: ComparisonMessage) -> None:
        if isinstance(message, Checksums):
            if message.number == self._request_number:
                self._response = message
        elif isinstance(message, Differing):
            reported = self._reported.setdefault((message.partition, peer), set())
            if len(reported) < DIFFERENCES_MAX:
                reported.update(map(DocumentKey._make, message.documents))
        elif message.partition in self._store.owned and peer not in self._serving:
            allowed = self._shared_collections(message.collections, peer)
            self._serving[peer] = self._read(replace(message, collections=allowed))

    def flush(self) -> list[tuple[str, bytes]]:
        for peer in [peer for peer, reading in self._serving.items() if reading.done()]:
            if page := self._result(self._serving.pop(peer)):
                self._outbox.append((peer, page))
        messages = [(peer, encode(PartitionMessages([], message))) for peer, message in self._outbox]
        self._outbox.clear()
        return messages

    def _shared_collections(self, collections: Collection[str], peer: str) -> list[str]:
        """Erasure records are left out, because sending a request again would erase again."""
        allows = self._store.config.allows
        return [name for name in collections if name != ERASURES and allows(name, self._store.region) and allows(name, region_of(peer))]

    def _read(self, request: ChecksumRequest) -> Future[Checksums | None]:
        partition = self._store.owned[request.partition]
        return self._store.environment.background.submit(partial(checksums.read, partition, request))

    def _result(self, reading: Future[Checksums | None]) -> Checksums | None:
        error = reading.exception()
        if error is None:
            return reading.result()
        if not isinstance(error, StorageError):  # the storage thread reports outages
            self._store.stats.record_failure("comparing replicas", error)
        return None

    # -- rounds

    def _run_round(self, roster: Roster, links: Mapping[str, Owners], connected: Collection[str]) -> Iterator[None]:
        self._rounds += 1
        counterparts = [found for found in self._counterparts(roster, links) if found.owner in connected]
        known = self._publish(roster)
        for counterpart, keys in self._due_for_inspection(counterparts, known).items():
            yield from self._inspect(counterpart, keys)
            self._publish(roster)
        if counterparts:
            yield from self._compare_next_page(counterparts[self._rounds % len(counterparts)])

    def _counterparts(self, roster: Roster, links: Mapping[str, Owners]) -> Iterator[Counterpart]:
        linked = [known for known in roster.active() if known.progress.replica in links and not known.progress.joining]
        for number, partition in sorted(self._store.owned.items()):
            for known in linked:
                owner = links[known.progress.replica].names[number]
                if self._shared_collections(partition.clocks, owner):
                    yield Counterpart(number, known.label(), owner)

    def _publish(self, roster: Roster) -> list[Difference]:
        """Show all owners' differences in the status, and drop what concerns replicas that are gone."""
        store = self._store
        remembered = {known.label() for known in roster.replicas.values()}
        active = {known.label() for known in roster.active()}
        findings.drop_cursors(store, store.owned, remembered)
        current = []
        for difference in findings.read(store):
            if difference.peer in active:
                current.append(difference)
            elif difference.peer not in remembered and difference.key.partition in store.owned:
                store.clear_flag(difference.flag)
        unsendable_first = sorted(current, key=lambda difference: not difference.unsendable)
        store.stats.differences = [difference.status() for difference in unsendable_first]
        return current

    def _due_for_inspection(self, counterparts: list[Counterpart], known: list[Difference]) -> dict[Counterpart, list[DocumentKey]]:
        """The last round's suspects, the peers' new findings, the requested repairs, and one counterpart's known differences."""
        due = self._suspects
        self._suspects = {}
        by_place = {(counterpart.partition, counterpart.label): counterpart for counterpart in counterparts}
        groups: dict[Counterpart, list[Difference]] = {}
        for difference in known:
            if counterpart := by_place.get((difference.key.partition, difference.peer)):
                groups.setdefault(counterpart, []).append(difference)
        for index, (counterpart, differences) in enumerate(groups.items()):
            has_turn = index == self._rounds % len(groups)
            if keys := [difference.key for difference in differences if has_turn or difference.repair]:
                due.setdefault(counterpart, []).extend(keys)
        for counterpart in counterparts:
            reported = self._reported.get((counterpart.partition, counterpart.owner), set())
            listed = {difference.key for difference in groups.get(counterpart, ())}
            if new := reported - listed:  # otherwise two replicas would notify each other in every round
                due.setdefault(counterpart, []).extend(new)
        self._reported.clear()
        return due

    def _exchange(self, counterpart: Counterpart, after: DocumentKey, only: list[DocumentKey]) -> Generator[None, None, PagePair | None]:
        """Request a page from the peer, and then read our own. None if either is unavailable."""
        store = self._store
        if counterpart.partition not in store.owned:
            return None
        self._request_number += 1
        collections = self._shared_collections(store.owned[counterpart.partition].clocks, counterpart.owner)
        request = ChecksumRequest(self._request_number, counterpart.partition, collections, after, list(only))
        self._outbox.append((counterpart.owner, request))
        deadline = store.environment.monotonic() + RESPONSE_S
        while self._response is None or self._response.number != request.number:
            yield
            if store.environment.monotonic() > deadline or counterpart.partition not in store.owned:
                return None
        theirs = self._response
        reading = self._read(request)
        while not reading.done():  # its statements have deadlines
            yield
        ours = self._result(reading)
        return None if ours is None else PagePair(ours, theirs)

    def _compare_next_page(self, counterpart: Counterpart) -> Iterator[None]:
        cursor = findings.read_cursor(self._store, counterpart.partition, counterpart.label)
        pages = yield from self._exchange(counterpart, cursor, [])
        if pages is None:
            return
        if differing := pages.differing():
            self._suspects[counterpart] = differing
        following = pages.end or findings.START
        if following != cursor:
            findings.save_cursor(self._store, counterpart.partition, counterpart.label, following)

    def _inspect(self, counterpart: Counterpart, keys: list[DocumentKey]) -> Iterator[None]:
        """Compare documents entry by entry, record the results, and carry out the requested repairs."""
        keys = sorted(set(keys))
        while keys:
            pages = yield from self._exchange(counterpart, findings.START, keys)
            if pages is None:
                return
            repairs = self._record(counterpart, pages, list(filter(pages.is_comparable, keys)))
            for count, difference in enumerate(repairs, 1):
                self._repair(difference, pages)
                if count % REPAIRS_PER_TICK == 0:
                    yield
            keys = [key for key in keys if pages.end is not None and key > pages.end]

    def _record(self, counterpart: Counterpart, pages: PagePair, keys: list[DocumentKey]) -> list[Difference]:
        """Returns the differences to repair. A request lapses if more entries are at stake than the operator has seen."""
        partition = self._store.owned.get(counterpart.partition)
        if partition is None or partition.is_merging:
            return []
        known = {difference.flag: difference for difference in findings.read(self._store)}
        repairs = []
        differing: list[tuple[str, str]] = []
        for key in keys:
            only_here, only_there = pages.unshared(key)
            found = Difference(counterpart.label, key, len(only_here), len(only_there))
            earlier = known.get(found.flag)
            if earlier is not None and replace(earlier, unsendable=0) == found:
                found = earlier  # spares reading the document in every round
            elif only_here and (earlier is not None or len(known) < DIFFERENCES_MAX):
                found = replace(found, unsendable=count_unsendable(partition, key, only_here))
            if earlier is None:
                if (only_here or only_there) and len(known) < DIFFERENCES_MAX:
                    known[found.flag] = found
                    findings.save(self._store, found)
            elif earlier.repair and 0 < found.only_here <= earlier.only_here:
                repairs.append(replace(found, repair=earlier.repair))
            elif found != earlier:
                findings.save(self._store, found)
            if (only_here or only_there) and found.flag in known:
                differing.append(key)
        if differing:
            self._outbox.append((counterpart.owner, Differing(counterpart.partition, differing)))
        return repairs

    def _repair(self, difference: Difference, pages: PagePair) -> None:
        """The difference stays listed until a later round finds it gone."""
        key = difference.key
        partition = self._store.owned.get(key.partition)
        if partition is None or partition.erasing or not partition.is_settled(key):
            return
        only_here, _ = pages.unshared(key)
        repair(partition, key, only_here, discards=difference.repair == "discard")
        findings.save(self._store, replace(difference, repair=None))
