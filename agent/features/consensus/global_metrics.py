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
    figures = hierarchy.figures
    members = [row for row in status["regions"] if row["role"] in ("leader", "voter", "learner")]
    for name, value in (
        ("has_leader", float(status["ready"])),
        ("acts", float(hierarchy.seat is not None)),
        ("leads", float(hierarchy.leads)),
        ("term", status["term"]),
        ("commit_index", status["commit"]),
        ("applied_index", status["applied"]),
        ("fresh_seconds", inf if status["fresh_s"] is None else status["fresh_s"]),
        ("regions", len(members)),
        ("regions_connected", sum(row["connected"] for row in members)),
        ("under_way", status["under_way"]),
        ("proposals_again", hierarchy.forwarder.again),
        ("elections", figures.elections),
        ("acted", figures.acted),
        ("kept", figures.kept),
        ("kept_again", figures.kept_again),
        ("marks", hierarchy.reader.marks),
        ("handed_on", figures.handed_on),
        ("dial_failures", hierarchy.crossing.transport.counters.dial_failures),
    ):
        families.add(PREFIX + name, group, value)
    _ways(families, group, hierarchy)
    add_histogram(families, PREFIX + "commit_seconds", group, figures.commit_s)


def _ways(families: Families, group: tuple[str], hierarchy: "Hierarchy") -> None:
    forwarder, reader, figures, crossing = hierarchy.forwarder, hierarchy.reader, hierarchy.figures, hierarchy.crossing
    counters = crossing.transport.counters
    for name, found in (
        (
            "proposals",
            {"local": forwarder.local, "forwarded": forwarder.forwarded, "served": forwarder.served, "relayed": figures.relayed},
        ),
        ("proposals_failed", forwarder.failed_count),
        ("refused", figures.refused),
        ("reads", reader.counts),
        ("reads_failed", reader.failed),
        (
            "messages_lost",
            {
                "nobody": figures.lost,
                "undecodable": figures.undecodable,
                "stranger": crossing.strangers,
                "unreachable": sum(crossing.unsent.values()) + counters.unsent,
                "queue": counters.queue_drops,
            },
        ),
        ("peer_bytes", {"in": counters.bytes_in, "out": counters.bytes_out}),
        ("peers_refused", counters.dropped),
    ):
        for label, count in sorted(found.items()):
            families.add(PREFIX + name, (*group, label), count)
