"""Collects the cluster's counters for metrics and the admin API."""

from agent.cluster.state import ClusterState
from agent.cluster.swim.messages import ALIVE, DEAD, LEFT, STATE_NAMES, SUSPECT


class ClusterStats:
    """Reads counters from the components that own them."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        self.marked_stale = 0
        """Times that the cache was marked stale because invalidations were lost."""
        self.bad_frames = 0
        self.faults = 0
        """Unexpected exceptions outside the protocol cores."""

    def states(self) -> dict[str, int]:
        """Count members by state, including this one."""
        found = {STATE_NAMES[state]: 0 for state in (ALIVE, SUSPECT, DEAD, LEFT)}
        for node in self._cluster.swim.members():
            found[STATE_NAMES[node.state]] += 1
        return found

    def round_trips(self) -> list[float]:
        """Return the sorted, smoothed round-trip times to live members, in seconds."""
        swim = self._cluster.swim
        return sorted(rtt for node in swim.members() if node.state < DEAD and (rtt := swim.rtt_s(node.name)) > 0.0)

    def dropped(self) -> dict[str, int]:
        """Count dropped packets and streams by reason."""
        cluster = self._cluster
        return {
            **cluster.driver.links.dropped,
            "shed": cluster.throttle.shed,
            "bad_frame": self.bad_frames,
            "bad_ask": cluster.rpc.refused,
            "unreadable": cluster.gossiper.core.unreadable + cluster.peers.unreadable,
        }

    def gossip(self) -> dict[str, float]:
        """Traffic, probes, queues, clocks."""
        cluster = self._cluster
        links, counters = cluster.driver.links, cluster.swim.counters
        queued_members, queued_users = cluster.swim.queued
        streams_in, streams_out = cluster.driver.streams.open_now
        return {
            "packets_in": links.packets_in,
            "packets_out": links.packets_out,
            "bytes_in": links.bytes_in,
            "bytes_out": links.bytes_out,
            "streams_in": links.streams_in,
            "streams_out": links.streams_out,
            "stream_failures": links.stream_failures,
            "foreign": links.foreign,
            "dropped": sum(self.dropped().values()),
            "probes": counters.probes,
            "probes_failed": counters.probes_failed,
            "suspicions": counters.suspicions,
            "refutations": counters.refutations,
            "lag_s": round(counters.lag_s, 3),
            "throttled_share": round(cluster.local_health.throttled_share, 3),
            "queued_members": queued_members,
            "queued_users": queued_users,
            "waiting_packets": cluster.throttle.waiting,
            "open_streams_in": streams_in,
            "open_streams_out": streams_out,
            "clock_skew_s": cluster.stamps.skew_s,
            "clocks_refused": cluster.stamps.clock.rejected,
            "origins": len(self._cluster.gossiper.core.invalidations.streams),
            "nodes": len(cluster.gossiper.core.nodes.by_name),
            "faults": links.faults + cluster.gossiper.faults + cluster.events.faults + self.faults,
        }

    def invalidations(self) -> dict[str, float]:
        """Return counters for local and remote invalidations."""
        core = self._cluster.gossiper.core.invalidations
        return {
            "issued": core.own.highest,
            "applied": core.applied,
            "duplicates": core.duplicates,
            "asked": core.repairs.asked,
            "repaired": core.repairs.repaired,
            "lost": core.repairs.lost,
            "pruned": core.departed.count,
            "marked_stale": self.marked_stale,
        }
