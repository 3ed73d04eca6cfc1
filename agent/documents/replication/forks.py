"""Finds and repairs forks: different changes that have the same origin and sequence number. All calls block.

A store that was rolled back unnoticed numbers its next changes as it had numbered the lost ones. The version vectors then agree although
the documents differ, so replication would never send either branch. Each subscription therefore carries a fingerprint of every origin's
latest change. If one differs, the two replicas exchange the fingerprints of all that origin's logged changes. Each then reissues its own
branch: it writes what is left of those changes again, under new numbers, and those replicate as usual.

An entry ID can occur in both branches, so a replica must reissue its branch before it applies anything from the other one.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Final, NamedTuple
from zlib import crc32

from msgspec.structs import replace

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Change, Entry, Kind
from agent.documents.damage import DAMAGE
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Replica, Write, decode_change
from agent.documents.replication.core.messages import Fingerprint, LogSample
from agent.documents.stored_names import RequestPrefix

LOOKUPS_PER_STATEMENT: Final = 32
PAGE_CHANGES: Final = 64
FINGERPRINTS_MAX: Final = 200_000
"""In one subscription, which must fit a record of the peer transport."""
_CHANGES: Final = "SELECT data FROM $changes WHERE {scope} AND collection = ? AND origin = ? AND "


class Source(NamedTuple):
    """One sequence of change numbers."""

    collection: str
    origin: str


class Fork(NamedTuple):
    source: Source
    theirs: LogSample

    @property
    def end(self) -> int:
        """The last number that both replicas have used."""
        return max(self.theirs.changes)


def fingerprint(change: Change) -> Fingerprint:
    """Of fields that scrubbing leaves alone."""
    return Fingerprint(change.time, crc32(change.document.encode()))


def samples(replica: Replica, forked: Mapping[Source, int]) -> list[LogSample]:
    """For a subscription: each origin's latest change, or for a `forked` source all its changes up to a number."""
    found = []
    for source, end in forked.items():
        changes = _changes_between(replica, source, max(end - FINGERPRINTS_MAX // len(forked), 0), end)
        fingerprints = {change.sequence: fingerprint(change) for change in changes}
        if fingerprints:
            found.append(LogSample(source.collection, source.origin, fingerprints, is_complete=True))
    latest = {Source(name, origin): sequence for name, clock in replica.received.items() for origin, sequence in clock.seen.items()}
    for change in _look_up(replica, {source: sequence for source, sequence in latest.items() if source not in forked}):
        found.append(LogSample(change.collection, change.origin, {change.sequence: fingerprint(change)}))
    return found


def find(replica: Replica, theirs: list[LogSample]) -> list[Fork]:
    """Compare a peer's samples with our log. If we lack a sample's last change, the peer compares ours instead."""
    by_source = {Source(sample.collection, sample.origin): sample for sample in theirs if sample.changes}
    forks = []
    for change in _look_up(replica, {source: max(sample.changes) for source, sample in by_source.items()}):
        source = Source(change.collection, change.origin)
        if fingerprint(change) != by_source[source].changes[change.sequence]:
            forks.append(Fork(source, by_source[source]))
    return forks


def _look_up(replica: Replica, sequences: Mapping[Source, int]) -> Iterator[Change]:
    for group in batched(sequences.items(), LOOKUPS_PER_STATEMENT, strict=False):
        select = " UNION ALL ".join([_CHANGES + "sequence = ?"] * len(group))
        parameters = [value for source, sequence in group for value in (source.collection, source.origin, sequence)]
        for (data,) in replica.query(select, *parameters):
            with suppress(*DAMAGE):
                yield decode_change(data)


def _changes_between(replica: Replica, source: Source, after: int, end: int) -> Iterator[Change]:
    select = _CHANGES + "sequence > ? AND sequence <= ? ORDER BY sequence LIMIT ?"
    while rows := replica.query(select, source.collection, source.origin, after, end, PAGE_CHANGES):
        for (data,) in rows:
            change = decode_change(data)
            after = change.sequence
            yield change


def repair(replica: Replica, fork: Fork) -> bool:
    """Reissue our branch of a fork. False if that must wait for the peer's complete sample, or for a staged snapshot."""
    if not fork.theirs.is_complete:
        return False
    replica.begin()
    replica.apply_received()
    if replica.clock(fork.source.collection).seen.get(fork.source.origin, 0) < fork.end or replica.is_merging:
        return False
    shared = _last_shared(replica, fork)
    for change in _changes_between(replica, fork.source, shared, fork.end):
        _reissue(replica, change, fork, shared)
    return True


def _last_shared(replica: Replica, fork: Fork) -> int:
    """The number of the last change that is known to precede the fork, or 0."""
    shared = 0
    for change in _changes_between(replica, fork.source, 0, fork.end):
        theirs = fork.theirs.changes.get(change.sequence)
        if theirs == fingerprint(change):
            shared = change.sequence
        elif theirs is not None:
            break
    return shared


def _reissue(replica: Replica, change: Change, fork: Fork, shared: int) -> None:
    """Replace the change's remaining entries by copies, and repeat its removals of entries from before the fork."""
    key = DocumentKey(change.collection, change.document)
    request = f"{RequestPrefix.REISSUE}{change.origin}.{change.sequence}.{change.time}"
    if not change.document or replica.changes_of_request(key, request):
        return
    stored = replica.document(key).entries
    remaining = [entry for entry in change.adds if stored.get(entry.id) == entry]
    removes = [removed for removed in change.removes if removed[0] != change.origin or removed[1] <= shared]
    if not remaining and not removes:
        return
    copies = [_with_unique_key(replica, key, entry, fork, shared) for entry in remaining]
    erasures_before = replica.clock(ERASURES).seen
    edit = partial(replace_entries, remaining, copies)
    replica.write(key, Write(edit, request=request, stamp=change.stamp, unlimited=True, repeated_removes=removes))
    replica.store.stats.reissued_changes += 1
    if key.collection == ERASURES:  # acknowledgements name a request by its entry's ID, so the copy needs new ones
        replica.on_erasure(key.id, erasures_before)


def replace_entries(entries: list[Entry], copies: list[Entry], editor: Editor) -> None:
    editor.drop(entries)
    for copy in copies:
        editor.copy(copy)


def _with_unique_key(replica: Replica, key: DocumentKey, entry: Entry, fork: Fork, shared: int) -> Entry:
    """A generated event ID contains its change's number. If the other branch may have generated it too, one event would hide the other."""
    origin, _, rest = entry.key.partition(".")
    number = rest.partition(".")[0]
    if entry.kind not in (Kind.LOG, Kind.TOMBSTONE) or origin != fork.source.origin or not number.isdecimal():
        return entry
    theirs = fork.theirs.changes.get(int(number))
    if theirs is None or int(number) <= shared or theirs.document != crc32(key.id.encode()):
        return entry
    for appended in _look_up(replica, {fork.source: int(number)}):
        return replace(entry, key=f"{entry.key}.{appended.stamp}")
    return entry
