"""Membership, gossip and mesh metrics."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import COUNTER, GAUGE, Families, MetricDefinitions
from agent.proxy.cache.purging import KINDS

if TYPE_CHECKING:
    from agent.cluster.gateway import Gateway
    from agent.cluster.node import ClusterNode
    from agent.features.cluster.mesh import Mesh


PREFIX = "pilotfish_cluster_"
METRICS: Final[MetricDefinitions] = {
    "pilotfish_mesh_endpoints": (GAUGE, ("service",), "Endpoints that members announce"),
    "pilotfish_mesh_endpoints_kept": (GAUGE, (), "Endpoints of failed members, retained while no peer is alive"),
    "pilotfish_mesh_endpoints_refused": (COUNTER, (), "Announcements rejected for lacking an IP address or weight"),
    "pilotfish_mesh_isolated": (GAUGE, (), "1 while no peer is alive and some have failed: decisions are local"),
    "pilotfish_mesh_announced": (GAUGE, ("service", "endpoint"), "1 if the local application is healthy and announced"),
    "pilotfish_mesh_endpoints_suspected": (COUNTER, (), "Endpoints treated with caution because peers reported failures"),
    "pilotfish_mesh_invalidations_sent": (COUNTER, ("kind",), "Invalidations broadcast to all agents"),
    "pilotfish_mesh_invalidations_received": (COUNTER, ("kind",), "Other agents' invalidations applied here"),
    "pilotfish_mesh_invalidations_coalesced": (COUNTER, (), "Invalidations merged into one already queued"),
    "pilotfish_mesh_invalidations_widened": (COUNTER, (), "Service-wide soft purges sent because the URL queue overflowed"),
    "pilotfish_mesh_load_probes": (
        COUNTER,
        ("result",),
        "Probes of members with outdated load reports: sent, answered",
    ),
    "pilotfish_mesh_hot_keys": (GAUGE, (), "Keys in the hot-key digest shared with other members"),
    "pilotfish_mesh_stale_marks": (COUNTER, (), "Times all older entries were marked stale because invalidations were lost"),
    "pilotfish_cluster_members": (GAUGE, ("state",), "Members by state, including this agent: alive, suspect, dead, left"),
    "pilotfish_cluster_wan_members": (GAUGE, ("state",), "On a gateway: gateways in all regions by state, including this one"),
    "pilotfish_cluster_wan_packets": (COUNTER, ("direction",), "On a gateway: datagrams from and to other gateways"),
    "pilotfish_cluster_wan_bytes": (COUNTER, ("direction",), "On a gateway: bytes of datagrams and streams from and to other gateways"),
    "pilotfish_cluster_wan_invalidations": (
        COUNTER,
        ("event",),
        "On a gateway: cross-region invalidations, labelled like pilotfish_cluster_invalidations; made_up: recovered after being missed",
    ),
    "pilotfish_cluster_health_score": (GAUGE, (), "Local health score, from 0 (healthy) to 7; probe timeouts are multiplied by 1 + score"),
    "pilotfish_cluster_probe_rtt_seconds": (
        GAUGE,
        ("quantile",),
        "Smoothed probe round-trip time across members, at quantiles 0.5, 0.99 and 1",
    ),
    "pilotfish_cluster_probes": (
        COUNTER,
        ("result",),
        "Probes: sent, indirect (the direct probe timed out), stream (only TCP succeeded), failed",
    ),
    "pilotfish_cluster_events": (COUNTER, ("kind",), "Membership events, such as joins, suspicions and failures"),
    "pilotfish_cluster_suspicions": (COUNTER, (), "Suspicions raised locally or received by gossip"),
    "pilotfish_cluster_refutations": (COUNTER, (), "Suspicions about this member that it refuted"),
    "pilotfish_cluster_packets": (COUNTER, ("direction",), "Datagrams in and out"),
    "pilotfish_cluster_bytes": (COUNTER, ("direction",), "Bytes of datagrams and streams in and out"),
    "pilotfish_cluster_streams": (COUNTER, ("direction",), "Streams in and out"),
    "pilotfish_cluster_stream_failures": (COUNTER, (), "Outbound streams that got no response"),
    "pilotfish_cluster_dropped": (COUNTER, ("reason",), "Inbound messages dropped, by reason"),
    "pilotfish_cluster_foreign": (COUNTER, (), "User messages of other programs, such as Serf's"),
    "pilotfish_cluster_send_errors": (COUNTER, (), "Datagrams that the kernel failed to send"),
    "pilotfish_cluster_queue": (GAUGE, ("queue",), "Queued membership broadcasts, user broadcasts and unread packets"),
    "pilotfish_cluster_clock_skew_seconds": (GAUGE, (), "Maximum lead of a peer's clock over the local clock in the last minute"),
    "pilotfish_cluster_clocks_refused": (COUNTER, (), "Timestamps rejected for being too far in the future"),
    "pilotfish_cluster_lost_time_seconds": (COUNTER, (), "Membership timer delay caused by a busy or paused process"),
    "pilotfish_cluster_throttled_share": (GAUGE, (), "Share of the last second that the cgroup was throttled"),
    "pilotfish_cluster_nodes": (GAUGE, (), "Members whose gossiped state is held"),
    "pilotfish_cluster_origins": (
        GAUGE,
        (),
        "Origins in the invalidation version vector; departed members are pruned",
    ),
    "pilotfish_cluster_invalidations": (
        COUNTER,
        ("event",),
        "Invalidations: issued, applied, duplicates, repaired (after a gap), lost, pruned (origins), marked_stale (all older entries)",
    ),
    "pilotfish_cluster_discovery_failures": (COUNTER, ("source",), "Failed member discovery queries"),
    "pilotfish_cluster_faults": (COUNTER, (), "Internal errors while handling cluster input; each is a bug"),
    "pilotfish_cluster_membership_problem": (
        GAUGE,
        (),
        "1 while this agent has a membership problem; see its log and /cluster/health",
    ),
}


def cluster_metrics(families: Families, node: "ClusterNode") -> None:
    stats = node.stats
    gossip = stats.gossip()
    counters = node.swim.counters
    for state, count in stats.states().items():
        families.add(PREFIX + "members", (state,), count)
    families.add(PREFIX + "health_score", (), node.swim.health)
    round_trips = stats.round_trips()
    gateway = node.gateway
    if gateway is not None and gateway.wan is not None:
        _wan(families, gateway)
    for quantile in (0.5, 0.99, 1.0) if round_trips else ():
        families.add(
            PREFIX + "probe_rtt_seconds", (f"{quantile:g}",), round_trips[min(int(quantile * len(round_trips)), len(round_trips) - 1)]
        )
    for result, count in (
        ("sent", counters.probes),
        ("indirect", counters.probes_indirect),
        ("stream", counters.probes_stream),
        ("failed", counters.probes_failed),
    ):
        families.add(PREFIX + "probes", (result,), count)
    for kind, count in sorted(node.events.counts.items()):
        families.add(PREFIX + "events", (kind,), count)
    for unit in ("packets", "bytes", "streams"):
        for direction in ("in", "out"):
            families.add(PREFIX + unit, (direction,), gossip[f"{unit}_{direction}"])
    for reason, count in sorted(stats.dropped().items()):
        families.add(PREFIX + "dropped", (reason,), count)
    for queue in ("members", "users"):
        families.add(PREFIX + "queue", (queue,), gossip[f"queued_{queue}"])
    families.add(PREFIX + "queue", ("packets",), gossip["waiting_packets"])
    for event, total in stats.invalidations().items():
        families.add(PREFIX + "invalidations", (event,), total)
    for source, looked in node.discovery.source_status.items():
        families.add(PREFIX + "discovery_failures", (source,), looked.failures)
    for name, value in (
        ("suspicions", counters.suspicions),
        ("refutations", counters.refutations),
        ("stream_failures", gossip["stream_failures"]),
        ("foreign", gossip["foreign"]),
        ("send_errors", node.throttle.send_errors),
        ("clock_skew_seconds", gossip["clock_skew_s"]),
        ("clocks_refused", gossip["clocks_refused"]),
        ("lost_time_seconds", counters.lag_s),
        ("throttled_share", gossip["throttled_share"]),
        ("nodes", gossip["nodes"]),
        ("origins", gossip["origins"]),
        ("faults", gossip["faults"]),
        ("membership_problem", node.diagnostics.trouble != ""),
    ):
        families.add(PREFIX + name, (), value)


def _wan(families: Families, gateway: "Gateway") -> None:
    wan = gateway.wan
    assert wan is not None
    gossip = wan.stats.gossip()
    for state, count in wan.stats.states().items():
        families.add(PREFIX + "wan_members", (state,), count)
    for unit in ("packets", "bytes"):
        for direction in ("in", "out"):
            families.add(f"{PREFIX}wan_{unit}", (direction,), gossip[f"{unit}_{direction}"])
    for event, total in {**wan.stats.invalidations(), "made_up": gateway.bridge.backfilled}.items():
        families.add(PREFIX + "wan_invalidations", (event,), total)


def mesh_metrics(families: Families, mesh: "Mesh") -> None:
    for name, specs in mesh.directory.endpoints().items():
        if name in mesh.agent.path.clusters:
            families.add("pilotfish_mesh_endpoints", (name,), len(specs))
    for announcement, out in mesh.announcer.rows():
        families.add("pilotfish_mesh_announced", (announcement.service, announcement.address), float(out))
    for kind in KINDS:
        families.add("pilotfish_mesh_invalidations_sent", (kind,), mesh.sent.get(kind, 0))
        families.add("pilotfish_mesh_invalidations_received", (kind,), mesh.received.get(kind, 0))
    for result, count in (("sent", mesh.probes.sent), ("answered", mesh.probes.answered)):
        families.add("pilotfish_mesh_load_probes", (result,), count)
    for metric, value in (
        ("pilotfish_mesh_endpoints_kept", mesh.directory.kept),
        ("pilotfish_mesh_endpoints_refused", mesh.refused),
        ("pilotfish_mesh_isolated", float(mesh.directory.isolated)),
        ("pilotfish_mesh_endpoints_suspected", mesh.advice.given),
        ("pilotfish_mesh_invalidations_coalesced", mesh.outbox.coalesced),
        ("pilotfish_mesh_invalidations_widened", mesh.outbox.widened),
        ("pilotfish_mesh_hot_keys", mesh.hot.value.keys if mesh.hot.value is not None else 0),
        ("pilotfish_mesh_stale_marks", mesh.stale_marks),
    ):
        families.add(metric, (), value)
