"""The admin routes that every agent has: health, metrics, diagnostics and lifecycle."""

import asyncio
import hmac
import os
from collections.abc import Awaitable, Callable
from itertools import accumulate
from time import perf_counter
from typing import TYPE_CHECKING, Final

from aiohttp import web
from msgspec.structs import replace

from agent.admin import responses
from agent.admin.api import AdminApi, error_response, json_response
from agent.admin.metrics import on_metrics
from agent.admin.recent_requests import RecentRequests, summarize
from agent.core.pod_environment import UID_VARIABLE
from agent.core.schema import ANYTHING, Named
from agent.core.statuses import ReloadStatus, UpstreamStatus
from agent.framework.context import AgentContext
from agent.framework.exposure import exposures, member_exposures
from agent.framework.feature import FeatureSet
from agent.proxy.plugins.status import PluginStatus
from agent.proxy.telemetry.caller_report import CallerReport, caller_report
from agent.proxy.telemetry.counters import CLASSES, LATENCY_BOUNDS_S, OUTCOMES
from agent.proxy.telemetry.explain import explain, find
from agent.proxy.telemetry.explanation import Explanation
from agent.runtime.call_graph import CallGraph, call_graph
from agent.runtime.redaction import redact_query, without_query_of
from agent.runtime.routes import OPENAPI, Route

if TYPE_CHECKING:
    from agent.proxy.telemetry.counters import ServiceCounters


_LISTING: Final = {
    "list": "any value: list stored responses",
    "service": "filter by service",
    "host": "filter by host",
    "prefix": "filter by target prefix",
    "limit": "maximum number of entries (default: 100)",
}
_CALLERS: Final = {"pod": "the pod's UID: add the latest addresses of callers without mTLS"}
_WHY: Final = {"id": "X-Request-Id of the request", "target": "request target; selects the latest match"}


class HealthApi(AdminApi):
    """The read-only routes that `listen.health` also serves."""

    allows_head = True

    def __init__(self, agent: AgentContext, features: FeatureSet) -> None:
        super().__init__(agent)
        self.features = features
        self._scraping = asyncio.Lock()

    @Route("GET", "/healthz", "anyone", "The process is alive", responses.Alive)
    async def healthz(self, request: web.Request) -> web.Response:
        return web.json_response(responses.Alive(status="ok", id=self.agent.agent_id))

    @Route("GET", "/readyz", "anyone", "Readiness of the agent and its application", responses.Readiness, statuses=(200, 503))
    async def readyz(self, request: web.Request) -> web.Response:
        return _readiness(self.agent.ready())

    @Route("GET", "/readyz/outbound", "anyone", "Readiness of the agent only", responses.Readiness, statuses=(200, 503))
    async def readyz_outbound(self, request: web.Request) -> web.Response:
        return _readiness(self.agent.ready_outbound())

    @Route("GET", "/metrics", "viewer", "Metrics for Prometheus or OpenMetrics", "text/plain,application/openmetrics-text")
    async def metrics(self, request: web.Request) -> web.Response:
        return await on_metrics(self.agent, self.features, self._scraping, request)

    @Route("GET", "/callers", "viewer", "The pod's callers", CallerReport, parameters=_CALLERS)
    async def callers(self, request: web.Request) -> web.Response:
        """The health port is open to all, and an address may be a user's. Only readers of the Pod object know its UID."""
        callers = caller_report(self.agent.path.inbound, perf_counter()).callers
        if not _is_own_pod(request.query.get("pod", "")):
            callers = [replace(caller, sources={}) for caller in callers]
        return json_response(CallerReport(callers))


class CommonApi(AdminApi):
    """Diagnostics and lifecycle. `reload` reloads the configuration, given the cause to log."""

    allows_head = True

    def __init__(self, agent: AgentContext, features: FeatureSet, reload: Callable[[str], Awaitable[ReloadStatus]]) -> None:
        super().__init__(agent)
        self.features = features
        self._reload = reload

    @Route("GET", "/config", "viewer", "The running configuration, secrets hidden", Named("Config", ANYTHING))
    async def config(self, request: web.Request) -> web.Response:
        return web.json_response(self.agent.redacted_settings())

    @Route("GET", "/clusters", "viewer", "Services, endpoints, health, latency, breakers", Named("Clusters", list[UpstreamStatus]))
    async def clusters(self, request: web.Request) -> web.Response:
        now = self.agent.loop.time()
        return web.json_response([cluster.snapshot(now) for _, cluster in sorted(self.agent.path.clusters.items())])

    @Route("GET", "/cache", "viewer", "Statistics and listing", responses.Cache, errors=(400,), parameters=_LISTING)
    async def cache(self, request: web.Request) -> web.Response:
        store = self.agent.path.store
        listing: responses.CacheListing = {}
        query = request.query
        text = query.get("limit", "100")
        if not (text.isascii() and text.isdigit()):
            return error_response(f"limit: found {text!r}, expected a whole number of entries")
        if not query.keys().isdisjoint(("list", "service", "host", "prefix", "limit")):
            limit = min(int(text[:9]), 10_000)
            now = self.agent.path.wall()
            shows_queries = self.agent.settings.log.access.query
            prefix = query.get("prefix", "")
            if not shows_queries:  # or a caller could guess a value letter by letter
                prefix = "".join(prefix.partition("?")[:2])
            found = store.listing(query.get("service", ""), query.get("host", "").encode(), prefix.encode(), limit)
            listing["listing"] = [
                {
                    "service": entry.service,
                    "host": entry.host.decode("latin-1"),
                    "target": entry.target.decode("latin-1") if shows_queries else redact_query(entry.target.decode("latin-1")),
                    "status": entry.status,
                    "bytes": entry.size,
                    "hits": entry.hits,
                    "ttl_s": round(entry.fresh_until - now, 1),
                    "tags": [tag.decode("latin-1") for tag in entry.tags],
                }
                for entry in found
            ]
        cache: responses.Cache = {**store.stats(), **listing}
        return web.json_response(cache)

    @Route("GET", "/routes", "viewer", "Services and their routes", Named("Routes", list[responses.ServiceRoutes]))
    async def routes(self, request: web.Request) -> web.Response:
        rows: list[responses.ServiceRoutes] = []
        for name, service in self.agent.settings.services.items():
            known = self.agent.path.table.services[name]
            rows.append({"service": name, "hosts": list(service.hosts), "routes": [target.route for _, target in known.routes]})
        return web.json_response(rows)

    @Route("GET", "/why", "viewer", "Explain how a recent request was handled", Named("Why", Explanation), errors=(404,), parameters=_WHY)
    async def why(self, request: web.Request) -> web.Response:
        record = find(self.agent.path.retained(), request.query.get("id", ""), request.query.get("target", ""))
        if record is None:
            return error_response("no recent request with that id or target is known", 404)
        explanation = explain(self.agent.agent_id, record)
        return web.json_response(self._redacted(explanation["request"]["target"], explanation))

    @Route("GET", "/why/recent", "viewer", "Recent requests that failed or were not cached, by reason", RecentRequests)
    async def why_recent(self, request: web.Request) -> web.Response:
        recent = summarize(self.agent.agent_id, self.agent.path.retained(), self.agent.settings.why.recent, perf_counter())
        groups = [self._redacted(group["latest"]["request"]["target"], group) for group in recent["groups"]]
        return web.json_response({**recent, "groups": groups})

    def _redacted(self, target: str, value: object) -> object:
        return value if self.agent.settings.log.access.query else without_query_of(target, value)

    @Route("GET", "/status", "viewer", "Totals by service and the result of the last reload", responses.Status)
    async def status(self, request: web.Request) -> web.Response:
        agent = self.agent
        status: responses.Status = {
            "id": agent.agent_id,
            "uptime_s": round(agent.path.wall() - agent.started_at, 1),
            "draining": agent.path.draining,
            "in_flight": agent.path.in_flight,
            "reload": agent.reload,
            "plugins": {
                row["name"]: {"enabled": row["enabled"], "faults": row["faults"], "last_fault": row["last_fault"]}
                for row in agent.plugins.snapshot()
            },
            "services": {name: _totals(counters) for name, counters in sorted(agent.path.counters.items())},
        }
        warnings = (*exposures(agent.settings, agent.specs, os.environ), *member_exposures(agent.settings))
        if exposed := [f"{path}: {message}" for path, message in warnings]:
            status["exposures"] = exposed
        if agent.ineffective_settings:
            status["ineffective_settings"] = agent.ineffective_settings
        if agent.refused_writes:
            status["refused_writes"] = agent.refused_writes
        if agent.memory.high:
            status["memory_pressure"] = agent.memory.usage()
        defaults = {key: value for spec in agent.specs for key, value in spec.status.items()}
        enabled = {key: value for feature in self.features for key, value in feature.status().items()}
        return web.json_response({**status, **defaults, **enabled})

    @Route("GET", "/plugins", "viewer", "Plugins and their statistics", Named("Plugins", list[PluginStatus]))
    async def plugins(self, request: web.Request) -> web.Response:
        return web.json_response(self.agent.plugins.snapshot())

    @Route("POST", "/reload", "operator", "Reload the configuration", Named("Reload", ReloadStatus), statuses=(200, 409))
    async def reload(self, request: web.Request) -> web.Response:
        result = await self._reload("POST /reload")
        return web.json_response(result, status=200 if result["result"] in ("ok", "unchanged") else 409)

    @Route(
        "POST",
        "/withdraw",
        "operator",
        "Announce shutdown and keep serving until terminated",
        responses.Withdrawn,
        admits_local_callers=True,
    )
    async def withdraw(self, request: web.Request) -> web.Response:
        """The pod's preStop hook calls this, and has no credentials."""
        self.agent.withdraw()
        return web.json_response(responses.Withdrawn(status="withdrawn"))

    @Route("POST", "/drain", "operator", "Finish in-flight requests and exit", responses.Draining, statuses=(202,))
    async def drain(self, request: web.Request) -> web.Response:
        self.agent.loop.call_soon(self.agent.shutdown.set)
        return web.json_response(responses.Draining(status="draining"), status=202)

    @Route("GET", "/debug/loop", "viewer", "Event loop lag, tasks, connections, timers, pauses of the garbage collector", responses.Loop)
    async def debug_loop(self, request: web.Request) -> web.Response:
        agent = self.agent
        loop: responses.Loop = {
            "lag_s": agent.loop_lag_s,
            "lag_max_s": agent.loop_lag_max_s,
            "tasks": len(asyncio.all_tasks()),
            "connections": len(agent.path.connections),
            "timers": len(agent.path.wheel),
            "gc": agent.collector.as_json(),
        }
        return web.json_response(loop)

    @Route("GET", "/debug/tasks", "viewer", "The call graph of the event loop's tasks", CallGraph)
    async def debug_tasks(self, request: web.Request) -> web.Response:
        return web.json_response(await call_graph())

    @Route("GET", "/openapi.json", "viewer", "This document", OPENAPI)
    async def openapi(self, request: web.Request) -> web.Response:
        from agent.admin.openapi import build_document  # rarely requested, so not loaded at start-up

        return web.json_response(build_document(self.agent.specs))


def _is_own_pod(uid: str) -> bool:
    own = os.environ.get(UID_VARIABLE, "")
    return bool(own) and uid.isascii() and hmac.compare_digest(uid, own)


def _readiness(state: tuple[bool, str]) -> web.Response:
    ok, why = state
    return web.json_response(responses.Readiness(ready=ok, reason=why), status=200 if ok else 503)


def _totals(counters: ServiceCounters) -> responses.ServiceTotals:
    outcomes: dict[str, int] = {}
    classes: dict[str, int] = {}
    buckets = [0] * (len(LATENCY_BOUNDS_S) + 1)
    for index, series in enumerate(counters.table):
        if series is not None and series.count:
            outcomes[OUTCOMES[index // CLASSES]] = outcomes.get(OUTCOMES[index // CLASSES], 0) + series.count
            classes[f"{index % CLASSES}xx"] = classes.get(f"{index % CLASSES}xx", 0) + series.count
            for bucket, count in enumerate(series.buckets):
                buckets[bucket] += count
    totals: responses.ServiceTotals = {
        "requests": sum(buckets),
        "failed": counters.failed(),
        "in_flight": counters.in_flight,
        "outcomes": outcomes,
        "classes": classes,
        "flags": counters.flags,
        "retries": counters.retries,
    }
    if counters.kept_apart:
        totals["kept_apart"] = counters.kept_apart
    if totals["requests"]:
        totals["p50_ms_at_most"], totals["p99_ms_at_most"] = _quantile_ms(buckets, 0.5), _quantile_ms(buckets, 0.99)
    return totals


def _quantile_ms(buckets: list[int], share: float) -> float | None:
    """The upper bound of the quantile's bucket, or None above the last bound."""
    wanted = share * sum(buckets)
    return next((bound * 1000 for bound, seen in zip(LATENCY_BOUNDS_S, accumulate(buckets), strict=False) if seen >= wanted), None)
