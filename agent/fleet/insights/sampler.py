"""Combines the proxy's counters, the application's pod, processes and Prometheus endpoint, and `POST /load` into signals with limits."""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from agent.core.pod_environment import CAPACITY_VARIABLE
from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.anomaly.observations import INGRESS
from agent.fleet.coordinator.failure.config import InsightsConfig
from agent.fleet.coordinator.failure.pod_usage import PodUsage
from agent.fleet.coordinator.failure.tracker import is_memory
from agent.fleet.insights.status import Signal
from agent.proxy.agent_state import AgentState, LoadReport
from agent.proxy.routing.cluster import Cluster
from agent.proxy.telemetry.counters import ServiceCounters
from agent.proxy.upstream.pool import Pool
from agent.runtime.cgroup import Cgroup, read_cgroup

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode

LIMITS: Final = {"queue": 1_000.0, "errors": 0.25, "cpu_throttling": 0.5, "link_loss": 0.3}
RATIOS: Final = {"errors": ("failed", "served"), "cpu_throttling": ("throttled", "periods"), "link_loss": ("probes_missed", "probes")}
RATIO_EVENTS_MIN: Final = 50
"""A ratio's denominator is at least this, so that one failure of an idle service is not a 100% error rate."""
RATIO_DECAY: Final = 0.85
SEARCH_EVERY: Final = 6
"""Searching for a process that was not found reads all of /proc, so it is not repeated at each sample."""
NO_MEMORY_LIMIT: Final = "the application's memory limit is unknown; give its container one, or set insights.memory_limit"
STALE_S: Final = 60.0
"""The last values stand in for this long, so that the signals keep their history through a change of coordinator."""
SILENT: Final = "no coordinator sends the pod's usage; enable the chart's coordinator, or set insights.metrics_url and memory_limit"


def _read_own_cgroup() -> dict[str, float]:
    cgroup = Cgroup.of()
    return read_cgroup(cgroup) | {"cpu_seconds": cgroup.cpu_used_s()}


class PodSource:
    """The usage and limits of the agent's pod, which the coordinator reads from Kubernetes."""

    def __init__(self, is_expected: bool) -> None:
        """`is_expected`: the application has no other source, so the coordinator's silence is a problem."""
        self._is_expected = is_expected
        self._usage = PodUsage()
        self._received_at = monotonic()
        self._restarts: int | None = None
        self._has_restarted = False

    def receive(self, arguments: dict[str, str]) -> None:
        self._usage = msgspec.json.decode(arguments["usage"], type=PodUsage)
        self._received_at = monotonic()
        self._has_restarted |= self._restarts not in (None, self._usage.restarts)
        self._restarts = self._usage.restarts

    def take_restart(self) -> bool:
        """Whether a container of the application has restarted since the last call."""
        has_restarted, self._has_restarted = self._has_restarted, False
        return has_restarted

    async def read(self) -> dict[str, float]:
        """Raises LookupError."""
        if self._usage.single_container:
            return await asyncio.to_thread(_read_own_cgroup)
        is_stale = monotonic() - self._received_at > STALE_S
        problem = SILENT if is_stale else self._usage.problem
        if problem and self._is_expected:
            raise LookupError(problem)
        return {} if is_stale else self._usage.values


class Reading(NamedTuple):
    signals: dict[str, Signal]
    usage: dict[str, float]
    """`cpu` in cores and `memory` in bytes, where known."""
    utilization: float | None
    restarted: bool
    with_cache: frozenset[str] = frozenset()
    """The signals that count page cache."""


def totals(counters: ServiceCounters) -> ServiceReport:
    used = [series for series in counters.table if series is not None]
    return ServiceReport(
        requests=sum(series.count for series in used),
        errors=counters.failed(),
        duration_s=sum(series.sum_s for series in used),
    )


def pool_usage(cluster: Cluster) -> float:
    """The share of `connections_max` that is busy at the service's fullest endpoint."""
    pools = (pool for endpoint in cluster.endpoints if isinstance(endpoint.pool, Pool) for pool in endpoint.pool.with_other_sources())
    return max(((len(pool.open) - len(pool.idle)) / pool.limits.connections_max for pool in pools), default=0.0)


def _disk(path: str) -> dict[str, float]:
    usage = shutil.disk_usage(path)
    return {f"disk:{path}": usage.used, f"disk:{path}_limit": usage.used + usage.free}


class Sampler:
    def __init__(self, agent: AgentState, config: InsightsConfig, ports: set[int], node: Callable[[], ClusterNode | None]) -> None:
        """`ports` are the application's."""
        self._agent = agent
        self._node = node
        self._config = config
        is_injected = CAPACITY_VARIABLE in os.environ  # then another user owns the port, usually in another process namespace
        self._probe = None
        if config.process or (ports and not is_injected):
            from agent.fleet.application_process import ProcessProbe

            self._probe = ProcessProbe(config.process, ports)
        self.pod = PodSource(is_expected=is_injected and not config.metrics_url and not config.process)
        self.problems: dict[str, str] = {}
        """Why a source cannot be read."""
        self._posted: dict[str, float] = {}
        self._posted_until = 0.0
        self._previous: dict[str, float] = {}
        self._read_at = monotonic()
        self._reads = 0
        self._started = 0.0
        self._with_cache: frozenset[str] = frozenset()
        self._events: dict[str, float] = {}

    def on_load(self, load: LoadReport) -> None:
        standard = {"ai": load.ai, "in_flight": load.in_flight, "queue": load.queue}
        self._posted = {name: float(value) for name, value in standard.items() if value is not None} | load.metrics
        if self._posted.get("memory", 2) <= 1:  # autoscaling defines it as a share
            self._posted.setdefault("memory_limit", 1.0)
        self._posted_until = monotonic() + load.ttl_s

    async def read(self) -> Reading:
        config = self._config
        values = await self._application() | self._proxy()
        now = monotonic()
        elapsed, self._read_at = max(now - self._read_at, 1e-3), now
        started = values.get("started", self._started)
        restarted, self._started = self._started > 0 and abs(started - self._started) > 2, started
        restarted |= self.pod.take_restart()
        growth = {name: max(value - self._previous[name], 0.0) for name, value in values.items() if name in self._previous}
        self._previous = dict(values)
        for ratio, (part, whole) in RATIOS.items():
            if part in growth and whole in growth:
                self._events |= {name: self._events.get(name, 0.0) * RATIO_DECAY + growth[name] for name in (part, whole)}
                values[ratio] = self._events[part] / max(self._events[whole], RATIO_EVENTS_MIN)
        usage = {"memory": values["memory"]} if "memory" in values else {}
        if now < self._posted_until:
            values |= self._posted
        loads = [values[name] for name in ("ai", "cpu") if name in values]
        if "cpu_seconds" in growth:
            usage["cpu"] = growth["cpu_seconds"] / elapsed
            loads.append(usage["cpu"] / (config.cpu_limit or values.get("cores") or 1.0))
        if config.capacity and "served" in growth:
            loads.append(growth["served"] / elapsed / config.capacity)
        limits = LIMITS | {name.removesuffix("_limit"): value for name, value in values.items() if name.endswith("_limit")} | config.limits
        signals = {name: Signal(values[name], limit) for name, limit in limits.items() if name in values and limit > 1e-9}
        self._set_problem("limits", ", ".join(f"no source reports {name}" for name in config.limits if name not in values | LIMITS))
        return Reading(signals, usage, max(loads, default=None), restarted, self._with_cache)

    async def _application(self) -> dict[str, float]:
        config = self._config
        values: dict[str, float] = {}
        self._reads += 1
        if config.metrics_url:
            from agent.fleet.insights.scrape import scrape  # prometheus_client costs over 1 MiB

            values |= await self._source("metrics_url", scrape(config.metrics_url, config.limits))
        if self._probe is not None and ("process" not in self.problems or self._reads % SEARCH_EVERY == 0):
            values |= await self._source("process", asyncio.to_thread(self._probe.read))
        is_configured = "working_set" in values or config.process or (config.metrics_url and config.memory_limit)
        self._with_cache = frozenset()
        if not is_configured:
            pod_values = await self._source("pod", self.pod.read())
            self._with_cache = frozenset(filter(is_memory, pod_values))  # Kubernetes reports only the working set
            values |= pod_values
        for path in config.disks:
            values |= await self._source(f"disk:{path}", asyncio.to_thread(_disk, path))
        if config.memory_limit:
            values["memory_limit"] = config.memory_limit
        elif "working_set" in values:
            values["memory"] = values["working_set"]
        unlimited = "memory" in values and not any(name.startswith("memory") and name.endswith("_limit") for name in values)
        self._set_problem("memory", NO_MEMORY_LIMIT if unlimited else "")
        return values

    async def _source(self, name: str, reading: Awaitable[dict[str, float]]) -> dict[str, float]:
        try:
            values, problem = await reading, ""
        except (OSError, LookupError) as error:
            values, problem = {}, str(error)
        self._set_problem(name, problem)
        return values

    def _set_problem(self, source: str, problem: str) -> None:
        if self.problems.pop(source, None) is None and problem:
            self._agent.log.warning("signal source unavailable", source=source, error=problem)
        if problem:
            self.problems[source] = problem

    def _proxy(self) -> dict[str, float]:
        agent = self._agent
        values = {"upstream_pool": max(map(pool_usage, agent.path.clusters.values()), default=0.0), "upstream_pool_limit": 1.0}
        if agent.application is not None:
            served = totals(agent.path.counters.get(INGRESS) or ServiceCounters(INGRESS))
            # By default the proxy forwards at once, so requests queue inside the application.
            values.update(queue=agent.application.unanswered + len(agent.application.queue), served=served.requests, failed=served.errors)
        if (node := self._node()) is not None and node.swim is not None:
            counters = node.swim.counters  # a probe that fails on every path means a dead peer, not a lossy link
            values.update(probes=counters.probes, probes_missed=counters.probes_indirect - counters.probes_failed)
        return values
