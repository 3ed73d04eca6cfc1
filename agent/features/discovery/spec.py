"""Registers the `discovery` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, StopPhase

if TYPE_CHECKING:
    from agent.framework.config import Settings


SPEC = FeatureSpec(
    name="discovery",
    enabled=lambda settings: bool(settings.discovery.server),
    factory="agent.features.discovery.feature:DiscoveryFeature",
    stop_phase=StopPhase.TELEMETRY,  # other features connect through it until they stop
    validate="agent.features.discovery.spec:validate",
    sections=("discovery",),
    metrics="agent.features.discovery.metrics:METRICS",
    status={"discovery": None},
    status_types="agent.features.discovery.status:STATUS",
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.proxy.addresses import parse_address

    config = settings.discovery
    found = []
    scheme, _, address = config.server.partition("://")
    if scheme not in ("http", "https") or parse_address(address) is None or address.startswith("unix:"):
        found.append(("discovery.server", f"found {config.server[:60]!r}, expected http://host:port or https://host:port"))
    if not config.idle_timeout:
        found.append(("discovery.idle_timeout", "found 0, expected a duration above 0"))
    return found
