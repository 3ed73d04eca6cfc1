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
    PREFIX + "issuer_expiry_timestamp_seconds": ("gauge", (), "When the newest CA for workload certificates expires"),
    PREFIX + "discovery_streams": ("gauge", (), "Agents connected to this replica's discovery service"),
    PREFIX + "discovery_refusals": ("counter", (), "Agents turned away because this replica's memory limit allows no more"),
    PREFIX + "discovery_synced": ("gauge", (), "1 while this replica's watches of the API server are current"),
}


def render_injector(stats: "WebhookStats") -> tuple[bytes, str]:
    """Return the metrics in Prometheus text format, and the content type."""

    class Injector(Collector):
        def collect(self) -> Iterable[Metric]:
            families = Families(METRICS)
            for outcome, count in stats.reviews.items():
                families.add(PREFIX + "reviews", (outcome,), count)
            if stats.certificate is not None:
                families.add(PREFIX + "certificate_expiry_seconds", (), stats.certificate.expires)
                families.add(PREFIX + "certificate_failures", (), stats.certificate.reload_failures)
            if stats.discovery is not None:
                families.add(PREFIX + "discovery_streams", (), len(stats.discovery.streams))
                families.add(PREFIX + "discovery_refusals", (), stats.discovery.refused)
                families.add(PREFIX + "discovery_synced", (), int(stats.discovery.current))
            if stats.issuer is not None:
                families.add(PREFIX + "issuer_roots", (), len(stats.issuer.authority.roots))
                families.add(PREFIX + "issuer_expiry_timestamp_seconds", (), stats.issuer.authority.roots[-1].expires)
                for result, count in stats.issuer.requests.items():
                    families.add(PREFIX + "issuer_requests", (result,), count)
            return families.metrics()

    registry = CollectorRegistry()
    registry.register(Injector())
    return generate_latest(registry), CONTENT_TYPE_LATEST
