"""Membership, gossip and mesh metrics."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from agent.framework.metrics import Families, MetricDefinitions, MetricSource
from agent.proxy.cache.purging import KINDS

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode
    from agent.proxy.mesh.service import Mesh


class _Wan(NamedTuple):
    """A gateway's membership among the gateways of all regions."""

    node: ClusterNode
    gossip: Mapping[str, Any]
    backfilled: int


def _by_direction(gossip: Mapping[str, Any], unit: str) -> dict[str, int]:
    return {"in": gossip[f"{unit}_in"], "out": gossip[f"{unit}_out"]}


def _probes(node: ClusterNode) -> dict[str, int]:
    counters = node.swim.counters
    return {
        "sent": counters.probes,
        "indirect": counters.probes_indirect,
        "stream": counters.probes_stream,
        "failed": counters.probes_failed,
    }


def _round_trip_quantiles(node: ClusterNode) -> dict[str, float]:
    round_trips = node.stats.round_trips()
    if not round_trips:
        return {}
    last = len(round_trips) - 1
    return {f"{quantile:g}": round_trips[min(int(quantile * len(round_trips)), last)] for quantile in (0.5, 0.99, 1.0)}


METRICS: Final[MetricDefinitions] = {}
_MESH: MetricSource[Mesh] = MetricSource(METRICS)
_NODE: MetricSource[ClusterNode] = MetricSource(METRICS)
_GOSSIP: MetricSource[Mapping[str, Any]] = MetricSource(METRICS)
_WAN: MetricSource[_Wan] = MetricSource(METRICS)

_MESH.gauge(
    "pilotfish_mesh_endpoints",
    "Endpoints that members announce",
    lambda mesh: {name: len(specs) for name, specs in mesh.directory.endpoints().items() if name in mesh.agent.path.clusters},
    by="service",
)
_MESH.gauge(
    "pilotfish_mesh_endpoints_kept", "Endpoints of failed members, retained while no peer is alive", lambda mesh: mesh.directory.kept
)
_MESH.counter("pilotfish_mesh_endpoints_refused", "Announcements rejected for lacking an IP address or weight", lambda mesh: mesh.refused)
_MESH.gauge(
    "pilotfish_mesh_isolated",
    "1 while no peer is alive and some have failed: decisions are local",
    lambda mesh: float(mesh.directory.isolated),
)
_MESH.gauge(
    "pilotfish_mesh_announced",
    "1 if the local application is healthy and announced",
    lambda mesh: [((row.service, row.address), is_announced) for row, is_announced in mesh.announcer.rows()],
    by=("service", "endpoint"),
)
_MESH.counter(
    "pilotfish_mesh_endpoints_suspected", "Endpoints treated with caution because peers reported failures", lambda mesh: mesh.advice.given
)
_MESH.counter(
    "pilotfish_mesh_invalidations_sent",
    "Invalidations broadcast to all agents",
    lambda mesh: {kind: mesh.sent.get(kind, 0) for kind in KINDS},
    by="kind",
)
_MESH.counter(
    "pilotfish_mesh_invalidations_received",
    "Other agents' invalidations applied here",
    lambda mesh: {kind: mesh.received.get(kind, 0) for kind in KINDS},
    by="kind",
)
_MESH.counter("pilotfish_mesh_invalidations_coalesced", "Invalidations merged into one already queued", lambda mesh: mesh.outbox.coalesced)
_MESH.counter(
    "pilotfish_mesh_invalidations_widened",
    "Service-wide soft purges sent because the URL queue overflowed",
    lambda mesh: mesh.outbox.widened,
)
_MESH.counter(
    "pilotfish_mesh_load_probes",
    "Probes of members with outdated load reports: sent, answered",
    lambda mesh: {"sent": mesh.probes.sent, "answered": mesh.probes.answered},
    by="result",
)
_MESH.gauge(
    "pilotfish_mesh_hot_keys",
    "Keys in the hot-key digest shared with other members",
    lambda mesh: mesh.hot.value.keys if mesh.hot.value is not None else 0,
)
_MESH.counter(
    "pilotfish_mesh_stale_marks", "Times all older entries were marked stale because invalidations were lost", lambda mesh: mesh.stale_marks
)
_NODE.gauge(
    "pilotfish_cluster_members",
    "Members by state, including this agent: alive, suspect, dead, left",
    lambda node: node.stats.states(),
    by="state",
)
_WAN.gauge(
    "pilotfish_cluster_wan_members",
    "On a gateway: gateways in all regions by state, including this one",
    lambda wan: wan.node.stats.states(),
    by="state",
)
_WAN.counter(
    "pilotfish_cluster_wan_packets",
    "On a gateway: datagrams from and to other gateways",
    lambda wan: _by_direction(wan.gossip, "packets"),
    by="direction",
)
_WAN.counter(
    "pilotfish_cluster_wan_bytes",
    "On a gateway: bytes of datagrams and streams from and to other gateways",
    lambda wan: _by_direction(wan.gossip, "bytes"),
    by="direction",
)
_WAN.counter(
    "pilotfish_cluster_wan_invalidations",
    "On a gateway: cross-region invalidations, labelled like pilotfish_cluster_invalidations; made_up: recovered after being missed",
    lambda wan: {**wan.node.stats.invalidations(), "made_up": wan.backfilled},
    by="event",
)
_NODE.gauge(
    "pilotfish_cluster_health_score",
    "Local health score, from 0 (healthy) to 7; probe timeouts are multiplied by 1 + score",
    lambda node: node.swim.health,
)
_NODE.gauge(
    "pilotfish_cluster_probe_rtt_seconds",
    "Smoothed probe round-trip time across members, at quantiles 0.5, 0.99 and 1",
    _round_trip_quantiles,
    by="quantile",
)
_NODE.counter(
    "pilotfish_cluster_probes",
    "Probes: sent, indirect (the direct probe timed out), stream (only TCP succeeded), failed",
    _probes,
    by="result",
)
_NODE.counter(
    "pilotfish_cluster_events",
    "Membership events, such as joins, suspicions and failures",
    lambda node: sorted(node.events.counts.items()),
    by="kind",
)
_NODE.counter("pilotfish_cluster_suspicions", "Suspicions raised locally or received by gossip", lambda node: node.swim.counters.suspicions)
_NODE.counter("pilotfish_cluster_refutations", "Suspicions about this member that it refuted", lambda node: node.swim.counters.refutations)
_GOSSIP.counter("pilotfish_cluster_packets", "Datagrams in and out", lambda gossip: _by_direction(gossip, "packets"), by="direction")
_GOSSIP.counter(
    "pilotfish_cluster_bytes", "Bytes of datagrams and streams in and out", lambda gossip: _by_direction(gossip, "bytes"), by="direction"
)
_GOSSIP.counter("pilotfish_cluster_streams", "Streams in and out", lambda gossip: _by_direction(gossip, "streams"), by="direction")
_GOSSIP.counter("pilotfish_cluster_stream_failures", "Outbound streams that got no response", lambda gossip: gossip["stream_failures"])
_NODE.counter(
    "pilotfish_cluster_dropped", "Inbound messages dropped, by reason", lambda node: sorted(node.stats.dropped().items()), by="reason"
)
_GOSSIP.counter("pilotfish_cluster_foreign", "User messages of other programs, such as Serf's", lambda gossip: gossip["foreign"])
_NODE.counter("pilotfish_cluster_send_errors", "Datagrams that the kernel failed to send", lambda node: node.throttle.send_errors)
_GOSSIP.gauge(
    "pilotfish_cluster_queue",
    "Queued membership broadcasts, user broadcasts and unread packets",
    lambda gossip: {"members": gossip["queued_members"], "users": gossip["queued_users"], "packets": gossip["waiting_packets"]},
    by="queue",
)
_GOSSIP.gauge(
    "pilotfish_cluster_clock_skew_seconds",
    "Maximum lead of a peer's clock over the local clock in the last minute",
    lambda gossip: gossip["clock_skew_s"],
)
_GOSSIP.counter(
    "pilotfish_cluster_clocks_refused", "Timestamps rejected for being too far in the future", lambda gossip: gossip["clocks_refused"]
)
_NODE.counter(
    "pilotfish_cluster_lost_time_seconds",
    "Membership timer delay caused by a busy or paused process",
    lambda node: node.swim.counters.lag_s,
)
_GOSSIP.gauge(
    "pilotfish_cluster_throttled_share", "Share of the last second that the cgroup was throttled", lambda gossip: gossip["throttled_share"]
)
_GOSSIP.gauge("pilotfish_cluster_nodes", "Members whose gossiped state is held", lambda gossip: gossip["nodes"])
_GOSSIP.gauge(
    "pilotfish_cluster_origins", "Origins in the invalidation version vector; departed members are pruned", lambda gossip: gossip["origins"]
)
_NODE.counter(
    "pilotfish_cluster_invalidations",
    "Invalidations: issued, applied, duplicates, repaired (after a gap), lost, pruned (origins), marked_stale (all older entries)",
    lambda node: node.stats.invalidations(),
    by="event",
)
_NODE.counter(
    "pilotfish_cluster_discovery_failures",
    "Failed member discovery queries",
    lambda node: {source: status.failures for source, status in node.discovery.source_status.items()},
    by="source",
)
_GOSSIP.counter("pilotfish_cluster_faults", "Internal errors while handling cluster input; each is a bug", lambda gossip: gossip["faults"])
_NODE.gauge(
    "pilotfish_cluster_membership_problem",
    "1 while this agent has a membership problem; see its log and /cluster/health",
    lambda node: node.diagnostics.trouble != "",
)


def cluster_metrics(families: Families, node: ClusterNode) -> None:
    _NODE.collect(families, node)
    _GOSSIP.collect(families, node.stats.gossip())
    gateway = node.gateway
    if gateway is not None and gateway.wan is not None:
        _WAN.collect(families, _Wan(gateway.wan, gateway.wan.stats.gossip(), gateway.bridge.backfilled))


def mesh_metrics(families: Families, mesh: Mesh) -> None:
    _MESH.collect(families, mesh)
