"""Brings a store into the current format before it serves. All calls block.

Agents of format 1 write without a partition's lease, so no conversion begins or continues while one uses the database. They reveal
themselves through the replicator's lease: one of them always renews it, and another takes it within a tick of its end. An agent that is
frozen meanwhile loses nothing either. Each step copies what has been written since the last, and the final one locks that agent out.
"""

from enum import Enum, auto
from typing import Final

from agent.documents.migrations import single_log
from agent.documents.storage import formats
from agent.documents.storage.database import FLAGS_SCHEMA, RefusedError
from agent.documents.store import Store

TAKEOVER_S: Final = 2.5
"""More than twice the longest pause between the ticks of an agent of format 1."""
TRANSACTION_S: Final = 0.25
IN_USE: Final = (
    "an agent of an earlier version is using this database in storage format 1, so it was left unchanged. "
    "Stop all its agents, and then start this version, which converts it. Several agents on one database need `cluster`"
)


class Step(Enum):
    WAITING = auto()
    COPYING = auto()
    DONE = auto()


class Migration:
    """Each step is one transaction that also records the progress, so any agent can resume after a crash."""

    def __init__(self, store: Store) -> None:
        self.may_begin = True
        """False until gossip has settled. An agent that finds members of an unsupported release then exits with its store unchanged."""
        self.progress = 0.0
        """The share that has been converted."""
        self._store = store
        self._lease: tuple[str, float] | None = None
        self._unused_at = 0.0

    def step(self) -> Step:
        """Call while the store is closed. Raises StorageError, after which the caller must abort the store."""
        database = self._store.database
        was_patient = database.is_patient
        database.set_patience(patient=True)
        try:
            database.open()
            step = self._advance()
            database.commit()
        finally:
            database.set_patience(patient=was_patient)
        if step is Step.DONE:
            self._lease = None
        return step

    def _advance(self) -> Step:
        store = self._store
        database = store.database
        ((number,),) = database.query("SELECT format FROM @replica")
        if formats.format_of(number) != single_log.FORMAT:
            return Step.DONE  # by another agent
        if (database.shared and not self._is_unused()) or not self.may_begin:
            return Step.WAITING
        if not database.has_table("flags"):
            database.create(FLAGS_SCHEMA)
        database.create_partitioned()
        deadline = store.environment.monotonic() + TRANSACTION_S
        while True:
            progress = single_log.copy_some(database, store.indexes)
            self.progress = progress.share
            if progress.is_complete:
                single_log.switch(database)
                return Step.DONE
            if store.environment.monotonic() >= deadline:
                return Step.COPYING

    def _is_unused(self) -> bool:
        """Whether the replicator's lease has ended, and nobody has taken it. Raises RefusedError if an agent has."""
        database = self._store.database
        ((holder, expires),) = database.query("SELECT holder, expires FROM @replicator")
        if (holder, expires) != self._lease:
            is_renewed = self._lease is not None and expires > 0  # a stopping agent sets 0
            if is_renewed:
                raise RefusedError(IN_USE)
            self._lease = holder, expires
            self._unused_at = max(expires, database.now()) + TAKEOVER_S
        return database.now() >= self._unused_at
