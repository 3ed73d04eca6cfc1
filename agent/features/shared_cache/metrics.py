"""Metrics for remote cache lookups, the peer cache and warm-up."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.cluster.peer_cache.service import PeerCache
    from agent.features.shared_cache.service import SharedCache

_PEER: Final = "pilotfish_peer_cache_"
_BEYOND: Final = "pilotfish_cache_beyond_"

METRICS: Final[MetricDefinitions] = {
    _BEYOND + "seconds": (
        "histogram",
        ("service", "where"),
        "Searches for responses that are not stored here, by where they ended: `peer`, `l2`, `l3`, or `upstream`, which is asked then",
    ),
    _BEYOND + "bytes": ("counter", (), "Octets of responses that peers and tiers gave"),
    _BEYOND + "void": ("counter", (), "Responses of peers and tiers that were not used, since a purge means them"),
    _BEYOND + "unreadable": ("counter", (), "Octets of peers and tiers that are no response"),
    _BEYOND + "down": ("counter", (), "Searches whose peer or tier did not answer"),
    _BEYOND + "cap_waits": ("counter", (), "Of them, those that waited for a place at the upstream (`tiers_down_max`)"),
    _BEYOND + "faults": ("counter", (), "Searches that a fault of the agent's own ended"),
    _BEYOND + "writes": (
        "counter",
        ("tier", "outcome"),
        "Responses written to tiers, by outcome or why not; tier `purge`: clocks of purges",
    ),
    _BEYOND + "writes_dropped": ("counter", (), "Responses not written to tiers, since too many waited"),
    _BEYOND + "writes_waiting": ("gauge", (), "Responses that wait to be written to tiers"),
    _BEYOND + "purges_waiting": ("gauge", (), "Purges that are not in every tier yet"),
    _PEER + "asks": (
        "counter",
        ("kind", "outcome"),
        "Questions to peers, by outcome or why there was no answer; kind: look, fill, offer, release, hottest",
    ),
    _PEER + "seconds": ("histogram", ("kind",), "How long answers of peers took; of `fill`, with what it waited for another's load"),
    _PEER + "bytes_received": ("counter", (), "Octets of cached things that peers gave"),
    _PEER + "bytes_sent": ("counter", (), "Octets of cached things given to peers"),
    _PEER + "answers": ("counter", ("outcome",), "Answers to peers' questions, and to our own where we are home to the key"),
    _PEER + "leases": ("counter", (), "Leave to load a key that was given as its home"),
    _PEER + "leases_held": ("gauge", (), "Keys that are being loaded, of those that we are home to"),
    _PEER + "waiting": ("gauge", (), "Questions that wait for what another loads"),
    _PEER + "members": ("gauge", ("space",), "Agents of the region that share a space, this one among them"),
    _PEER + "breakers_open": ("gauge", (), "Peers that are not asked for now"),
    "pilotfish_warm_things": ("gauge", (), "What was fetched from peers before the agent was ready"),
    "pilotfish_warm_bytes": ("gauge", (), "Octets of it"),
    "pilotfish_warm_seconds": ("gauge", (), "How long that took"),
}


def sharing_metrics(families: Families, sharing: "SharedCache") -> None:
    figures, remote = sharing.beyond.figures, sharing.beyond.remote
    for (service, where), waits in sorted(figures.searches.items()):
        families.add_histogram(_BEYOND + "seconds", (service, where), waits.cumulative(), waits.total)
    for name, value in (
        ("bytes", figures.bytes_in),
        ("void", figures.void),
        ("unreadable", figures.unreadable),
        ("down", figures.down),
        ("cap_waits", figures.cap_waits),
        ("faults", figures.faults),
    ):
        families.add(_BEYOND + name, (), value)
    if remote is not None:
        for (tier, outcome), count in sorted(figures.written.items()):
            families.add(_BEYOND + "writes", (tier, outcome), count)
        families.add(_BEYOND + "writes_dropped", (), figures.write_drops)
        families.add(_BEYOND + "writes_waiting", (), remote.writes_waiting)
        families.add(_BEYOND + "purges_waiting", (), remote.purges_waiting)
    if sharing.fleet is not None:
        _fleet(families, sharing.fleet)
    warm = sharing.warm
    if warm is not None:
        for name in ("things", "bytes", "seconds"):
            families.add(f"pilotfish_warm_{name}", (), warm[name])


def _fleet(families: Families, fleet: "PeerCache") -> None:
    from agent.core.peer_cache.messages import KINDS, OUTCOMES

    figures, home = fleet.figures, fleet.home
    for (kind, outcome), count in sorted(figures.asks.items()):
        families.add(_PEER + "asks", (KINDS[kind], outcome), count)
    for kind, histogram in sorted(figures.latency.items()):
        families.add_histogram(_PEER + "seconds", (KINDS[kind],), histogram.cumulative(), histogram.total)
    for code, count in sorted(home.answered.items()):
        families.add(_PEER + "answers", (OUTCOMES[code],), count)
    for space in sorted(fleet.spaces):
        families.add(_PEER + "members", (space,), len(fleet.others(space)) + 1)
    for name, value in (
        ("bytes_received", figures.bytes_in),
        ("bytes_sent", figures.bytes_out + home.bytes_out),
        ("leases", home.granted),
        ("leases_held", len(home.leases)),
        ("waiting", home.leases.waiting),
        ("breakers_open", len(fleet.channel.states())),
    ):
        families.add(_PEER + name, (), value)
