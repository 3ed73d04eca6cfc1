"""Collects metrics of the cross-region group."""

from math import inf
from typing import TYPE_CHECKING, Final

from agent.features.consensus.group_metrics import add_histogram
from agent.framework.metrics import Families

if TYPE_CHECKING:
    from agent.cluster.hierarchy.service import Hierarchy

PREFIX: Final = "pilotfish_global_"


def global_metrics(families: Families, hierarchy: "Hierarchy") -> None:
    status = hierarchy.status()
    group = (status["group"],)
    stats = hierarchy.stats
    members = [row for row in status["regions"] if row["role"] in ("leader", "voter", "learner")]
    for name, value in (
        ("has_leader", float(status["ready"])),
        ("is_representative", float(hierarchy.replica is not None)),
        ("is_leader", float(hierarchy.leads)),
        ("term", status["term"]),
        ("commit_index", status["commit"]),
        ("applied_index", status["applied"]),
        ("staleness_seconds", inf if status["fresh_s"] is None else status["fresh_s"]),
        ("regions", len(members)),
        ("regions_connected", sum(row["connected"] for row in members)),
        ("commands_in_flight", status["under_way"]),
        ("proposal_retries", hierarchy.forwarder.again),
        ("elections", stats.elections),
        ("representative_changes", stats.acted),
        ("persist_commands", stats.kept),
        ("persist_retries", stats.kept_again),
        ("noop_commands", hierarchy.reader.marks),
        ("messages_relayed", stats.relayed_to_representative),
        ("dial_failures", hierarchy.region_transport.transport.counters.dial_failures),
    ):
        families.add(PREFIX + name, group, value)
    _ways(families, group, hierarchy)
    add_histogram(families, PREFIX + "commit_seconds", group, stats.commit_s)


def _ways(families: Families, group: tuple[str], hierarchy: "Hierarchy") -> None:
    forwarder, reader, stats, region_transport = hierarchy.forwarder, hierarchy.reader, hierarchy.stats, hierarchy.region_transport
    counters = region_transport.transport.counters
    for name, found in (
        (
            "proposals",
            {"local": forwarder.local, "forwarded": forwarder.forwarded, "served": forwarder.served, "relayed": stats.relayed},
        ),
        ("proposals_failed", forwarder.failed_count),
        ("refused", stats.refused),
        ("reads", reader.counts),
        ("reads_failed", reader.failed),
        (
            "messages_lost",
            {
                "nobody": stats.lost,
                "undecodable": stats.undecodable,
                "stranger": region_transport.foreign_frames,
                "unreachable": sum(region_transport.unsent.values()) + counters.unsent,
                "queue": counters.queue_drops,
            },
        ),
        ("peer_bytes", {"in": counters.bytes_in, "out": counters.bytes_out}),
        ("peers_refused", counters.dropped),
    ):
        for label, count in sorted(found.items()):
            families.add(PREFIX + name, (*group, label), count)
