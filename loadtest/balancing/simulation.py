"""Runs the agents' real balancers against modelled backends in virtual time."""

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from random import Random
from statistics import fmean
from typing import NamedTuple

import msgspec

from agent.core.models.lifecycle import Lifecycle
from agent.core.models.spec import Sample
from agent.features.routing.model import BALANCING_MODEL, sample, score
from agent.ml.forecast import advance
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import OK, EndpointSpec
from agent.proxy.routing.predictive.cluster import PredictiveCluster, make_cluster
from agent.proxy.routing.predictive.estimator import TOLERANCE, Prediction
from loadtest.balancing.workload import AGENTS, BYTES_PER_TOKEN, WARM_UP, Backend, Request


class Result(NamedTuple):
    first_token_s: list[float]
    predictions: list[Prediction]

    def calibration(self) -> list[tuple[int, float, float]]:
        """For each tenth of the confidence range: requests, their mean confidence, and the share that was on time."""
        bins: dict[int, list[Prediction]] = {}
        for one in self.predictions[int(WARM_UP * len(self.predictions)) :]:
            if one.observed_s:
                bins.setdefault(int(10 * one.confidence), []).append(one)
        return [
            (len(group), fmean(one.confidence for one in group), fmean(one.observed_s <= TOLERANCE * one.first_byte_s for one in group))
            for _, group in sorted(bins.items())
        ]


def cluster_of(policy: str, endpoints: int, seed: int) -> Cluster:
    cluster = make_cluster("llm", msgspec.convert({"balance": {"policy": policy}}, Service), "", seed)
    cluster.update([EndpointSpec("127.0.0.1", port + 1) for port in range(endpoints)], 0.0)
    return cluster


def _respond(prediction: Prediction, now: float, backend: Backend, lifecycle: Lifecycle | None) -> None:
    """A response head carries the backend's load."""
    prediction.stats.set_report(backend.report(now), now, from_header=True)
    if lifecycle is not None and prediction.features:
        lifecycle.add(Sample(prediction.started, *sample(prediction)))


def simulate(policy: str, requests: list[Request], backends: list[Backend], seed: int) -> Result:
    """`ml_optimized:reports` adds load reports, and `ml_optimized:model` also the fleet model."""
    policy, _, variant = policy.partition(":")
    lifecycle = Lifecycle(BALANCING_MODEL) if variant == "model" else None
    random = Random(seed)
    clusters = [cluster_of(policy, len(backends), random.getrandbits(64)) for _ in range(AGENTS)]
    events: list[tuple[float, int, int, Callable[[], None]]] = []
    result = Result([], [])
    for number, (now, prompt, generated) in enumerate(requests):
        while events and events[0][0] <= now:
            heappop(events)[3]()
        cluster = random.choice(clusters)
        cluster.tick(now)
        if isinstance(cluster, PredictiveCluster):
            if lifecycle is not None:
                if number % 100 == 0:
                    advance(lifecycle, now)
                for stats in cluster.estimator.stats.values():
                    score(stats, lifecycle.active.model if lifecycle.active is not None else None)
            request = cluster.estimator.costs.classify(b"chat", prompt * BYTES_PER_TOKEN, -1.0)
            endpoint = cluster.pick_for(now, request, -1, None)
        else:
            endpoint = cluster.pick(now)
        assert endpoint is not None
        first, last = backends[endpoint.port - 1].serve(now, prompt, generated)
        if isinstance(cluster, PredictiveCluster):
            prediction = Prediction(cluster.estimator, endpoint, request)
            prediction.begin(now)
            result.predictions.append(prediction)
            heappush(events, (first, number, 0, partial(prediction.first_byte, first, OK)))
            heappush(events, (last, number, 1, partial(prediction.finish, last, OK)))
            if variant:
                heappush(events, (first, number, 3, partial(_respond, prediction, first, backends[endpoint.port - 1], lifecycle)))
        endpoint.begin(now)
        heappush(events, (last, number, 2, partial(endpoint.finish, last, first - now, OK)))
        heappush(events, (last, number, 4, partial(endpoint.record_body, last - first)))
        result.first_token_s.append(first - now)
    return result
