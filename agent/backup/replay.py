"""Applies a list of erasures and revocations to a restored store, while no agent serves it.

It opens the store as an agent would, and makes ordinary changes, which later reach the other replicas. Each entry
applies as of its original time, so an interrupted run can simply be repeated. All calls block.
"""

import time
from collections.abc import Callable, Sequence
from functools import partial
from random import SystemRandom
from typing import Final, NamedTuple

from agent.backup import store_reader
from agent.backup.archive import BackupError
from agent.backup.erasures import Erased, Installation, Line
from agent.core.clocks.hybrid import make
from agent.documents import damage, id_scans
from agent.documents.config import DocumentsConfig
from agent.documents.crdt.editor import Editor
from agent.documents.engine.jobs import Engine
from agent.documents.erasure import intents, removal
from agent.documents.erasure.records import Extent, replay_erasure
from agent.documents.hooks import StorageHooks
from agent.documents.keys import DocumentKey
from agent.documents.partitions.leases import LEASE_S, RENEW_S
from agent.documents.partitions.partition import Partition
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import Replica, Write
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.replication.core.positions import IndexState
from agent.documents.stats import DocumentStats
from agent.documents.storage.database import Database
from agent.documents.store import FAILOVER, JOINING, Environment
from agent.documents.stored_names import FlagPrefix
from agent.roleplay.chat.turns import api_keys

_LIVE_LEASES: Final = "SELECT 1 FROM @leases WHERE expires > ?"


class Replayed(NamedTuple):
    """How many entries the store lacked."""

    erasures: int
    revocations: int


def replay(
    databases: Sequence[Database],
    extensions: Sequence[StorageHooks[Replica]],
    listed_for: Callable[[Installation], Installation],
) -> Replayed:
    """Apply the entries that `listed_for` returns for the store's installation. Raises BackupError or OSError."""
    reader = store_reader.of_databases(databases)
    stored = reader.installation()
    wanted = listed_for(stored)
    wanted.merge(stored)  # the backup may have caught an erasure halfway
    scheduled = []
    for erased, at in wanted.repeats.items():
        if at <= time.time():
            wanted.add(Line(erased.subject, at, erased.user_only))
        else:
            scheduled.append(intents.Intent(erased.subject, repr(at), at, erased.user_only).repeated())
    erasures = reader.lacking(wanted.erasures)
    revocations = _lacking_revocations(stored, wanted)
    if databases[0].has_table("leases") and _has_owners(databases[0]):
        if erasures or revocations:
            raise BackupError("the store is in use: stop the region's owners, and run this again")
        return Replayed(0, 0)
    environment = Environment(
        databases, DocumentsConfig(), "", reader.region, SystemRandom(), time.time, DocumentStats(), extensions=extensions
    )
    engine = Engine(environment, on_received=lambda keys: None)
    while not engine.open():  # it migrates a store of an earlier format
        time.sleep(engine.idle_s or 0.0)
    store = engine.store
    store.set_flag(FlagPrefix.RESTORED, repr(time.time()))
    store.set_flag(FlagPrefix.FROM_BACKUP)
    store.set_flag(FlagPrefix.AWAITS_ERASURES)
    store.begin_recovery()
    intents.record(store, scheduled)
    if JOINING not in store.flags:
        store.set_flag(JOINING, FAILOVER)  # a reverted volume looks like a restart
    store.commit()
    if wanted.erasures or revocations:
        _take_partitions(store)
    revisions = {replica: replica.revision for replica in store.replicas()}
    for erased, at in erasures.items():
        for replica in store.replicas():
            replay_erasure(replica, erased.subject, Extent(at, erased.user_only))
        _finish(store)
    for replica, revision in revisions.items():
        _drop_stale_terms(replica, revision)
        _finish(store)
    for user, at in revocations.items():
        _revoke(store, user, at)
    return Replayed(len({erased.subject for erased in erasures}), len(revocations))


def _lacking_revocations(stored: Installation, wanted: Installation) -> dict[str, float]:
    """Select the revocations to write. A later erasure revokes the same keys, and leaves no document."""
    lacking = {}
    for user, at in wanted.revocations.items():
        erased_at = [wanted.erasures.get(Erased(user, user_only), 0.0) for user_only in (False, True)]
        if at > max(stored.revocations.get(user, 0.0), *erased_at):
            lacking[user] = at
    return lacking


def _has_owners(database: Database) -> bool:
    """Whether an agent is renewing its lease. That of a killed one expires meanwhile."""
    deadline = time.monotonic() + LEASE_S + RENEW_S
    while database.query(_LIVE_LEASES, database.now()):
        if time.monotonic() > deadline:
            return True
        time.sleep(RENEW_S)
    return False


def _take_partitions(store: PartitionedStore) -> None:
    if store.down:
        raise BackupError("; ".join(store.down.values()))
    store.synced_before = lambda collection: float("inf")  # no change waits for a cause
    store.is_applying = True
    for number in range(PARTITIONS):
        partition = store.take(number)
        partition.owner = store.lease
        _defer_indexing(partition)
        _apply_received(partition)
        _finish(store)


def _defer_indexing(partition: Partition) -> None:
    """Have the agent, which knows the declared indexes, index the documents that change from here on."""
    for collection, state in partition.position.indexes.items():
        if partition.index_states().get(collection) != state:
            revision = partition.revision if state.revision is None else state.revision
            partition.set_index_state(collection, IndexState(state.signature, revision))


def _drop_stale_terms(replica: Replica, revision: int) -> None:
    """Remove the declared indexes' rows of the documents that have changed since a revision. They quote values."""
    for collection in replica.index_states().keys() - replica.store.indexes.keys():
        for name in id_scans.changed_after(replica, collection, revision):
            replica.set_terms(DocumentKey(collection, name), [])


def _apply_received(partition: Partition) -> None:
    """Apply the waiting changes and snapshots, which would otherwise bring erased data back later."""
    partition.discard_orphaned_chunks()
    while partition.snapshots:
        for change in list(partition.ready_changes()):
            partition.apply_waiting(change)
        partition.install_snapshot(None)
    partition.apply_received()


def _finish(store: PartitionedStore) -> None:
    """Commit, and carry out the erasures that need further transactions."""
    store.commit()
    for replica in store.replicas():
        while replica.erasing:
            removal.resume(replica, next(iter(replica.erasing)))
            store.commit()
    store.end_batch()


def _revoke(store: PartitionedStore, user: str, at: float) -> None:
    """Write a revocation with its original stamp, so that another replica's later one wins."""
    key = DocumentKey(api_keys.COLLECTION, user)
    replica = store.replica(key.partition)
    damage.delete(replica, key, damage.read_rows(replica, key)[1])
    edit = partial(Editor.set, path=store_reader.REVOKED_AT, value=at)
    replica.write(key, Write(edit, stamp=make(int(at * 1000))))
    _finish(store)
