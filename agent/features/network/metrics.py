"""Metrics of the links, paths and queues between regions."""

from typing import TYPE_CHECKING, Final

from agent.core.network.windows import SEGMENT_BYTES
from agent.framework.metrics import COUNTER, GAUGE, Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.network.gateway import Gateway

METRICS: Final[MetricDefinitions] = {
    "pilotfish_network_link_up": (GAUGE, ("peer_region",), "1 while the region's gateway responds to direct probes"),
    "pilotfish_network_link_rtt_seconds": (GAUGE, ("peer_region",), "Lowest round-trip time of the last eight probes"),
    "pilotfish_network_link_loss_ratio": (GAUGE, ("peer_region",), "Share of recent TCP segments that were retransmitted"),
    "pilotfish_network_link_throughput_bytes_per_second": (GAUGE, ("peer_region",), "Estimated capacity of the link"),
    "pilotfish_network_path": (GAUGE, ("tunnel", "next_hop"), "1 for the region that a tunnel sends to; all 0 if it has no path"),
    "pilotfish_network_path_changes": (COUNTER, ("peer_region",), "Changes of a path to the region"),
    "pilotfish_network_sent_bytes": (COUNTER, ("peer_region", "traffic_class"), "Tunnel traffic sent on the link"),
    "pilotfish_network_queued_bytes": (GAUGE, ("peer_region", "traffic_class"), "Tunnel traffic waiting for the link"),
    "pilotfish_network_buffered_bytes": (GAUGE, (), "Upper bound of the tunnel data awaiting an acknowledgement or a slow reader"),
    "pilotfish_network_relayed_bytes": (COUNTER, (), "Traffic relayed between two other regions"),
    "pilotfish_network_dropped_packets": (COUNTER, ("reason",), "Tunnel packets dropped: queue_full or unroutable"),
    "pilotfish_network_open_connections": (GAUGE, (), "Tunnelled connections that start or end here"),
    "pilotfish_network_failed_connections": (COUNTER, (), "Tunnelled connections that were refused or lost every path"),
}


def collect(families: Families, gateway: "Gateway") -> None:
    router = gateway.router
    for region, link in router.links.items():
        families.add("pilotfish_network_link_up", (region,), int(link.quality is not None))
        families.add("pilotfish_network_path_changes", (region,), router.path_changes[region])
        if link.quality is not None:
            families.add("pilotfish_network_link_rtt_seconds", (region,), link.quality.rtt_s)
            families.add("pilotfish_network_link_loss_ratio", (region,), link.quality.loss)
            families.add("pilotfish_network_link_throughput_bytes_per_second", (region,), link.quality.throughput)
        for name, queue in link.queue.classes.items():
            families.add("pilotfish_network_sent_bytes", (region, name), queue.sent_bytes)
            families.add("pilotfish_network_queued_bytes", (region, name), queue.queued_bytes)
    for name, route in gateway.routes().items():
        for hop in sorted({route.region, *route.via}):
            families.add("pilotfish_network_path", (name, hop), int(hop == router.next_hop(route)))
    for reason, count in router.drops.items():
        families.add("pilotfish_network_dropped_packets", (reason,), count)
    segments = sum(budget.segments for pair in router.budgets.values() for budget in pair)
    families.add("pilotfish_network_buffered_bytes", (), segments * SEGMENT_BYTES)
    families.add("pilotfish_network_relayed_bytes", (), router.relayed_bytes)
    families.add("pilotfish_network_open_connections", (), len(gateway.streams))
    families.add("pilotfish_network_failed_connections", (), gateway.failures)
