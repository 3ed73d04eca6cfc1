"""Admission and certificate metrics of the injector."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.injector.discovery.server import DiscoveryServer
    from agent.fleet.injector.issuer import Issuer
    from agent.fleet.injector.server import WebhookStats


METRICS: Final[MetricDefinitions] = {}
_WEBHOOK: MetricSource[WebhookStats] = MetricSource(METRICS)
_ISSUER: MetricSource[Issuer] = MetricSource(METRICS)
_DISCOVERY: MetricSource[DiscoveryServer] = MetricSource(METRICS)

_WEBHOOK.counter(
    "pilotfish_injector_reviews",
    "Admission reviews: injected, left (unchanged), refused, admitted (despite invalid annotations), bad (malformed review)",
    lambda stats: stats.reviews,
    by="outcome",
)
_WEBHOOK.gauge(
    "pilotfish_injector_certificate_expiry_seconds",
    "Expiry of the injector's certificate as Unix time",
    lambda stats: stats.certificate.expires if stats.certificate is not None else None,
)
_WEBHOOK.counter(
    "pilotfish_injector_certificate_failures",
    "Failed reloads of the injector's certificate",
    lambda stats: stats.certificate.reload_failures if stats.certificate is not None else None,
)
_ISSUER.counter(
    "pilotfish_injector_issuer_requests",
    "Workload certificate requests: issued, refused or unavailable",
    lambda issuer: issuer.requests,
    by="result",
)
_ISSUER.gauge(
    "pilotfish_injector_issuer_roots",
    "Root CAs in the trust bundle; more than one during a rotation",
    lambda issuer: len(issuer.authority.roots),
)
_ISSUER.gauge(
    "pilotfish_injector_issuer_expiry_timestamp_seconds",
    "When the newest CA for workload certificates expires",
    lambda issuer: issuer.authority.roots[-1].expires,
)
_DISCOVERY.gauge(
    "pilotfish_injector_discovery_streams", "Agents connected to this replica's discovery service", lambda discovery: len(discovery.streams)
)
_DISCOVERY.counter(
    "pilotfish_injector_discovery_refusals",
    "Agents turned away because this replica's memory limit allows no more",
    lambda discovery: discovery.refused,
)
_DISCOVERY.gauge(
    "pilotfish_injector_discovery_synced",
    "1 while this replica's watches of the API server are current",
    lambda discovery: discovery.current,
)


def render_injector(stats: WebhookStats) -> tuple[bytes, str]:
    """Return the metrics in Prometheus text format, and the content type."""
    families = Families(METRICS)
    _WEBHOOK.collect(families, stats)
    if stats.discovery is not None:
        _DISCOVERY.collect(families, stats.discovery)
    if stats.issuer is not None:
        _ISSUER.collect(families, stats.issuer)
    return families.text().encode(), "text/plain; version=0.0.4; charset=utf-8"
