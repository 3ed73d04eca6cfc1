"""Queries and commands about individual members: ping, load, hot keys and removal."""

import time
from typing import Final

from agent.cluster.gossip.bloom import may_hold
from agent.cluster.gossip.facts import HotKeys, HotObjects, Load
from agent.cluster.state import ClusterState
from agent.cluster.swim.io import Remove
from agent.cluster.swim.members import place_of
from agent.cluster.swim.messages import DEAD
from agent.cluster.swim.serf import leave_intent
from agent.cluster.wan_rpc import decode_json
from agent.core.host_port import Place

PING_WAIT_S: Final = 2.0


def holders(cluster: ClusterState, keys: tuple[bytes, ...]) -> tuple[list[str], int]:
    """Return the live members whose hot key filter matches any key (0.8% false positives), and how many publish a filter."""
    found: list[str] = []
    publishers = 0
    for name in sorted(cluster.peers.live):
        hot = cluster.fact_of(name, "hot")
        if isinstance(hot, HotKeys):
            publishers += 1
            if any(may_hold(hot, key) for key in keys):
                found.append(name)
    return found, publishers


def hot_object_rates(cluster: ClusterState) -> list[dict[bytes, float]]:
    """Return each live peer's request rates for its hottest objects."""
    facts = (cluster.fact_of(name, "asked") for name in cluster.peers.live)
    return [fact.rates for fact in facts if isinstance(fact, HotObjects)]


def live_places(cluster: ClusterState) -> list[Place]:
    """Return the addresses of alive and suspect members."""
    return [place_of(node.address, node.port) for node in cluster.swim.members() if node.state < DEAD]


def knows_members(cluster: ClusterState) -> bool:
    """Whether every live member's gossiped state has arrived or, without one, the first search for members has ended."""
    if cluster.peers.live:
        return all(cluster.fact_of(name, "health") is not None for name in cluster.peers.live)
    sources = cluster.discovery.source_status.values()
    return all(source.answers or source.failures for source in sources) and cluster.joiner.has_tried_all()


def remove(cluster: ClusterState, name: str) -> None:
    """Mark a dead member as having left. Raises LookupError if it is unknown, or ValueError if it is alive."""
    node = cluster.swim.member(name)
    if node is None or not cluster.running:
        raise LookupError(f"no member is called {name}")
    if node.state < DEAD:
        raise ValueError(f"{name} is alive: run `pilotfish cluster leave` on that agent")
    cluster.driver.feed(leave_intent(name, int(time.time())))  # for members of another program
    cluster.driver.feed(Remove(name))


async def ping(cluster: ClusterState, name: str) -> float:
    """Return the round-trip time to a member in seconds. Raises LookupError if it is unknown, or TimeoutError."""
    node = cluster.swim.member(name)
    if node is None or not cluster.running:
        raise LookupError(f"no member is called {name}")
    if name == cluster.name:
        return 0.0
    if name not in cluster.peers.live and node.state < DEAD and cluster.swim.rtt_s(name) > 0.0:
        return cluster.swim.rtt_s(name)  # not a Pilotfish agent, so use the probe measurement
    began = time.monotonic()
    responses = await cluster.rpc.request((name,), cluster.stamps.now(), "echo", (), PING_WAIT_S)
    if name not in responses:
        raise TimeoutError(f"{name} has not answered within {PING_WAIT_S:g} s")
    return time.monotonic() - began


async def load_of(cluster: ClusterState, name: str, wait_s: float) -> Load:
    """Query a member's current load. Raises TimeoutError, or ValueError for a malformed response."""
    responses = await cluster.rpc.request((name,), cluster.stamps.now(), "load", (), wait_s) if cluster.running else {}
    if name not in responses:
        raise TimeoutError(f"{name} has not answered within {wait_s:g} s")
    return decode_json("".join(responses[name].values[:1]), Load)
