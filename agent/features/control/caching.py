"""Builds the report sections `caching` and `cache_layers` from the cache layers that the agent has."""

from collections import Counter

from agent.features.objects.spec import OBJECTS
from agent.features.prefetch.spec import PREFETCHER
from agent.features.shared_cache.spec import SHARED_CACHE
from agent.features.tiers.spec import TIERS
from agent.fleet.control.core.components import CachingReport
from agent.framework.context import AgentContext


def caching_report(agent: AgentContext, lookups: int, hits: int) -> CachingReport:
    """`lookups` and `hits` are the proxy's, and include hits in remote layers. Zero counts are left out."""
    responses, objects, prefetches = Counter[str](), Counter[str](), Counter[str]()
    if (shared := agent.get(SHARED_CACHE)) is not None:
        for (_, layer), searches in shared.remote_cache.stats.searches.items():
            if layer != "upstream":
                responses[layer] += searches.count
    responses.update(l1=hits - responses.total(), miss=lookups - hits)
    planners = [service.planner for service in prefetcher.services.values()] if (prefetcher := agent.get(PREFETCHER)) else []
    if (store := agent.get(OBJECTS)) is not None:
        for space in store.stats.spaces.values():
            objects.update(space.reads)
        objects["l1"] += objects.pop("stale", 0)
        planners += [store.ahead.planner] if store.ahead is not None else []
    for planner in planners:
        prefetches.update(used=planner.stats.used, late=planner.stats.late, wasted=planner.stats.wasted)
    return CachingReport(responses=dict(+responses), objects=dict(+objects), prefetches=dict(+prefetches))


def usable_layers(agent: AgentContext) -> dict[str, bool]:
    """Return whether each configured cache layer works in full."""
    layers = {}
    if agent.get(OBJECTS) is not None or any(one.service.cache.enabled for one in agent.path.clusters.values()):
        layers["l1"] = True
    for tier in agent.get(TIERS) or ():
        has_open_breaker = any(node.reads.state or node.writes.state for node in tier.client.node_pool.serving)
        layers[tier.name] = tier.available and not has_open_breaker
    return layers
