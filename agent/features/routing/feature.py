"""Connects `ml_optimized` services to the coordinator's balancing model."""

from typing import Final

from agent.control.models import ModelClient
from agent.core.routing.predictive.cluster import PredictiveCluster
from agent.core.routing.predictive.estimator import EndpointStats
from agent.features.control.spec import CONTROL
from agent.features.routing.model import BALANCING_MODEL, sample, score
from agent.framework.config import Settings
from agent.framework.feature import Feature

ENDPOINTS_PER_TICK: Final = 32
"""Bounds the time spent on the model in one event-loop iteration."""


class RoutingFeature(Feature):
    def setup(self, settings: Settings) -> None:
        self._client: ModelClient | None = None
        self._unscored: list[EndpointStats] = []

    def tick(self, now: float) -> None:
        path = self.agent.path
        estimators = [cluster.estimator for cluster in path.clusters.values() if isinstance(cluster, PredictiveCluster)]
        if self._client is None:
            # Discovery or a reload can add such a service at any time.
            if not estimators or (control := self.agent.get(CONTROL)) is None:
                return
            self._client = ModelClient(control, BALANCING_MODEL)
        for estimator in estimators:
            for outcome in estimator.outcomes:
                self._client.record(*sample(outcome), at=path.wall() - (path.now - outcome.started))
            estimator.outcomes.clear()
        if not self._unscored:
            self._unscored = [stats for estimator in estimators for stats in estimator.stats.values()]
        model = self._client.model
        for _ in range(min(ENDPOINTS_PER_TICK, len(self._unscored))):
            score(self._unscored.pop(), model)
