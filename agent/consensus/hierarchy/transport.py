"""Connections to agents in other regions, and the choice of which one receives a region's messages.

Only a region's representative dials; responses use the same connection. Messages go to the agent last heard from, else to the leader
known from gossip, else to any connected agent.
"""

from collections.abc import Callable, Mapping
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from agent.cluster.gossip.facts import RegionEndpoint
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import REPLICA, SERVICE, Frame

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

DIALLED_MAX: Final = 3
"""Connections kept per region."""
Regions = Mapping[str, Mapping[str, RegionEndpoint]]


def peer_name(name: str, region: str) -> str:
    """Qualify an agent's name with its region."""
    return f"{name}.{region}"


def region_of(peer: str) -> str:
    return peer.rpartition(".")[2]


class RegionTransport:
    """Delivers incoming traffic to `on_replica(region, frame)` and `on_service(peer, payload)`.

    `on_lost(region, peer)` reports that recent messages to that agent were lost.
    """

    def __init__(
        self,
        cluster: str,
        name: str,
        region: str,
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None,
    ) -> None:
        self.region = region
        self.on_replica: Callable[[str, Frame], None] = lambda region, frame: None
        self.on_service: Callable[[str, bytes], None] = lambda peer, payload: None
        self.on_lost: Callable[[str, str], None] = lambda region, peer: None
        self.wire_group = ""
        """Identifies the global group. Frames of other groups are dropped, as are all frames while this is empty."""
        random = Random(SystemRandom().getrandbits(64))
        self.transport = PeerTransport(
            f"{cluster}.global", peer_name(name, region), self._on_frames, self._on_unreachable, log, random, keys, tls
        )
        self._endpoints: Regions = {}
        self._heard: dict[str, str] = {}
        """The agent that last sent a Raft message, by region."""
        self.foreign_frames = 0
        """Frames from another group or from this region."""
        self.unsent: dict[str, int] = {}
        """Frames dropped for lack of a route, by region."""

    # -- connections

    def poll(self, endpoints: Regions, *, dial: bool) -> None:
        """Update the other regions' endpoints and, with `dial`, keep connections to a few in each."""
        self._endpoints = endpoints
        wanted: dict[str, Place] = {}
        if dial:
            for region, agents in endpoints.items():
                rows = sorted(agents.values(), key=lambda endpoint: (not endpoint.leads, endpoint.name))
                for endpoint in [row for row in rows if row.port][:DIALLED_MAX]:
                    wanted[peer_name(endpoint.name, region)] = (endpoint.address, endpoint.port)
        self.transport.want(wanted)
        self.transport.recheck()

    def peer_for(self, region: str) -> str:
        """Return the connected agent to use for a region, or an empty string."""
        connected = self.transport.connected
        last_sender = self._heard.get(region, "")
        if last_sender and connected(last_sender):
            return last_sender
        rows = sorted(self._endpoints.get(region, {}).values(), key=lambda endpoint: (not endpoint.leads, endpoint.name))
        return next((name for name in (peer_name(row.name, region) for row in rows) if connected(name)), "")

    # -- out

    def send(self, region: str, sender: int, to: int, payload: bytes, *, is_urgent: bool) -> bool:
        """Send a Raft message to a region. Return False if there is no route."""
        peer = self.peer_for(region)
        if not peer or not self.wire_group:
            self.unsent[region] = self.unsent.get(region, 0) + 1
            return False
        return self.transport.send(peer, Frame(self.wire_group, REPLICA, sender, to, payload), is_urgent)

    def send_message(self, peer: str, payload: bytes) -> bool:
        """Send a service message to an agent."""
        if not self.wire_group or not self.transport.connected(peer):
            return False
        return self.transport.send(peer, Frame(self.wire_group, SERVICE, 0, 0, payload))

    # -- in

    def _on_frames(self, peer: str, frames: list[Frame]) -> None:
        region = region_of(peer)
        for frame in frames:
            if frame.group != self.wire_group or not frame.group or region == self.region:
                self.foreign_frames += 1
            elif frame.channel == REPLICA:
                self._heard[region] = peer
                self.on_replica(region, frame)
            elif frame.channel == SERVICE:
                self.on_service(peer, frame.payload)

    def _on_unreachable(self, peer: str) -> None:
        region = region_of(peer)
        if self._heard.get(region) == peer:
            del self._heard[region]
        self.on_lost(region, peer)
