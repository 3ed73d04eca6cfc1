"""Stores incidents and recent changes for the next leader. Only records that changed are written."""

import asyncio
from typing import Final

import msgspec

from agent.fleet.coordinator.anomaly.incidents import Analyzer, Change, Incident
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, Store, StoreUnavailable, Term, TermOver, TooLarge
from agent.runtime.log import Logger

PREFIX: Final = "insights/v1/"
SUMMARY: Final = PREFIX + "summary"
CHANGES_MAX: Final = 200


class _Summary(msgspec.Struct, frozen=True):
    last_id: int = 0
    changes: list[Change] = []


class StoredIncidents:
    def __init__(self, analyzer: Analyzer, store: Store, log: Logger) -> None:
        self._analyzer = analyzer
        self._store = store
        self._log = log
        self._stored = {SUMMARY: msgspec.json.encode(_Summary())}

    async def load(self, now: float) -> None:
        """Raises StoreUnavailable."""
        entries, _ = await self._store.list(PREFIX)
        summary, incidents = _Summary(), []
        for entry in entries:
            self._stored[entry.key] = entry.value
            try:
                if entry.key == SUMMARY:
                    summary = msgspec.json.decode(entry.value, type=_Summary)
                else:
                    incidents.append(msgspec.json.decode(entry.value, type=Incident))
            except msgspec.DecodeError as error:
                self._log.warning("incident record dropped", key=entry.key, error=str(error))
        self._analyzer.restore(now, incidents, summary.changes, summary.last_id)

    async def keep_saving(self, term: Term, interval: float) -> None:
        """Runs beside the analysis, so that a slow store does not delay detection."""
        try:
            while True:
                await asyncio.sleep(interval)
                await self.save(term)
        except TermOver:
            term.lost.set()

    async def save(self, term: Term | None) -> None:
        """If the store is unavailable, the next call catches up."""
        analyzer = self._analyzer
        wanted = {SUMMARY: msgspec.json.encode(_Summary(analyzer.last_id, analyzer.changes[-CHANGES_MAX:]))}
        wanted |= {f"{PREFIX}incidents/{incident.id}": msgspec.json.encode(incident) for incident in analyzer.incidents}
        try:
            for key, value in wanted.items():
                if self._stored.get(key) != value:
                    await self._put(key, value, term)
            for key in self._stored.keys() - wanted.keys():
                await self._store.commit({}, [key], term=term)
                del self._stored[key]
        except StoreUnavailable, OutcomeUnknown:
            return

    async def _put(self, key: str, value: bytes, term: Term | None) -> None:
        self._stored[key] = b""  # a commit that fails may still have been applied
        try:
            await self._store.commit({key: value}, term=term)
        except TooLarge as error:
            self._log.warning("incident record dropped", key=key, error=str(error))
        self._stored[key] = value
