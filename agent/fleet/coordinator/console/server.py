"""Serves the console page and its JSON overview of agents and services."""

import asyncio
from pathlib import Path
from time import thread_time
from typing import Final

import msgspec
from aiohttp import web

from agent.fleet.coordinator.console.components import components
from agent.fleet.coordinator.console.health import HealthMonitor
from agent.fleet.coordinator.console.overview import Overview
from agent.fleet.coordinator.console.stats import agent, services
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.store.interfaces import Term
from agent.fleet.coordinator.workloads.replica import replica_of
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


class ConsolePart(Part):
    """`bounds_s` holds the upper bounds of the latency buckets that agents report."""

    name = "console"

    def __init__(self, context: Context, bounds_s: tuple[float, ...]) -> None:
        super().__init__(context)
        self._bounds_s = bounds_s
        self._monitor = HealthMonitor(context.config, bounds_s)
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
        rows = [agent(record, replica_of(record, self.context.pods).phase, now) for record in records]
        for row in rows:
            counts[row["state"]] += 1
            counts["not_ready"] += row["state"] == "alive" and not row["ready"]
            if row["state"] != "left":
                zones = regions.setdefault(row["region"], {})
                zones[row["zone"]] = zones.get(row["zone"], 0) + 1
        rows.sort(key=lambda row: (row["state"] == "left", row["state"] == "alive" and row["ready"], row["region"], row["zone"], row["id"]))
        own_groups = self.context.own_groups()
        return {
            "at": self.context.wall(),
            "counts": counts,
            "regions": regions,
            "agents": rows[:AGENTS_MAX],
            "services": services(records, self._monitor.traffic.fleet),
            "health": self._monitor.assess(records, self.context.checks, own_groups, problems),
            **components(records, own_groups),
        }
