"""Keeps each workload's evidence in the store, so that it outlives pods and leaders."""

from hashlib import sha256
from typing import Final

import msgspec
from msgspec import Struct

from agent.fleet.coordinator.failure.budget import HOUR_S, Group
from agent.fleet.coordinator.failure.evidence import Evidence
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, Store, StoreUnavailable, Term

PREFIX: Final = "recovery-evidence/v1/"
REFRESH_S: Final = 24 * HOUR_S
KEEP_S: Final = 30 * 24 * HOUR_S
"""The evidence of a workload without replicas is deleted after this long."""
CHANGES_PER_SAVE: Final = 20


class _Record(Struct, frozen=True):
    evidence: Evidence
    seen_at: float


def _key(group: Group, signal: str) -> str:
    return PREFIX + sha256(msgspec.json.encode((group, signal))).hexdigest()[:32]


class StoredEvidence:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._records: dict[str, _Record] = {}
        self._unsaved: set[str] = set()

    async def load(self) -> None:
        """Raises StoreUnavailable."""
        entries, _ = await self._store.list(PREFIX)
        self._records = {entry.key: msgspec.json.decode(entry.value, type=_Record) for entry in entries}
        self._unsaved.clear()

    def get(self, group: Group, signal: str) -> Evidence:
        record = self._records.get(_key(group, signal))
        return Evidence() if record is None else record.evidence

    def put(self, group: Group, signal: str, evidence: Evidence, now: float) -> None:
        key = _key(group, signal)
        known = self._records.get(key, _Record(Evidence(), now))
        if evidence != known.evidence or now - known.seen_at > REFRESH_S:
            self._records[key] = _Record(evidence, now)
            self._unsaved.add(key)

    async def save(self, term: Term, now: float) -> None:
        """Write some of the changes. Later calls catch up, also after the store was unavailable. Raises TermOver."""
        expired = [key for key, record in self._records.items() if now - record.seen_at > KEEP_S][:CHANGES_PER_SAVE]
        changed = sorted(self._unsaved.difference(expired))[:CHANGES_PER_SAVE]
        if not changed and not expired:
            return
        try:
            await self._store.commit({key: msgspec.json.encode(self._records[key]) for key in changed}, expired, term=term)
        except StoreUnavailable, OutcomeUnknown:
            return
        self._unsaved.difference_update(changed, expired)
        for key in expired:
            del self._records[key]
