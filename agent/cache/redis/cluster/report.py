"""Collects all findings for a cluster or for standalone servers."""

from collections.abc import Iterable, Mapping
from typing import Final

from agent.cache.redis.cluster.finding import CRITICAL, Finding, Thresholds, ordered
from agent.cache.redis.cluster.load import Measures, SlotLoad, of_load
from agent.cache.redis.cluster.map_rules import of_map
from agent.cache.redis.cluster.node_rules import of_node
from agent.cache.redis.cluster.sample import Sample
from agent.cache.redis.cluster.topology import Topology

UNSETTLED: Final = frozenset({"slots_uncovered", "slots_down", "map_disputed", "slot_open"})


def blocking(findings: Iterable[Finding]) -> list[Finding]:
    """The findings that block a rebalance: moves would fail, or another tool may be changing the slot map."""
    return [one for one in findings if one.code in UNSETTLED or (one.code == "node_unreachable" and one.severity == CRITICAL)]


def of_cluster(
    topology: Topology,
    samples: Mapping[str, Sample],
    loads: Mapping[int, SlotLoad] | None = None,
    bounds: Thresholds | None = None,
    measures: Measures | None = None,
) -> list[Finding]:
    """All findings, most severe first. `samples` is keyed by node ID, and `loads` by slot."""
    chosen = bounds or Thresholds()
    found = list(of_map(topology, samples))
    for sample in samples.values():
        found.extend(of_node(sample, chosen))
    if loads:
        names = {member.id: member.address for member in topology.serving()}
        found.extend(of_load(topology.owners, loads, names, chosen, measures))
    return ordered(found)
