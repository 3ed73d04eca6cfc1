"""A balancer's choice for a request that does not pass through the proxy."""

from msgspec import Struct

from agent.core.routing.cluster import Cluster
from agent.core.routing.endpoint import hash_of
from agent.core.routing.predictive.cluster import PredictiveCluster
from agent.core.routing.predictive.estimator import Prediction
from agent.core.units import Share


class RouteRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    service: str = ""
    request_type: str = ""
    user_id: str = ""
    region: str = ""
    complexity: Share | None = None
    resources: dict[str, float] = {}


class RouteDecision(Struct, frozen=True, kw_only=True):
    service: str
    endpoint: str
    region: str
    zone: str
    policy: str
    confidence: float
    """The estimated probability that the endpoint succeeds: 0.5 until it has served requests. With `ml_optimized`, the response
    must also start within twice `predicted_latency_ms`."""
    predicted_latency_ms: float | None
    predicted_completion_ms: float | None = None
    unused: list[str]
    """The request's fields that did not affect the choice."""


def decide(cluster: Cluster, request: RouteRequest, now: float) -> RouteDecision | None:
    """None if no endpoint is available."""
    key = hash_of(request.user_id.encode()) if request.user_id else -1
    if isinstance(cluster, PredictiveCluster):
        return _predict(cluster, request, key, now)
    endpoint = cluster.pick(now, key)
    if endpoint is None:
        return None
    endpoint.breaker.release()  # no outcome will be reported, so a half-open breaker must get its probe back
    policy = cluster.service.balance.policy
    finished = max(endpoint.requests - endpoint.in_flight, endpoint.failures)
    ignored = {
        "request_type": request.request_type not in ("", cluster.name),
        "user_id": request.user_id and policy not in ("ring_hash", "maglev"),
        "region": request.region not in ("", cluster.region),
        "complexity": request.complexity is not None,
        "resources": request.resources,
    }
    return RouteDecision(
        service=cluster.name,
        endpoint=endpoint.address,
        region=endpoint.region or cluster.region,
        zone=endpoint.zone,
        policy=policy,
        confidence=(finished - endpoint.failures + 1) / (finished + 2),  # Laplace's rule of succession
        predicted_latency_ms=endpoint.ewma_s * 1000 if endpoint.measured else None,
        unused=[field for field, is_ignored in ignored.items() if is_ignored],
    )


def _predict(cluster: PredictiveCluster, request: RouteRequest, key: int, now: float) -> RouteDecision | None:
    estimator = cluster.estimator
    cost = estimator.costs.classify(request.request_type.encode(), -1, -1.0 if request.complexity is None else request.complexity)
    endpoint = cluster.advise(now, cost, key, request.region, request.resources)
    if endpoint is None:
        return None
    endpoint.breaker.release()
    prediction = Prediction(estimator, endpoint, cost)
    ignored = {
        "request_type": request.request_type not in ("", cluster.name) and cost.known() is estimator.costs.root,
        "region": request.region not in ("", cluster.region) and not cluster.serves_region(request.region),
        "complexity": request.complexity is not None and cost.known() is not cost,
        "resources": request.resources and not any(request.resources.keys() & one.report.keys() for one in estimator.stats.values()),
    }
    return RouteDecision(
        service=cluster.name,
        endpoint=endpoint.address,
        region=endpoint.region or cluster.region,
        zone=endpoint.zone,
        policy="ml_optimized",
        confidence=prediction.confidence,
        predicted_latency_ms=prediction.first_byte_s * 1000 if prediction.measured else None,
        predicted_completion_ms=prediction.completion_s * 1000 if prediction.measured else None,
        unused=[field for field, is_ignored in ignored.items() if is_ignored],
    )
