"""Converts cluster members to JSON values for the admin API and its page."""

from msgspec import Struct

from agent.cluster.gossip.facts import HEALTH_LEVELS, CacheUse, EndpointFact, EndpointReports, Fact, Health, HotKeys, Load, RoundTrips
from agent.cluster.identity import Profile, decode_profile
from agent.cluster.status import Announcement, GatewayMember, HealthStatus, LoadStatus, MemberDetails
from agent.cluster.swim.members import place_of
from agent.cluster.swim.messages import STATE_NAMES, NodeState
from agent.core.host_port import join_address
from agent.core.statuses import BreakerState

BREAKERS: tuple[BreakerState, ...] = ("closed", "open", "half-open")


class Row(Struct, frozen=True):
    """A member. `rtt_ms` is smoothed, or 0 if unmeasured. `since_s` is how long this agent has seen it in this state."""

    name: str
    address: str
    state: str
    incarnation: int
    since_s: float
    rtt_ms: float
    profile: Profile
    versions: tuple[int, ...]

    @property
    def region(self) -> str:
        return self.profile.region

    @property
    def zone(self) -> str:
        return self.profile.zone


def row(node: NodeState, since_s: float, rtt_s: float) -> Row:
    return Row(
        node.name,
        join_address(*place_of(node.address, node.port)),
        STATE_NAMES[node.state],
        node.incarnation,
        round(since_s, 1),
        round(rtt_s * 1000, 3),
        decode_profile(node.meta),
        node.versions,
    )


def row_json(row: Row) -> GatewayMember:
    """Convert a gateway's row to JSON."""
    return {
        "name": row.name,
        "address": row.address,
        "region": row.region,
        "state": row.state,
        "since_s": row.since_s,
        "rtt_ms": row.rtt_ms or None,
    }


def member_json(row: Row, facts: dict[str, Fact]) -> MemberDetails:
    health, load, cache, peers, hot = (facts.get(key) for key in ("health", "load", "cache", "peers", "hot"))
    profile = row.profile
    return {
        "name": row.name,
        "address": row.address,
        "region": row.region,
        "zone": row.zone,
        "state": row.state,
        "since_s": row.since_s,
        "incarnation": row.incarnation,
        "rtt_ms": row.rtt_ms or None,
        "roles": list(profile.roles),
        "admin": profile.admin,
        "tags": profile.tags,
        "versions": {"agent": profile.version, "gossip": profile.gossip, "protocol": row.versions[2], "delegate": row.versions[5]},
        "health": health_json(health) if isinstance(health, Health) else None,
        "load": _load(load) if isinstance(load, Load) else None,
        "cache": (
            {"entries": cache.entries, "bytes": cache.size_bytes, "hits": cache.hits, "asked": cache.asked}
            if isinstance(cache, CacheUse)
            else None
        ),
        "hot": {"keys": hot.keys, "bits": len(hot.bits) * 8} if isinstance(hot, HotKeys) else None,
        "peers_ms": {name: round(s * 1000, 3) for name, s in peers.seconds.items()} if isinstance(peers, RoundTrips) else None,
        "announced": [_announced(fact) for _, fact in sorted(facts.items(), key=lambda item: item[0]) if isinstance(fact, EndpointFact)],
        "judgements": [
            {"service": key.partition(":")[2], "address": address, "breaker": BREAKERS[state.breaker], "ejected": state.ejected}
            for key, fact in sorted(facts.items(), key=lambda item: item[0])
            if isinstance(fact, EndpointReports)
            for address, state in sorted(fact.endpoints.items())
        ],
    }


def health_json(health: Health) -> HealthStatus:
    return {"level": HEALTH_LEVELS[health.level], "reason": health.reason}


def _load(load: Load) -> LoadStatus:
    return {
        "cpu": load.cpu,
        "memory": load.memory,
        "loop_lag_s": load.loop_lag,
        "in_flight": load.in_flight,
        "queue": load.queue,
        "ai": load.ai,
        "latency": {
            service: {"p50_ms": round(each.p50 * 1000, 3), "p99_ms": round(each.p99 * 1000, 3)} for service, each in load.latency.items()
        },
    }


def _announced(fact: EndpointFact) -> Announcement:
    address = join_address(fact.address, fact.port)
    return {"service": fact.service, "address": address, "weight": fact.weight, "healthy": fact.healthy, "tags": fact.tags}
