"""Queries and commands about individual members: ping, load, hot keys and removal."""

import time
from typing import Final

from agent.cluster.state import ClusterState
from agent.cluster.wan_rpc import heard
from agent.core.gossip.bloom import may_hold
from agent.core.gossip.facts import HotKeys, HotObjects, Load
from agent.core.swim.io import Remove
from agent.core.swim.members import place_of
from agent.core.swim.messages import DEAD, Place
from agent.core.swim.serf import leave_intent

PING_WAIT_S: Final = 2.0


def holders(cluster: ClusterState, keys: tuple[bytes, ...]) -> tuple[list[str], int]:
    """The live members whose digest of hot keys has one of these (0.8 % of the others seem to), and how many have a digest at all."""
    found: list[str] = []
    told = 0
    for name in sorted(cluster.peers.live):
        hot = cluster.fact_of(name, "hot")
        if isinstance(hot, HotKeys):
            told += 1
            if any(may_hold(hot, key) for key in keys):
                found.append(name)
    return found, told


def objects_asked(cluster: ClusterState) -> list[dict[bytes, float]]:
    """What each other live member says of the objects that it is asked for most."""
    facts = (cluster.fact_of(name, "asked") for name in cluster.peers.live)
    return [fact.rates for fact in facts if isinstance(fact, HotObjects)]


def live_places(cluster: ClusterState) -> list[Place]:
    """Where members are that are not known to be dead."""
    return [place_of(node.address, node.port) for node in cluster.swim.members() if node.state < DEAD]


def remove(cluster: ClusterState, name: str) -> None:
    """A member that is dead does not come back. LookupError: no such member. ValueError: it is not dead."""
    node = cluster.swim.member(name)
    if node is None or not cluster.running:
        raise LookupError(f"no member is called {name}")
    if node.state < DEAD:
        raise ValueError(f"{name} is alive: run `pilotfish cluster leave` on that agent")
    cluster.driver.feed(leave_intent(name, int(time.time())))  # for members of another program
    cluster.driver.feed(Remove(name))


async def ping(cluster: ClusterState, name: str) -> float:
    """Seconds to a member and back. LookupError: no such member. TimeoutError: no answer."""
    node = cluster.swim.member(name)
    if node is None or not cluster.running:
        raise LookupError(f"no member is called {name}")
    if name == cluster.name:
        return 0.0
    if name not in cluster.peers.live and node.state < DEAD and cluster.swim.rtt_s(name) > 0.0:
        return cluster.swim.rtt_s(name)  # a member of another program: what probing measured
    began = time.monotonic()
    answers = await cluster.rpc.ask((name,), cluster.stamps.now(), "echo", (), PING_WAIT_S)
    if name not in answers:
        raise TimeoutError(f"{name} has not answered within {PING_WAIT_S:g} s")
    return time.monotonic() - began


async def load_of(cluster: ClusterState, name: str, wait_s: float) -> Load:
    """How busy a member is now. TimeoutError: no answer. ValueError: none that can be read."""
    answers = await cluster.rpc.ask((name,), cluster.stamps.now(), "load", (), wait_s) if cluster.running else {}
    if name not in answers:
        raise TimeoutError(f"{name} has not answered within {wait_s:g} s")
    return heard("".join(answers[name].values[:1]), Load)
