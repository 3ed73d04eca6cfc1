"""Metrics of the links, paths and queues between regions."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from agent.cluster.network.core.windows import SEGMENT_BYTES
from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cluster.network.gateway import Gateway
    from agent.cluster.network.link import RegionLink


def _paths(gateway: Gateway) -> Iterator[tuple[tuple[str, str], bool]]:
    for name, route in gateway.routes().items():
        for hop in sorted({route.region, *route.via}):
            yield (name, hop), hop == gateway.router.next_hop(route)


METRICS: Final[MetricDefinitions] = {}
_GATEWAY: MetricSource[Gateway] = MetricSource(METRICS)
_LINK: MetricSource[RegionLink] = MetricSource(METRICS, "peer_region")

_LINK.gauge("pilotfish_network_link_up", "1 while the region's gateway responds to direct probes", lambda link: link.quality is not None)
_LINK.gauge(
    "pilotfish_network_link_rtt_seconds",
    "Lowest round-trip time of the last eight probes",
    lambda link: link.quality.rtt_s if link.quality is not None else None,
)
_LINK.gauge(
    "pilotfish_network_link_loss_ratio",
    "Share of recent TCP segments that were retransmitted",
    lambda link: link.quality.loss if link.quality is not None else None,
)
_LINK.gauge(
    "pilotfish_network_link_throughput_bytes_per_second",
    "Estimated capacity of the link",
    lambda link: link.quality.throughput if link.quality is not None else None,
)
_GATEWAY.gauge(
    "pilotfish_network_path", "1 for the region that a tunnel sends to; all 0 if it has no path", _paths, by=("tunnel", "next_hop")
)
_GATEWAY.counter(
    "pilotfish_network_path_changes",
    "Changes of a path to the region",
    lambda gateway: {region: gateway.router.path_changes[region] for region in gateway.router.links},
    by="peer_region",
)
_LINK.counter(
    "pilotfish_network_sent_bytes",
    "Tunnel traffic sent on the link",
    lambda link: {name: queue.sent_bytes for name, queue in link.queue.classes.items()},
    by="traffic_class",
)
_LINK.gauge(
    "pilotfish_network_queued_bytes",
    "Tunnel traffic waiting for the link",
    lambda link: {name: queue.queued_bytes for name, queue in link.queue.classes.items()},
    by="traffic_class",
)
_GATEWAY.gauge(
    "pilotfish_network_buffered_bytes",
    "Upper bound of the tunnel data awaiting an acknowledgement or a slow reader",
    lambda gateway: SEGMENT_BYTES * sum(budget.segments for pair in gateway.router.budgets.values() for budget in pair),
)
_GATEWAY.counter(
    "pilotfish_network_relayed_bytes", "Traffic relayed between two other regions", lambda gateway: gateway.router.relayed_bytes
)
_GATEWAY.counter(
    "pilotfish_network_dropped_packets",
    "Tunnel packets dropped: queue_full or unroutable",
    lambda gateway: gateway.router.drops,
    by="reason",
)
_GATEWAY.gauge("pilotfish_network_open_connections", "Tunnelled connections that start or end here", lambda gateway: len(gateway.streams))
_GATEWAY.counter(
    "pilotfish_network_failed_connections",
    "Tunnelled connections that were refused or lost every path",
    lambda gateway: gateway.streams.failures,
)


def collect(families: Families, gateway: Gateway) -> None:
    _GATEWAY.collect(families, gateway)
    for region, link in gateway.router.links.items():
        _LINK.collect(families, link, region)
