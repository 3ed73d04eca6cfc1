"""Analyzes the fleet's reports on the leader, and serves the service map, incidents, predictions and advice."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from agent.core.models.lifecycle import Lifecycle
from agent.core.text import plural
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.anomaly.incidents import Analyzer, Change, Incident
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Observation
from agent.fleet.coordinator.anomaly.view import Insights, gauges, view
from agent.fleet.coordinator.failure.trend import FAILURE_MODEL
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, Store, StoreError, StoreUnavailable, Term, TermOver, TooLarge
from agent.fleet.coordinator.workloads.replica import service_of
from agent.runtime.log import Logger
from agent.runtime.routes import Route

AGENTS_PER_TURN: Final = 200
AUDIT_PAGE: Final = 200
SAVE_S: Final = 2.0
PREFIX: Final = "insights/v1/"
SUMMARY: Final = PREFIX + "summary"
CHANGES_MAX: Final = 200


class _Summary(msgspec.Struct, frozen=True):
    last_id: int = 0
    changes: list[Change] = []


class StoredIncidents:
    """Stores incidents and recent changes for the next leader. Only records that changed are written."""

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


class InsightsPart(Part):
    name = "insights"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.models[FAILURE_MODEL.name] = Lifecycle(FAILURE_MODEL)
        context.checks["monitoring"] = self._check_health
        self._reset()

    def _reset(self) -> None:
        self._analyzer = Analyzer()
        self._observations: list[Observation] = []
        self._facts: dict[str, dict[str, object]] = {}
        self._audit_position = 0

    async def lead(self, term: Term) -> None:
        context = self.context
        stored = StoredIncidents(self._analyzer, context.store, context.log)
        try:
            await stored.load(context.wall())
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(stored.keep_saving(term, min(context.config.insights.interval, SAVE_S)))
                while True:
                    await asyncio.sleep(context.config.insights.interval)
                    await self._analyze()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None  # the fault event shows only the outermost message
        finally:
            self._reset()

    async def _analyze(self) -> None:
        context = self.context
        self._note_agent_changes()
        if self._analyzer.open:
            await self._note_audited_changes()
        observations = []
        for count, record in enumerate(list(context.fleet.agents.values()), 1):
            if record.state in ("alive", "suspect"):
                insights = record.report.insights or InsightsReport()
                observations.append(Observation(record.id, record.instance, service_of(record), record.report.services, insights))
            if count % AGENTS_PER_TURN == 0:
                await asyncio.sleep(0)
        self._observations = observations
        for incident in self._analyzer.step(context.wall(), observations):
            context.log.warning("incident opened", id=incident.id, causes=[cause.service for cause in incident.causes])

    def _note_agent_changes(self) -> None:
        previous, self._facts = self._facts, {}
        changes = []
        for name, record in self.context.fleet.agents.items():
            if record.report.config is None:
                continue
            state = "alive" if record.state == "suspect" else record.state
            facts = self._facts[name] = {"process": record.instance, "state": state, "config": record.report.config.hash}
            before = previous.get(name, {})
            if before.get("process") != record.instance:
                at, description = record.started_at, f"{name} started (agent {record.version})"
            elif before != facts:
                at, description = self.context.wall(), f"{name}: {state if before['state'] != state else 'configuration changed'}"
            else:
                continue
            changes.append(Change(at, service_of(record) or name, description))
        self._analyzer.note(changes)

    async def _note_audited_changes(self) -> None:
        """Rollouts, scaling, drains and recoveries. Detection continues without them while the store is unavailable."""
        with suppress(StoreError):
            head, _ = await self.context.audit.head()
            page = await self.context.audit.page(max(self._audit_position, head.number - AUDIT_PAGE), AUDIT_PAGE)
            changes = []
            for record in page.records:
                agent = self.context.fleet.agents.get(record.subject)
                service = (service_of(agent) if agent is not None else "") or record.subject
                changes.append(Change(record.at, service, f"{record.action} of {record.subject} by {record.actor}"))
                self._audit_position = record.number
            self._analyzer.note(changes)

    def _check_health(self) -> Finding:
        warnings = []
        for incident in self._analyzer.open:
            cause = (incident.causes or incident.symptoms)[0].service
            warnings.append(f"incident {incident.id}: the likely cause is {cause}")
        return Finding(plural(len(warnings), "open incident"), warnings)

    @Route("GET", "/v1/insights", "viewer", "The service map, incidents, predicted failures and advice", Insights)
    async def _show(self, request: web.Request) -> web.Response:
        return web.json_response(body=msgspec.json.encode(view(self._analyzer, self._observations)))

    def stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        return gauges(self._analyzer, self._observations)
