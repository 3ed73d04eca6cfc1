"""Registers the `prefetch` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import AdminRoutes, FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.cache.http.config import PrefetchPolicy
    from agent.framework.config import Settings
    from agent.proxy.cache.prefetch import Prefetcher

PREFETCHER: ServiceKey[Prefetcher] = ServiceKey("prefetcher")
"""Published once a service enables prefetching."""


def policies(settings: Settings) -> dict[str, PrefetchPolicy]:
    """Return each service's prefetch policy: its own, or else the first one among its routes."""
    from agent.proxy.routing.effective import cache_policies  # most commands import the spec but read no config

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
    validate="agent.features.prefetch.spec:validate",
    admin=AdminRoutes("/prefetch", "agent.features.prefetch.admin:PrefetchApi"),
    metrics="agent.features.prefetch.metrics:METRICS",
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    """Return (config path, message) for each model that cannot be loaded."""
    from pathlib import Path

    from agent.cache.prefetch.model import parse
    from agent.core.models.forest import ModelError

    found = []
    for name, policy in policies(settings).items():
        if policy.model:
            where = f"services.{name}.cache.prefetch.model"
            try:
                parse(Path(policy.model).read_bytes())
            except OSError as error:
                found.append((where, f"{policy.model}: {error.strerror or error}"))
            except ModelError as error:
                found.append((where, f"{policy.model}: no ranker (python -m agent.ml.prefetch --out FILE makes one): {error}"))
    return found
