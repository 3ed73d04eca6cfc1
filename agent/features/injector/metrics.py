"""Admission and certificate metrics of the injector."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from prometheus_client.core import Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector, CollectorRegistry

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.injector.server import WebhookStats

PREFIX: Final = "pilotfish_injector_"
METRICS: Final[MetricDefinitions] = {
    PREFIX + "reviews": (
        "counter",
        ("outcome",),
        "Admission reviews: injected, left (unchanged), refused, admitted (despite invalid annotations), bad (malformed review)",
    ),
    PREFIX + "certificate_expiry_seconds": ("gauge", (), "Expiry of the injector's certificate as Unix time"),
    PREFIX + "certificate_failures": ("counter", (), "Failed reloads of the injector's certificate"),
    PREFIX + "issuer_requests": ("counter", ("result",), "Workload certificate requests: issued, refused or unavailable"),
    PREFIX + "issuer_roots": ("gauge", (), "Root CAs in the trust bundle; more than one during a rotation"),
    PREFIX + "discovery_streams": ("gauge", (), "Agents connected to this replica's discovery service"),
    PREFIX + "discovery_synced": ("gauge", (), "1 while this replica's watches of the API server are current"),
}


def render_injector(figures: "WebhookStats") -> tuple[bytes, str]:
    """Prometheus' text, and its type. figures: of `agent.injector.server`."""

    class Injector(Collector):
        def collect(self) -> Iterable[Metric]:
            families = Families(METRICS)
            for outcome, count in figures.reviews.items():
                families.add(PREFIX + "reviews", (outcome,), count)
            if figures.certificate is not None:
                families.add(PREFIX + "certificate_expiry_seconds", (), figures.certificate.expires)
                families.add(PREFIX + "certificate_failures", (), figures.certificate.reload_failures)
            if figures.discovery is not None:
                families.add(PREFIX + "discovery_streams", (), len(figures.discovery.streams))
                families.add(PREFIX + "discovery_synced", (), int(figures.discovery.current))
            if figures.issuer is not None:
                families.add(PREFIX + "issuer_roots", (), len(figures.issuer.authority.roots))
                for result, count in figures.issuer.requests.items():
                    families.add(PREFIX + "issuer_requests", (result,), count)
            return families.metrics()

    registry = CollectorRegistry()
    registry.register(Injector())
    return generate_latest(registry), CONTENT_TYPE_LATEST
