"""Metrics for remote cache lookups, the peer cache and warm-up."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cache.peers.service import PeerCache
    from agent.features.shared_cache.service import SharedCache
    from agent.proxy.remote_cache.purges import ResponsePurges
    from agent.proxy.remote_cache.stats import RemoteCacheStats
    from agent.proxy.remote_cache.tiers import ResponseTiers


METRICS: Final[MetricDefinitions] = {}
_LOOKUPS: MetricSource[RemoteCacheStats] = MetricSource(METRICS)
_WRITES: MetricSource[RemoteCacheStats] = MetricSource(METRICS)
_PURGES: MetricSource[ResponsePurges] = MetricSource(METRICS)
_TIERS: MetricSource[ResponseTiers] = MetricSource(METRICS)
_PEERS: MetricSource[PeerCache] = MetricSource(METRICS)
_WARM_UP: MetricSource[Mapping[str, Any]] = MetricSource(METRICS)

_LOOKUPS.histogram(
    "pilotfish_remote_cache_lookup_seconds",
    "Remote cache lookup duration, by final source: `peer`, `l2`, `l3` or `upstream` (a miss)",
    lambda stats: sorted(stats.searches.items()),
    by=("service", "where"),
)
_LOOKUPS.counter("pilotfish_remote_cache_received_bytes", "Response bytes received from peers and tiers", lambda stats: stats.bytes_in)
_LOOKUPS.counter(
    "pilotfish_remote_cache_invalidated", "Responses from peers and tiers discarded because of a purge", lambda stats: stats.void
)
_LOOKUPS.counter("pilotfish_remote_cache_malformed", "Malformed responses from peers and tiers", lambda stats: stats.unreadable)
_LOOKUPS.counter("pilotfish_remote_cache_unavailable", "Remote lookups whose peer or tier did not respond", lambda stats: stats.down)
_LOOKUPS.counter(
    "pilotfish_remote_cache_upstream_waits",
    "Failed remote lookups that waited for an upstream slot (`tiers_down_max`)",
    lambda stats: stats.cap_waits,
)
_LOOKUPS.counter("pilotfish_remote_cache_internal_errors", "Remote lookups ended by an internal error", lambda stats: stats.faults)
_WRITES.counter(
    "pilotfish_remote_cache_writes",
    "Response writes to tiers, by outcome; tier `purge` counts purge timestamps",
    lambda stats: sorted(stats.written.items()),
    by=("tier", "outcome"),
)
_WRITES.counter(
    "pilotfish_remote_cache_writes_dropped", "Response writes to tiers dropped because the queue was full", lambda stats: stats.write_drops
)
_TIERS.gauge("pilotfish_remote_cache_writes_queued", "Response writes queued for tiers", lambda remote: remote.writes_waiting)
_PURGES.gauge("pilotfish_remote_cache_purges_queued", "Purges not yet written to every tier", len)
_PEERS.counter(
    "pilotfish_peer_cache_requests",
    "Peer cache requests by outcome and kind: look, fill, offer, release, hottest, witness, copy",
    lambda peers: [((_kind_name(kind), outcome), count) for (kind, outcome), count in sorted(peers.stats.requests.items())],
    by=("kind", "outcome"),
)
_PEERS.histogram(
    "pilotfish_peer_cache_seconds",
    "Peer response time; for `fill`, this includes waiting for another agent's load",
    lambda peers: [(_kind_name(kind), histogram) for kind, histogram in sorted(peers.stats.latency.items())],
    by="kind",
)
_PEERS.counter("pilotfish_peer_cache_bytes_received", "Cached bytes received from peers", lambda peers: peers.stats.bytes_in)
_PEERS.counter(
    "pilotfish_peer_cache_bytes_sent", "Cached bytes sent to peers", lambda peers: peers.stats.bytes_out + peers.key_owner.bytes_out
)
_PEERS.counter(
    "pilotfish_peer_cache_responses",
    "Peer cache responses, including to local requests for keys that this agent owns",
    lambda peers: [(_outcome_name(code), count) for code, count in sorted(peers.key_owner.answered.items())],
    by="outcome",
)
_PEERS.counter("pilotfish_peer_cache_leases", "Fill leases granted as key owner", lambda peers: peers.key_owner.granted)
_PEERS.gauge(
    "pilotfish_peer_cache_leases_held", "Active fill leases on keys that this agent owns", lambda peers: len(peers.key_owner.leases)
)
_PEERS.gauge("pilotfish_peer_cache_waiting", "Peer requests waiting for another agent's load", lambda peers: peers.key_owner.leases.waiting)
_PEERS.gauge(
    "pilotfish_peer_cache_members",
    "Agents in the region that share a cache space, including this one",
    lambda peers: {space: len(peers.others(space)) + 1 for space in sorted(peers.spaces)},
    by="space",
)
_PEERS.gauge("pilotfish_peer_cache_breakers_open", "Peers with an open circuit breaker", lambda peers: len(peers.channel.states()))
_WARM_UP.gauge("pilotfish_warm_entries", "Entries fetched from peers during cache warming", lambda warm: warm["entries"])
_WARM_UP.gauge("pilotfish_warm_bytes", "Bytes fetched during cache warming", lambda warm: warm["bytes"])
_WARM_UP.gauge("pilotfish_warm_seconds", "Duration of cache warming", lambda warm: warm["seconds"])


def _kind_name(kind: int) -> str:
    from agent.cache.peers.core.messages import KINDS  # not loaded without a peer cache

    return KINDS[kind]


def _outcome_name(code: int) -> str:
    from agent.cache.peers.core.messages import OUTCOMES

    return OUTCOMES[code]


def sharing_metrics(families: Families, sharing: SharedCache) -> None:
    stats, remote = sharing.remote_cache.stats, sharing.remote_cache.remote
    _LOOKUPS.collect(families, stats)
    if remote is not None:
        _WRITES.collect(families, stats)
        _TIERS.collect(families, remote)
        _PURGES.collect(families, sharing.remote_cache.purges)
    if sharing.fleet is not None:
        _PEERS.collect(families, sharing.fleet)
    if sharing.warm is not None:
        _WARM_UP.collect(families, sharing.warm)
