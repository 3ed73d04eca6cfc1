"""Registers the `identity` feature."""

import re
from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey

if TYPE_CHECKING:
    from collections.abc import Callable
    from ssl import SSLContext

    from agent.fleet.discovery.client import CallerSubscriber
    from agent.framework.config import Settings


POD_CALLERS: ServiceKey[CallerSubscriber] = ServiceKey("pod_callers")
"""Published in `setup`, in an injected pod."""
ISSUER_TRUST: ServiceKey[Callable[[], SSLContext]] = ServiceKey("issuer_trust")
"""Builds a client context that verifies the issuer against the current CA bundle. Published only if there is an issuer."""

SPEC = FeatureSpec(
    name="identity",
    enabled=lambda settings: settings.identity is not None,
    requires=("tcp",),
    factory="agent.features.identity.feature:IdentityFeature",
    validate="agent.features.identity.spec:validate",
    sections=("identity",),
    reloadable=("identity.mode", "identity.expose", "identity.authorization"),
    # Not secret, but it differs between pods injected before and after a CA rotation, which is not configuration drift.
    secrets=("identity.issuer.trust_bundle",),
    status={"identity": None},
    status_types="agent.features.identity.status:STATUS",
    metrics="agent.features.identity.metrics:METRICS",
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.core.identity.policy import ANONYMOUS, pattern_problem
    from agent.proxy.addresses import parse_address

    config = settings.identity
    assert config is not None
    found = []
    for field in ("certificate", "key", "authorities"):
        if config.issuer is None and not getattr(config, field):
            found.append((f"identity.{field}", "found nothing, expected a PEM file (or identity.issuer)"))
        elif config.issuer is not None and getattr(config, field):
            found.append((f"identity.{field}", "is set, and so is identity.issuer: use one of them"))
    if config.issuer is not None and not config.issuer.url.startswith("https://"):
        found.append(("identity.issuer.url", f"found {config.issuer.url[:80]!r}, expected an https:// URL"))
    for index, address in enumerate(config.expose):
        place = parse_address(address)
        if place is None or address.startswith("unix:") or place[0] in ("0.0.0.0", "::", "127.0.0.1", "localhost"):
            found.append((f"identity.expose[{index}]", f"found {address!r}, expected this host's own ip:port, other than 127.0.0.1"))
    for index, rule in enumerate(config.authorization.rules if config.authorization else ()):
        where = f"identity.authorization.rules[{index}]"
        if not rule.callers:
            found.append((f"{where}.callers", "found none, expected at least one; /* is any verified caller"))
        found += [(f"{where}.callers", problem) for one in rule.callers if one != ANONYMOUS and (problem := pattern_problem(one))]
        for method in rule.methods:
            if not re.fullmatch("[A-Z_-]+", method):
                found.append((f"{where}.methods", f"found {method[:60]!r}, expected an upper-case method such as GET"))
        for path in rule.paths:
            if not re.fullmatch("/[!-~]*", path) or set("*?") & set(path.removesuffix("/*")):
                found.append((f"{where}.paths", f"found {path[:60]!r}, expected a percent-encoded path such as /orders or /orders/*"))
    return found
