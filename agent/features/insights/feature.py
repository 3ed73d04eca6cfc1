"""Samples the application in the background, and serves and reports the results."""

import asyncio
import os
import socket
import traceback
from contextlib import suppress
from time import time
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from agent.features.cluster.spec import CLUSTER
from agent.features.consensus.spec import CONSENSUS
from agent.features.control.spec import CONTROL
from agent.features.insights import metrics
from agent.features.insights.spec import INSIGHTS
from agent.fleet.coordinator.anomaly.incidents import Analyzer, Change
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Observation
from agent.fleet.coordinator.anomaly.view import gauges, view
from agent.fleet.coordinator.failure import pod_usage
from agent.fleet.coordinator.failure.budget import RetirementReport, member_report
from agent.fleet.coordinator.failure.retry_storm import StormDetector
from agent.fleet.coordinator.failure.trend import FAILURE_MODEL
from agent.fleet.insights.advisor import Advisor
from agent.fleet.insights.predictions import Predictions
from agent.fleet.insights.sampler import Sampler, totals
from agent.fleet.insights.status import AgentInsights
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families

if TYPE_CHECKING:
    from agent.fleet.control.client import ControlClient

LOCAL_SERVICES_MAX: Final = 32
SMOOTHING: Final = 0.2
POLL_S: Final = 0.1


class Retirement:
    """The agent's side of a recovery: a drain that keeps the process running, so that it can be undone."""

    def __init__(self, agent: AgentContext, control: ControlClient) -> None:
        self._agent = agent
        self._control = control
        self._task: asyncio.Task[None] | None = None
        self._drained = False
        control.orders["retire"] = self._retire
        control.orders["reinstate"] = lambda arguments: self._reinstate("the coordinator ended the recovery")
        control.report("retirement", self._report)

    def _report(self) -> RetirementReport:
        if (consensus := self._agent.get(CONSENSUS)) is None or (host := consensus.host()) is None:
            return RetirementReport(self._drained)
        status = consensus.status()
        alive = {row["id"] for row in status["members"] if row["alive"]}
        # During a membership change, the group needs majorities of both its old and its new voters.
        quorum_sets = (host.members.voters, host.members.established_voters(host.applier.members))
        return member_report(self._drained, status["group_id"], host.me, quorum_sets, alive)

    def _retire(self, arguments: dict[str, str]) -> None:
        """Safe to repeat."""
        if self._task is None:
            self._task = self._agent.loop.create_task(self._run(float(arguments["delay"]), float(arguments["timeout"])))

    async def _run(self, delay_s: float, timeout_s: float) -> None:
        """The agent keeps its own deadline, because the coordinator may be gone by then."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._drain(delay_s)
                await asyncio.Event().wait()
        self._reinstate("no restart came in time")

    async def _drain(self, delay_s: float) -> None:
        agent = self._agent
        agent.log.info("retiring", delay_s=delay_s)
        await asyncio.sleep(max(agent.retire(), delay_s))
        while not await agent.hand_over():  # noqa: ASYNC110 - shards cannot move while the coordinator changes leader
            await asyncio.sleep(POLL_S)
        deadline = agent.loop.time() + agent.settings.drain.timeout
        while agent.application is not None and agent.application.in_flight and agent.loop.time() < deadline:  # noqa: ASYNC110 - a counter
            await asyncio.sleep(POLL_S)
        self._drained = True
        self._control.report_now()

    def _reinstate(self, reason: str) -> None:
        if self._task is not None:
            self.stop()
            self._agent.reinstate()
            self._agent.log.warning("retirement undone", reason=reason)
            self._control.report_now()

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task, self._drained = None, False


class InsightsFeature(Feature):
    def setup(self, settings: Settings) -> None:
        assert settings.insights is not None
        agent = self.agent
        self._config = settings.insights
        self._sampler = Sampler(agent, self._config, agent.application_ports(), lambda: agent.get(CLUSTER))
        self._predictions = Predictions(self._config.interval)
        self._advisor = Advisor(agent.path, self._config)
        self._analyzer = Analyzer()
        self._storms: dict[str, StormDetector] = {}
        self._storms_at = 0.0
        self._retirement: Retirement | None = None
        self._sampled_at = agent.loop.time()
        pod, namespace = os.environ.get("POD_NAME", ""), os.environ.get("POD_NAMESPACE", "")
        report = InsightsReport(pod=pod, namespace=namespace, host=os.environ.get("NODE_NAME") or ("" if pod else socket.gethostname()))
        self._latest = Observation(agent.agent_id, 0, "", {}, report)
        agent.load_listeners.append(self._sampler.on_load)
        agent.provide(INSIGHTS, self._view)

    def reconfigure(self, settings: Settings) -> None:
        service = (settings.control.service if settings.control else "") or next((one.service for one in settings.announce), "")
        self._latest = self._latest._replace(service=service)
        self._advisor.forget_routes()
        self._analyzer.changes.append(Change(time(), service or self.agent.agent_id, "the agent loaded its configuration"))

    async def start(self) -> None:
        if (control := self.agent.get(CONTROL)) is not None:
            from agent.fleet.control.models import ModelClient

            self._predictions.client = ModelClient(control, FAILURE_MODEL)
            self._retirement = Retirement(self.agent, control)
            control.orders[pod_usage.COMMAND] = self._sampler.pod.receive
            control.report("insights", lambda: self._latest.insights)
        self.agent.tasks.append(self.agent.loop.create_task(self._run()))

    async def stop(self) -> None:
        if self._retirement is not None:
            self._retirement.stop()

    async def _run(self) -> None:
        loop = self.agent.loop
        while not self.agent.draining:
            due = loop.time() + self._config.interval
            try:
                await self._sample()
            except Exception:
                self.agent.log.error("sampling failed", error=traceback.format_exc(limit=-4))
            await asyncio.sleep(max(due - loop.time(), 0.01))

    async def _sample(self) -> None:
        await self._advisor.judge_routes()
        reading = await self._sampler.read()
        agent, before, now = self.agent, self._latest, self.agent.loop.time()
        elapsed, self._sampled_at = max(now - self._sampled_at, 1e-3), now
        predictions = self._predictions.observe(time(), reading)
        for one in predictions:
            if all(one.signal != known.signal for known in before.insights.predictions):
                agent.log.warning("failure predicted", signal=one.signal, seconds_left=one.seconds_left, evidence=one.evidence)
        self._advisor.observe(now, reading.usage)
        utilization = reading.utilization
        if utilization is not None and before.insights.utilization is not None:
            utilization = round(SMOOTHING * utilization + (1 - SMOOTHING) * before.insights.utilization, 3)
        advice, sizing = tuple(self._advisor.advice(before.service)), self._advisor.sizing(now)
        histories = self._predictions.histories
        report = replace(
            before.insights, predictions=predictions, histories=histories, advice=advice, sizing=sizing, utilization=utilization
        )
        counts = {name: totals(counters) for name, counters in agent.path.counters.items() if name in agent.path.clusters}
        calls = {
            name: replace(count, requests_per_s=max(count.requests - before.calls.get(name, count).requests, 0) / elapsed)
            for name, count in sorted(counts.items(), key=lambda pair: -pair[1].requests)[:LOCAL_SERVICES_MAX]
        }
        self._latest = before._replace(calls=calls, insights=report)
        self._analyzer.step(time(), [self._latest])

    def tick(self, now: float) -> None:
        if now - self._storms_at < 1.0:
            return
        self._storms_at = now
        path = self.agent.path
        self._storms = {name: self._storms.get(name) or StormDetector() for name in path.clusters if name in path.counters}
        for name, detector in self._storms.items():
            cluster, counters, was_storm = path.clusters[name], path.counters[name], detector.storm
            count = totals(counters)
            if detector.observe(now, count.requests, count.errors, counters.retries):
                cluster.budget.share, cluster.budget.at_least = 0.0, 0
                if not was_storm:
                    self.agent.log.warning("retries suspended", service=name)
            elif was_storm:
                cluster.budget.share, cluster.budget.at_least = cluster.service.retries.budget, cluster.service.retries.budget_min
                self.agent.log.info("retries resumed", service=name)

    def _view(self) -> AgentInsights:
        return {**view(self._analyzer, [self._latest]), "signals": self._predictions.signals, "problems": self._sampler.problems}

    def collect(self, families: Families) -> None:
        metrics.PREDICTIONS.collect(families, self._predictions)
        metrics.REPORT.collect(families, self._latest.insights)
        metrics.STORM.collect_many(families, list(self._storms.values()), [(name,) for name in self._storms])
        if self.agent.settings.control is None and self.agent.settings.coordinator is None:
            for name, labels, value in gauges(self._analyzer, [self._latest]):
                families.add(f"pilotfish_{name}", labels, value)
