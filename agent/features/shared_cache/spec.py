"""Registers the `shared_cache` feature."""

from typing import TYPE_CHECKING

from agent.features.tiers.spec import SPEC as TIERS_SPEC
from agent.framework.spec import AdminRoutes, FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.features.shared_cache.service import SharedCache

SHARED_CACHE: ServiceKey[SharedCache] = ServiceKey("shared cache")
"""Published in `start`."""

SPEC = FeatureSpec(
    name="shared_cache",
    enabled=lambda settings: TIERS_SPEC.enabled(settings) or (settings.cluster is not None and settings.cluster.peers is not None),
    factory="agent.features.shared_cache.feature:SharedCacheFeature",
    stop_phase=StopPhase.SHARED_CACHES,
    admin=AdminRoutes("/cluster/cache", "agent.features.shared_cache.admin:SharedCacheApi"),
    metrics="agent.features.shared_cache.metrics:METRICS",
)
