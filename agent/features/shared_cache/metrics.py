"""Metrics for remote cache lookups, the peer cache and warm-up."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.cluster.peer_cache.service import PeerCache
    from agent.features.shared_cache.service import SharedCache

_PEER: Final = "pilotfish_peer_cache_"
_REMOTE_PREFIX: Final = "pilotfish_remote_cache_"

METRICS: Final[MetricDefinitions] = {
    _REMOTE_PREFIX + "lookup_seconds": (
        "histogram",
        ("service", "where"),
        "Remote cache lookup duration, by final source: `peer`, `l2`, `l3` or `upstream` (a miss)",
    ),
    _REMOTE_PREFIX + "received_bytes": ("counter", (), "Response bytes received from peers and tiers"),
    _REMOTE_PREFIX + "invalidated": ("counter", (), "Responses from peers and tiers discarded because of a purge"),
    _REMOTE_PREFIX + "malformed": ("counter", (), "Malformed responses from peers and tiers"),
    _REMOTE_PREFIX + "unavailable": ("counter", (), "Remote lookups whose peer or tier did not respond"),
    _REMOTE_PREFIX + "upstream_waits": ("counter", (), "Failed remote lookups that waited for an upstream slot (`tiers_down_max`)"),
    _REMOTE_PREFIX + "internal_errors": ("counter", (), "Remote lookups ended by an internal error"),
    _REMOTE_PREFIX + "writes": (
        "counter",
        ("tier", "outcome"),
        "Response writes to tiers, by outcome; tier `purge` counts purge timestamps",
    ),
    _REMOTE_PREFIX + "writes_dropped": ("counter", (), "Response writes to tiers dropped because the queue was full"),
    _REMOTE_PREFIX + "writes_queued": ("gauge", (), "Response writes queued for tiers"),
    _REMOTE_PREFIX + "purges_queued": ("gauge", (), "Purges not yet written to every tier"),
    _PEER + "requests": (
        "counter",
        ("kind", "outcome"),
        "Peer cache requests by outcome and kind: look, fill, offer, release, hottest",
    ),
    _PEER + "seconds": ("histogram", ("kind",), "Peer response time; for `fill`, this includes waiting for another agent's load"),
    _PEER + "bytes_received": ("counter", (), "Cached bytes received from peers"),
    _PEER + "bytes_sent": ("counter", (), "Cached bytes sent to peers"),
    _PEER + "responses": ("counter", ("outcome",), "Peer cache responses, including to local requests for keys that this agent owns"),
    _PEER + "leases": ("counter", (), "Fill leases granted as key owner"),
    _PEER + "leases_held": ("gauge", (), "Active fill leases on keys that this agent owns"),
    _PEER + "waiting": ("gauge", (), "Peer requests waiting for another agent's load"),
    _PEER + "members": ("gauge", ("space",), "Agents in the region that share a cache space, including this one"),
    _PEER + "breakers_open": ("gauge", (), "Peers with an open circuit breaker"),
    "pilotfish_warm_entries": ("gauge", (), "Entries fetched from peers during cache warming"),
    "pilotfish_warm_bytes": ("gauge", (), "Bytes fetched during cache warming"),
    "pilotfish_warm_seconds": ("gauge", (), "Duration of cache warming"),
}


def sharing_metrics(families: Families, sharing: "SharedCache") -> None:
    stats, remote = sharing.remote_cache.stats, sharing.remote_cache.remote
    for (service, where), waits in sorted(stats.searches.items()):
        families.add_histogram(_REMOTE_PREFIX + "lookup_seconds", (service, where), waits.cumulative(), waits.total)
    for name, value in (
        ("received_bytes", stats.bytes_in),
        ("invalidated", stats.void),
        ("malformed", stats.unreadable),
        ("unavailable", stats.down),
        ("upstream_waits", stats.cap_waits),
        ("internal_errors", stats.faults),
    ):
        families.add(_REMOTE_PREFIX + name, (), value)
    if remote is not None:
        for (tier, outcome), count in sorted(stats.written.items()):
            families.add(_REMOTE_PREFIX + "writes", (tier, outcome), count)
        families.add(_REMOTE_PREFIX + "writes_dropped", (), stats.write_drops)
        families.add(_REMOTE_PREFIX + "writes_queued", (), remote.writes_waiting)
        families.add(_REMOTE_PREFIX + "purges_queued", (), remote.purges_waiting)
    if sharing.fleet is not None:
        _fleet(families, sharing.fleet)
    warm = sharing.warm
    if warm is not None:
        for name, amount in (("entries", warm["things"]), ("bytes", warm["bytes"]), ("seconds", warm["seconds"])):
            families.add(f"pilotfish_warm_{name}", (), amount)


def _fleet(families: Families, fleet: "PeerCache") -> None:
    from agent.core.peer_cache.messages import KINDS, OUTCOMES

    stats, home = fleet.stats, fleet.key_owner
    for (kind, outcome), count in sorted(stats.requests.items()):
        families.add(_PEER + "requests", (KINDS[kind], outcome), count)
    for kind, histogram in sorted(stats.latency.items()):
        families.add_histogram(_PEER + "seconds", (KINDS[kind],), histogram.cumulative(), histogram.total)
    for code, count in sorted(home.answered.items()):
        families.add(_PEER + "responses", (OUTCOMES[code],), count)
    for space in sorted(fleet.spaces):
        families.add(_PEER + "members", (space,), len(fleet.others(space)) + 1)
    for name, value in (
        ("bytes_received", stats.bytes_in),
        ("bytes_sent", stats.bytes_out + home.bytes_out),
        ("leases", home.granted),
        ("leases_held", len(home.leases)),
        ("waiting", home.leases.waiting),
        ("breakers_open", len(fleet.channel.states())),
    ):
        families.add(_PEER + name, (), value)
