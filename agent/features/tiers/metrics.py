"""Metrics and `/status` fields for the Redis tiers."""

from typing import TYPE_CHECKING, Final

from agent.core.breaker import STATE_NAMES
from agent.features.tiers.status import NodeStatus, TierStatus
from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cache.redis.node import Node
    from agent.cache.redis.tier import RedisTier


METRICS: Final[MetricDefinitions] = {}
_TIER: MetricSource[RedisTier] = MetricSource(METRICS, "tier")
_NODE: MetricSource[Node] = MetricSource(METRICS, "tier", "node")

_TIER.gauge("pilotfish_tier_available", "1 if at least one node of the tier is available", lambda tier: float(tier.available))
_TIER.gauge("pilotfish_tier_nodes", "Known primaries of the tier", lambda tier: len(tier.client.node_pool.serving))
_TIER.counter(
    "pilotfish_tier_operations",
    "Keys read and records written, by operation (get, lease, put, delete, tag) and outcome",
    lambda tier: sorted(tier.stats.operations.items()),
    by=("operation", "outcome"),
)
_TIER.counter(
    "pilotfish_tier_errors",
    "Failed operations: open (circuit breaker), busy (too many calls), timeout, gone, full, read_only, ...",
    lambda tier: sorted(tier.stats.errors.items()),
    by="reason",
)
_TIER.histogram("pilotfish_tier_duration_seconds", "Duration of calls that received a response", lambda tier: tier.stats.latency)
_TIER.gauge("pilotfish_tier_in_flight", "Calls in flight", lambda tier: tier.client.in_flight)
_NODE.gauge("pilotfish_tier_connections", "Open connections", lambda node: len(node.connections))
_NODE.counter("pilotfish_tier_connections_made", "Connections opened", lambda node: node.connected)
_NODE.gauge(
    "pilotfish_tier_breaker_state",
    "Circuit breaker state for reads or writes: 0 closed, 1 open, 2 half-open",
    lambda node: {"reads": node.reads.state, "writes": node.writes.state},
    by="calls",
)
_NODE.counter(
    "pilotfish_tier_breaker_opened",
    "Times the circuit breaker opened",
    lambda node: {"reads": node.reads.opened, "writes": node.writes.opened},
    by="calls",
)
_TIER.counter("pilotfish_tier_redirections", "Redis Cluster MOVED and ASK redirections followed", lambda tier: tier.client.redirected)
_TIER.counter("pilotfish_tier_refreshes", "Topology refreshes from Sentinel or Redis Cluster", lambda tier: tier.client.node_pool.refreshed)


def tier_metrics(families: Families, tiers: list[RedisTier]) -> None:
    for tier in tiers:
        _TIER.collect(families, tier, tier.name)
        for node in tier.client.node_pool.serving:
            _NODE.collect(families, node, tier.name, node.name)


def tier_rows(tiers: list[RedisTier]) -> list[TierStatus]:
    """Return the tier rows of `/status`."""
    return [
        {
            "name": tier.name,
            "mode": tier.config.mode,
            "available": tier.available,
            "writable": tier.writable,
            "in_flight": tier.client.in_flight,
            "problem": str(tier.client.node_pool.trouble or next(iter(tier.script_errors.values()), "")),
            "denied_commands": tier.client.denials.recent(),
            "nodes": [_row(node) for node in tier.client.node_pool.serving],
        }
        for tier in tiers
    ]


def _row(node: Node) -> NodeStatus:
    return {
        "address": node.name,
        "reads": STATE_NAMES[node.reads.state],
        "writes": STATE_NAMES[node.writes.state],
        "reason": node.reads.why or node.writes.why or "",
        "connections": len(node.connections),
    }
