"""Registers the `tcp` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey

if TYPE_CHECKING:
    from agent.framework.config import Settings
    from agent.proxy.tcp.acceptor import ConnectionLayer

CONNECTIONS: "ServiceKey[ConnectionLayer]" = ServiceKey("connections")


def _enabled(settings: "Settings") -> bool:
    listen, application = settings.listen, settings.application
    return bool(listen.transparent or listen.tcp or listen.tls or (application and application.protocol == "tcp"))


SPEC = FeatureSpec(
    name="tcp",
    enabled=_enabled,
    factory="agent.features.tcp.feature:TcpFeature",
    validate="agent.features.tcp.validation:validate",
    metrics="agent.features.tcp.metrics:METRICS",
)
