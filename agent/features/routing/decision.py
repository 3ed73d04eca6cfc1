"""A balancer's choice for a request that does not pass through the proxy."""

from msgspec import Struct

from agent.core.units import Share
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import hash_of
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.cost import RequestClass
from agent.proxy.routing.predictive.estimator import Prediction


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


def _cost_of(cluster: PredictiveCluster, request: RouteRequest) -> RequestClass:
    """A model service learns costs by the prompts' sizes. A complexity of 0.7 then stands for a prompt longer than 70% of them."""
    costs = cluster.estimator.costs
    if request.complexity is not None and cluster.service.model_api is not None:
        by_size = costs.at_size_rank(request.complexity)
        if by_size is not None:
            return by_size
    return costs.classify(request.request_type.encode(), -1, -1.0 if request.complexity is None else request.complexity)


def _known_region(cluster: PredictiveCluster, origin: str) -> str:
    """The origin, or the region that contains it: `us` for `us-east-1`. Empty if the service has neither."""
    known = {endpoint.region or cluster.region for endpoint in cluster.endpoints} | {cluster.region}
    region = origin
    while region and region not in known:
        region = region.rpartition("-")[0]
    return region


def _predict(cluster: PredictiveCluster, request: RouteRequest, key: int, now: float) -> RouteDecision | None:
    estimator = cluster.estimator
    cost = _cost_of(cluster, request)
    region = _known_region(cluster, request.region)
    endpoint = cluster.advise(now, cost, key, region, request.resources)
    if endpoint is None:
        return None
    endpoint.breaker.release()
    prediction = Prediction(estimator, endpoint, cost)
    is_region_served = region != "" and (region == cluster.region or cluster.serves_region(region))
    ignored = {
        "request_type": request.request_type not in ("", cluster.name) and cost.known() is estimator.costs.root,
        "region": request.region and not is_region_served,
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
