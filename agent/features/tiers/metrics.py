"""Metrics and `/status` fields for the Redis tiers."""

from typing import TYPE_CHECKING, Final

from agent.core.routing.breaker import STATE_NAMES
from agent.features.tiers.status import NodeStatus, TierStatus
from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.runtime.redis.node import Node
    from agent.runtime.redis.tier import RedisTier

PREFIX: Final = "pilotfish_tier_"
_NODE: Final = ("tier", "node")
_BREAKER: Final = ("tier", "node", "calls")

METRICS: Final[MetricDefinitions] = {
    PREFIX + "available": ("gauge", ("tier",), "1 if at least one node of the tier is available"),
    PREFIX + "nodes": ("gauge", ("tier",), "Known primaries of the tier"),
    PREFIX + "operations": (
        "counter",
        ("tier", "operation", "outcome"),
        "Keys read and records written, by operation (get, lease, put, delete, tag) and outcome",
    ),
    PREFIX + "errors": (
        "counter",
        ("tier", "reason"),
        "Failed operations: open (circuit breaker), busy (in_flight_max), timeout, gone, full, read_only, ...",
    ),
    PREFIX + "duration_seconds": ("histogram", ("tier",), "Duration of calls that received a response"),
    PREFIX + "in_flight": ("gauge", ("tier",), "Calls in flight"),
    PREFIX + "connections": ("gauge", _NODE, "Open connections"),
    PREFIX + "connections_made": ("counter", _NODE, "Connections opened"),
    PREFIX + "breaker_state": ("gauge", _BREAKER, "Circuit breaker state for reads or writes: 0 closed, 1 open, 2 half-open"),
    PREFIX + "breaker_opened": ("counter", _BREAKER, "Times the circuit breaker opened"),
    PREFIX + "redirections": ("counter", ("tier",), "Redis Cluster MOVED and ASK redirections followed"),
    PREFIX + "refreshes": ("counter", ("tier",), "Topology refreshes from Sentinel or Redis Cluster"),
}


def tier_metrics(families: Families, tiers: "list[RedisTier]") -> None:
    for tier in tiers:
        client, stats, name = tier.client, tier.stats, tier.name
        for metric, value in (
            ("available", float(tier.available)),
            ("nodes", len(client.node_pool.serving)),
            ("in_flight", client.in_flight),
            ("redirections", client.redirected),
            ("refreshes", client.node_pool.refreshed),
        ):
            families.add(PREFIX + metric, (name,), value)
        for (operation, outcome), count in sorted(stats.operations.items()):
            families.add(PREFIX + "operations", (name, operation, outcome), count)
        for reason, count in sorted(stats.errors.items()):
            families.add(PREFIX + "errors", (name, reason), count)
        families.add_histogram(PREFIX + "duration_seconds", (name,), stats.latency.cumulative(), stats.latency.total)
        for node in client.node_pool.serving:
            families.add(PREFIX + "connections", (name, node.name), len(node.connections))
            families.add(PREFIX + "connections_made", (name, node.name), node.connected)
            for calls, breaker in (("reads", node.reads), ("writes", node.writes)):
                families.add(PREFIX + "breaker_state", (name, node.name, calls), breaker.state)
                families.add(PREFIX + "breaker_opened", (name, node.name, calls), breaker.opened)


def tier_rows(tiers: "list[RedisTier]") -> list[TierStatus]:
    """Return the tier rows of `/status`."""
    return [
        {
            "name": tier.name,
            "mode": tier.config.mode,
            "available": tier.available,
            "writable": tier.writable,
            "in_flight": tier.client.in_flight,
            "trouble": str(tier.client.node_pool.trouble or next(iter(tier.script_errors.values()), "")),
            "nodes": [_row(node) for node in tier.client.node_pool.serving],
        }
        for tier in tiers
    ]


def _row(node: "Node") -> NodeStatus:
    return {
        "address": node.name,
        "reads": STATE_NAMES[node.reads.state],
        "writes": STATE_NAMES[node.writes.state],
        "why": node.reads.why or node.writes.why or "",
        "connections": len(node.connections),
    }
