"""Runs the control stream to the coordinator."""

import os
from math import inf
from pathlib import Path
from random import shuffle
from time import monotonic
from typing import TYPE_CHECKING, Final

from agent import __version__
from agent.cluster.discovery import parse_place
from agent.consensus.gossip_directory import GossipDirectory
from agent.core.host_port import Place
from agent.features.cluster.spec import CLUSTER, MESH
from agent.features.control.metrics import control_metrics
from agent.features.control.reports import Reports
from agent.features.control.spec import CONTROL
from agent.fleet.control.application_health import ApplicationHealth
from agent.fleet.control.application_usage import ApplicationUsage
from agent.fleet.control.client import ControlClient, Identity
from agent.fleet.control.core import topics
from agent.fleet.control.core.sections import ApplicationMetrics, ReplicaReport
from agent.fleet.control.document_cache import DocumentCache
from agent.fleet.control.shifts import CHECK_COMMAND
from agent.fleet.control.tallies import Tallies
from agent.fleet.control.traffic_shifts import TrafficShifts
from agent.fleet.control.waking import WakingServices
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.framework.stream_security import secured
from agent.proxy.agent_state import LoadReport
from agent.runtime.resource_usage import ResourceUsage

if TYPE_CHECKING:
    from agent.fleet.control.config import ControlConfig

FIRST_DOCUMENTS_S: Final = 3.0
"""How long a new agent reports not ready while it waits for its first documents."""


class ControlFeature(Feature):
    def setup(self, settings: Settings) -> None:
        assert settings.control is not None
        agent = self.agent
        self.control = agent.provide(CONTROL, make_control(agent, settings.control))
        self._shifts = TrafficShifts(agent, self.control.follow, lambda: agent.settings.services)
        agent.build_routes = self._shifts.table
        self.control.orders[CHECK_COMMAND] = self._shifts.check
        self.control.report("shifts", self._shifts.report)
        tallies = Tallies(agent.path)
        self.control.follow(topics.THRESHOLDS, tallies.on_thresholds)
        self.control.report("tallies", tallies.report)
        self._ready_by = inf
        self._waking = WakingServices(agent, self.control)
        agent.load_listeners.append(self._on_load)

    def _on_load(self, load: LoadReport) -> None:
        standard = {"ai": load.ai, "in_flight": load.in_flight, "queue": load.queue}
        metrics = {name: float(value) for name, value in standard.items() if value is not None}
        self.control.application_metrics = ApplicationMetrics(metrics={**metrics, **load.metrics}, until=monotonic() + load.ttl_s)

    def started(self) -> None:
        agent = self.agent
        self._ready_by = agent.loop.time() + FIRST_DOCUMENTS_S
        health = ApplicationHealth(agent)
        self.control.application_state = lambda: health.state
        agent.tasks.append(agent.loop.create_task(health.run(self.control.report_now)))
        self.control.orders["drain"] = lambda arguments: agent.shutdown.set()
        self.control.start({**{kind: bound[0] for kind, bound in agent.addresses.items() if bound}, "admin": agent.admin_address})

    def tick(self, now: float) -> None:
        self._shifts.tick(now)

    def not_ready(self) -> str:
        """A new caller waits for the rollouts' splits, which precede its first lease. It does not wait for a coordinator that is down."""
        agent, control = self.agent, self.control
        is_unreachable = bool(control.last_error) and control.silent_s == inf
        is_caller = bool(agent.settings.services) or agent.path.discover is not None
        if control.lease_until > 0.0 or is_unreachable or not is_caller or agent.loop.time() >= self._ready_by:
            return ""
        return "waiting for the coordinator's traffic splits"

    def collect(self, families: Families) -> None:
        control_metrics(families, self.control)

    def status(self) -> dict[str, object]:
        return {"control": self.control.status_json()}

    def withdraw(self) -> float:
        self.control.report_now()  # the drain begins now, while the application still serves
        return 0.0

    async def stop(self) -> None:
        self._waking.tasks.cancel()
        await self.control.stop("drained")


def make_control(agent: AgentContext, config: ControlConfig) -> ControlClient:
    """Build the control client. Start it once the agent's addresses are known. Raises OSError if a file is unreadable."""
    node = agent.get(CLUSTER)
    keys, tls = secured(config.security, node)
    directory = GossipDirectory(node) if node is not None else None
    named = [parse_place(text, 1) for text in config.coordinators]
    shuffle(named)  # spread agents across the coordinators

    def places() -> list[Place]:
        own = [parse_place(text, 1) for text in agent.addresses.get("agents", ())]  # gossip lists only other members' coordinators
        return named or [*(directory.coordinator_endpoints() if directory is not None else ()), *own]

    def interval_s() -> float:
        return agent.settings.control.interval if agent.settings.control is not None else config.interval

    identity = Identity(agent.agent_id, agent.settings.agent.region, agent.settings.agent.zone, __version__, round(agent.started_at, 3))
    document_cache = DocumentCache(Path(config.directory), agent.log) if config.directory else None
    control = ControlClient(identity, places, interval_s, agent.log, keys, tls, document_cache=document_cache)
    mesh = agent.get(MESH)
    reports = Reports(agent, ResourceUsage().read if mesh is None else lambda: mesh.meter.vitals.last)
    agent.path.counts_probes = True
    command = agent.settings.insights.process if agent.settings.insights is not None else ""
    usage = ApplicationUsage(command, agent.application_ports(), os.environ)
    agent.tasks.append(agent.loop.create_task(usage.run()))

    def replica() -> ReplicaReport:
        report, posted = reports.replica(), control.application_metrics
        usage.correct(report.metrics, posted.metrics if posted.until > monotonic() else {})
        return report

    for section in ("vitals", "services", "first_bytes", "replica", "cache", "caching", "cache_layers", "targets", "config", "state"):
        control.report(section, replica if section == "replica" else getattr(reports, section))
    return control
