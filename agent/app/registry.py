"""The list of features. Validation, lifecycle, admin routes, metrics, commands and generated docs all iterate over it."""

from typing import Final

from agent.framework.spec import FeatureSpec, resolve

FEATURES: Final[tuple[FeatureSpec, ...]] = tuple(
    resolve(f"agent.features.{name}.spec:SPEC")
    for name in (
        "tracing",
        "tcp",
        "identity",
        "discovery",
        "cluster",
        "network",
        "consensus",
        "prefetch",
        "objects",
        "documents",
        "chat",
        "scenes",
        "cells",
        "rooms",
        "completions",
        # Features that add application API routes or attach to Redis tiers go above this line.
        "access",
        "api",
        "shared_cache",
        "tiers",
        "coordinator",
        "control",
        "shards",
        "insights",
        "database",
        "injector",
        "routing",
        "backup",
    )
)
"""In start order."""
PEER_PORTS: Final = tuple(port for spec in FEATURES for port in spec.ports)
SIDECAR_PORTS: Final = tuple(port.number for port in PEER_PORTS if port.in_sidecars)
