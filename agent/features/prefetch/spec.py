"""Registers the `prefetch` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.core.cache.config import PrefetchPolicy
    from agent.framework.config import Settings
    from agent.proxy.cache.prefetch import Prefetcher

PREFETCHER: "ServiceKey[Prefetcher]" = ServiceKey("prefetcher")
"""Published once a service enables prefetching."""


def policies(settings: "Settings") -> dict[str, "PrefetchPolicy"]:
    """Return each service's prefetch policy: its own, or else the first one among its routes."""
    from agent.core.routing.effective import cache_policies  # most commands import the spec but read no config

    found = {}
    for name, service in settings.services.items():
        caches = cache_policies(service)
        wanted = [cache.prefetch for cache in caches if cache.enabled and cache.prefetch is not None]
        if wanted:
            found[name] = wanted[0]
    return found


SPEC = FeatureSpec(
    name="prefetch",
    enabled=lambda settings: bool(policies(settings)) or (settings.objects is not None and settings.objects.ahead is not None),
    factory="agent.features.prefetch.feature:PrefetchFeature",
    stop_phase=StopPhase.LOCAL_CACHES,
    validate="agent.features.prefetch.validation:validate",
    admin="agent.features.prefetch.admin:PrefetchApi",
    routes={
        "GET /prefetch": "stats",
        "HEAD /prefetch": "stats",
        "GET /prefetch/samples": "samples",
        "HEAD /prefetch/samples": "samples",
        "POST /prefetch/model": "model",
    },
    openapi="agent.features.prefetch.openapi",
    metrics="agent.features.prefetch.metrics:METRICS",
)
