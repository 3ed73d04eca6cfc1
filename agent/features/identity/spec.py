"""Registers the `identity` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey

if TYPE_CHECKING:
    from collections.abc import Callable
    from ssl import SSLContext

ISSUER_TRUST: "ServiceKey[Callable[[], SSLContext]]" = ServiceKey("issuer_trust")
"""Builds a client context that verifies the issuer against the current CA bundle. Published only if there is an issuer."""

SPEC = FeatureSpec(
    name="identity",
    enabled=lambda settings: settings.identity is not None,
    requires=("tcp",),
    factory="agent.features.identity.feature:IdentityFeature",
    validate="agent.features.identity.validation:validate",
    sections=("identity",),
    reloadable=("identity.mode", "identity.expose", "identity.authorization"),
    # Not secret, but it differs between pods injected before and after a CA rotation, which is not configuration drift.
    secrets=("identity.issuer.trust_bundle",),
    status={"identity": None},
    openapi="agent.features.identity.openapi",
    metrics="agent.features.identity.metrics:METRICS",
)
