"""Serves the console page and its JSON overview of agents and services."""

import asyncio
from collections.abc import Collection
from pathlib import Path
from time import thread_time
from typing import Final

import msgspec
from aiohttp import web

from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.console.components import components
from agent.fleet.coordinator.console.health import HealthMonitor
from agent.fleet.coordinator.console.overview import AgentRow, Overview, ServiceRow
from agent.fleet.coordinator.console.targets import finite
from agent.fleet.coordinator.console.traffic import Counts
from agent.fleet.coordinator.fleet import FORGET_S
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import AgentReport
from agent.fleet.coordinator.store.interfaces import Term
from agent.fleet.coordinator.workloads.replica import Phase, replica_of
from agent.runtime.pages import FILE_TYPES, Pages
from agent.runtime.routes import Route

PAGES: Final = Pages(Path(__file__).parent / "ui")
AGENTS_MAX: Final = 500
"""Maximum agent rows in the overview. Unhealthy agents come first."""
FRESH_S: Final = 1.0
"""How long the overview is cached, so concurrent viewers share one computation."""
CPU_SHARE_MAX: Final = 0.1
"""A large fleet's overview is cached for longer, so viewers take at most this share of a core."""
SAMPLE_S: Final = 2.0
AGENTS_PER_STEP: Final = 50
STEP_PAUSE_S: Final = 0.05
"""Sampling pauses after each step, so its share of the CPU does not grow with the fleet."""
_NOT_READY: Final = {"starting": "the application is starting", "unready": "the application is not ready"}


def service_rows(agents: Collection[AgentRecord], recent: Counts) -> list[ServiceRow]:
    """Return one row per service reported by a live agent."""
    by_service: dict[str, list[ServiceReport]] = {}
    for record in agents:
        if record.state in ("alive", "suspect"):
            for name, report in record.report.services.items():
                by_service.setdefault(name, []).append(report)
    return [_service(name, reports, recent) for name, reports in sorted(by_service.items())]


def _service(name: str, reports: list[ServiceReport], recent: Counts) -> ServiceRow:
    lookups = sum(one.requests_per_s for one in reports if one.hit_ratio is not None)
    hits = sum(one.requests_per_s * one.hit_ratio for one in reports if one.hit_ratio is not None)
    return {
        "name": name,
        "requests_per_s": round(sum(one.requests_per_s for one in reports), 2),
        "errors_per_s": round(sum(one.errors_per_s for one in reports), 2),
        "in_flight": sum(one.in_flight for one in reports),
        "queue": sum(one.queue for one in reports),
        "agents": len(reports),
        "agents_missing_endpoints": sum(one.endpoints_up < one.endpoints for one in reports),
        "hit_ratio": round(hits / lookups, 4) if lookups else None,
        "p50_ms": finite(recent.quantile_ms("latency", 0.5, name)),
        "p99_ms": finite(recent.quantile_ms("latency", 0.99, name)),
    }


def agent_row(record: AgentRecord, phase: Phase, now: float) -> AgentRow:
    """Build an agent's overview row. `phase` is that of its replica."""
    report = record.report
    current = report if record.state == "alive" else AgentReport()  # a silent agent's last measurements are not current
    vitals, state = current.vitals, report.state
    return {
        "id": record.id,
        "region": record.region,
        "zone": record.zone,
        "version": record.version,
        "state": "draining" if phase == "terminating" and record.state == "alive" else record.state,
        "ready": phase == "ready" and current.state is not None,
        "reason": (state.why if state is not None else "") or _NOT_READY.get(phase, ""),
        "silent_s": round(max(now - record.heard_at, 0.0), 1),
        "started_at": record.started_at,
        "cpu": vitals.cpu if vitals is not None else None,
        "memory": vitals.memory if vitals is not None else None,
        "process_cpu": vitals.process_cpu if vitals is not None else None,
        "process_memory_bytes": vitals.process_memory_bytes if vitals is not None else None,
        "ingress_per_s": round(current.services.get("application", ServiceReport()).requests_per_s, 1),
        "loop_lag_ms": vitals.loop_lag_ms if vitals is not None else None,
        "requests_per_s": round(sum(stats.requests_per_s for stats in current.services.values()), 1),
        "config": report.config.hash if report.config is not None else "",
    }


class ConsolePart(Part):
    """`bounds_s` holds the upper bounds of the latency buckets that agents report."""

    name = "console"

    def __init__(self, context: Context, bounds_s: tuple[float, ...]) -> None:
        super().__init__(context)
        self._bounds_s = bounds_s
        self._monitor = HealthMonitor(context.config, bounds_s)
        self._started_at = context.wall()
        self._cached: object = None
        self._refresh_lock = asyncio.Lock()
        self._expires_at = float("-inf")

    async def lead(self, term: Term) -> None:
        context = self.context
        monitor = self._monitor = HealthMonitor(context.config, self._bounds_s)
        while True:
            await asyncio.sleep(SAMPLE_S)
            records = list(context.fleet.agents.values())
            for count, record in enumerate(records, 1):
                monitor.traffic.read(record, context.wall())
                if count % AGENTS_PER_STEP == 0:
                    await asyncio.sleep(STEP_PAUSE_S)
            monitor.traffic.advance(context.now())
            monitor.record_history(records, context.now())

    @Route("GET", "/", "anyone", "The console", "text/html", anywhere=True)
    async def index(self, request: web.Request) -> web.Response:
        return await PAGES.index(request)

    @Route("GET", "/ui/{name}", "anyone", "A file of the console", FILE_TYPES, parameters={"name": "file name"}, anywhere=True)
    async def file(self, request: web.Request) -> web.Response:
        return await PAGES.file(request)

    @Route(
        "GET",
        "/v1/overview",
        "viewer",
        f"Health and targets, services, consensus, caches, balancing, rooms, and up to {AGENTS_MAX} agents, unhealthy first",
        Overview,
    )
    async def overview(self, request: web.Request) -> web.Response:
        async with self._refresh_lock:
            if self.context.now() >= self._expires_at:
                problems = {source: await find() for source, find in self.context.problem_sources.items()}
                now, started = self.context.now(), thread_time()
                self._cached = msgspec.to_builtins(self._make(now, problems))
                cost_s = thread_time() - started
                self._expires_at = now + max(FRESH_S, cost_s / CPU_SHARE_MAX)
        return web.json_response(self._cached)

    def _make(self, now: float, problems: dict[str, list[str]]) -> Overview:
        records = list(self.context.fleet.agents.values())
        counts = dict.fromkeys(("alive", "suspect", "dead", "left", "draining", "not_ready"), 0)
        regions: dict[str, dict[str, int]] = {}
        rows = [agent_row(record, replica_of(record, self.context.pods).phase, now) for record in records]
        for row in rows:
            counts[row["state"]] += 1
            counts["not_ready"] += row["state"] == "alive" and not row["ready"]
            if row["state"] != "left":
                zones = regions.setdefault(row["region"], {})
                zones[row["zone"]] = zones.get(row["zone"], 0) + 1
        rows.sort(key=lambda row: (row["state"] == "left", row["state"] == "alive" and row["ready"], row["region"], row["zone"], row["id"]))
        own_groups = self.context.own_groups()
        at = self.context.wall()
        is_list_new = self.context.config.store.kind == "memory" and at - self._started_at < FORGET_S
        return {
            "at": at,
            "listed_since": self._started_at if is_list_new else None,
            "counts": counts,
            "regions": regions,
            "agents": rows[:AGENTS_MAX],
            "services": service_rows(records, self._monitor.traffic.fleet),
            "health": self._monitor.assess(records, self.context.checks, own_groups, problems),
            **components(records, own_groups),
        }
