"""Connects `ml_optimized` services to the coordinator's balancing model, and runs the background work of model APIs."""

from heapq import nlargest
from typing import TYPE_CHECKING, Final

from agent.features.control.spec import CONTROL
from agent.features.routing import metrics
from agent.features.routing.model import BALANCING_MODEL, sample, score
from agent.features.tiers.spec import TIERS
from agent.fleet.control.core.components import EndpointPrediction
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.estimator import EndpointStats

if TYPE_CHECKING:
    from agent.features.routing.model_traffic import ModelTraffic
    from agent.fleet.control.models import ModelClient
    from agent.proxy.upstream.shared_limits import RedisLimits

ENDPOINTS_PER_TICK: Final = 32
"""Bounds the time spent on the model in one event-loop iteration."""
REPORTED_ENDPOINTS_MAX: Final = 16


class RoutingFeature(Feature):
    def setup(self, settings: Settings) -> None:
        self._client: ModelClient | None = None
        self._unscored: list[EndpointStats] = []
        self._traffic: ModelTraffic | None = None
        self._limits: RedisLimits | None = None

    async def start(self) -> None:
        if tiers := self.agent.get(TIERS):
            from agent.proxy.upstream.shared_limits import RedisLimits

            self._limits = self.agent.path.shared_limits = RedisLimits(tiers[0])

    def tick(self, now: float) -> None:
        self._start_model_traffic()
        if self._traffic is not None:
            self._traffic.tick(now)
        self._update_balancing_model()

    def needs_prompt_ticks(self) -> bool:
        return self._traffic is not None  # it polls the model servers

    def _start_model_traffic(self) -> None:
        """Does nothing until a service is a model API, and nothing afterwards."""
        if self._traffic is not None or all(cluster.service.model_api is None for cluster in self.agent.path.clusters.values()):
            return
        from agent.features.routing.model_traffic import ModelTraffic

        traffic = self._traffic = ModelTraffic(self.agent.path)
        if (control := self.agent.get(CONTROL)) is not None:
            control.report("inference", traffic.reports)
            control.model_server_metrics = traffic.replica_metrics

    def collect(self, families: Families) -> None:
        self._start_model_traffic()  # a scrape may come before the first tick
        if self._traffic is not None:
            self._traffic.collect(families)
            if self._limits is not None:
                metrics.LIMITS.collect(families, self._limits)

    async def drain(self, deadline: float) -> None:
        if self._limits is not None:
            await self._limits.flush()

    async def stop(self) -> None:
        if self._traffic is not None:
            self._traffic.stop()

    def _report(self) -> list[EndpointPrediction]:
        """The most used endpoints, in a stable order, so that the report's delta is small."""
        used = (
            (stats.samples, name, address, stats.slowness * cluster.estimator.costs.root.first_byte_s)
            for name, cluster in self.agent.path.clusters.items()
            if isinstance(cluster, PredictiveCluster)
            for address, stats in cluster.estimator.stats.items()
            if stats.samples
        )
        return [
            EndpointPrediction(service=name, endpoint=address, requests=requests, first_byte_ms=round(1000 * first_byte_s, 1))
            for requests, name, address, first_byte_s in sorted(nlargest(REPORTED_ENDPOINTS_MAX, used), key=lambda one: one[1:3])
        ]

    def _update_balancing_model(self) -> None:
        path = self.agent.path
        estimators = [cluster.estimator for cluster in path.clusters.values() if isinstance(cluster, PredictiveCluster)]
        if self._client is None:
            # Discovery or a reload can add such a service at any time.
            if not estimators or (control := self.agent.get(CONTROL)) is None:
                return
            from agent.fleet.control.models import ModelClient

            self._client = ModelClient(control, BALANCING_MODEL)
            control.report("balancing", self._report)
        for estimator in estimators:
            for outcome in estimator.outcomes:
                self._client.record(*sample(outcome), at=path.wall() - (path.now - outcome.started))
            estimator.outcomes.clear()
        if not self._unscored:
            self._unscored = [stats for estimator in estimators for stats in estimator.stats.values()]
        model = self._client.model
        for _ in range(min(ENDPOINTS_PER_TICK, len(self._unscored))):
            score(self._unscored.pop(), model)
