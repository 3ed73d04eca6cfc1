"""The server side of the agent control stream: carries messages between agents and the fleet registry."""

import asyncio
import traceback
from collections.abc import Callable
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from agent.core import releases
from agent.core.host_port import Place
from agent.fleet.control.core.messages import LABEL, Unreadable, from_agent
from agent.fleet.coordinator.fleet import Fleet
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport, no_keys
from agent.runtime.peers.wire import SERVICE, Frame, PeerError

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

CHECKS_PER_HEARTBEAT: Final = 4
"""Liveness checks per heartbeat interval."""
UNPROVED_MAX: Final = 1024
"""Maximum connections that have not authenticated yet."""
BACKLOG: Final = 4096
"""Listen backlog. It is large because all agents reconnect at once after a restart."""
RECHECKS_S: Final = 5.0
"""How often connections are checked for removed keys."""


class AgentStream:
    """The listener for agents. It runs on every replica; followers redirect agents to the leader."""

    def __init__(
        self,
        fleet: Fleet,
        name: str,
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]] = no_keys,
        tls: MutualTls | None = None,
    ) -> None:
        self._fleet = fleet
        self._log = log
        self._loop = asyncio.get_running_loop()
        rng = Random(SystemRandom().getrandbits(64))
        # The handshake refuses a peer with its own name, and the agent in this process may report here too.
        self.transport = PeerTransport(LABEL, f"{name[:48]}/coordinator", self._on_frames, fleet.on_gone, log, rng, keys, tls)
        self.transport.incoming_max = fleet.agents_max
        self.transport.unproved_max = UNPROVED_MAX
        self.transport.backlog = BACKLOG
        self.address = ""
        """The address advertised to agents and other replicas."""
        self.announce: Callable[[bool], None] = lambda leads: None
        """Called periodically with whether this replica leads."""
        self._timer: asyncio.TimerHandle | None = None
        self._rechecked_at = 0.0
        self._watch: asyncio.Task[None] | None = None
        fleet.send_to_agent = fleet.topics.send_to_agent = self._send
        fleet.topics.waiting = self.transport.waiting_bytes
        fleet.topics.defer = self._loop.call_soon
        fleet.fault = self._fault
        fleet.on_unsupported = self._log_unsupported

    async def start(self, place: Place) -> None:
        """Start listening. Raises OSError if the address is in use."""
        await self.transport.start(place)
        if self.transport.tls is not None:
            self._watch = self._loop.create_task(self.transport.tls.watch(self._log))
        self.address = self.address or f"{self.transport.place[0]}:{self.transport.place[1]}"
        self._timer = self._loop.call_later(self._fleet.timings.beat_s / CHECKS_PER_HEARTBEAT, self._tick)

    async def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._watch is not None:
            self._watch.cancel()
        await self.transport.stop()

    def _tick(self) -> None:
        self._timer = self._loop.call_later(self._fleet.timings.beat_s / CHECKS_PER_HEARTBEAT, self._tick)
        try:
            self._fleet.poll()
            if self._loop.time() - self._rechecked_at > RECHECKS_S:
                self._rechecked_at = self._loop.time()
                self.transport.recheck()
            self.announce(self._fleet.term > 0)
        except Exception:
            self._fault("look")

    def _fault(self, where: str) -> None:
        self._log.error("coordinator_fault", where=where, text=traceback.format_exc(limit=-4))

    def _log_unsupported(self, agent: str, version: str) -> None:
        self._log.warning("agent_refused", agent=agent, text=releases.refusal(agent, version))

    def _send(self, agent: str, data: bytes) -> bool:
        return self.transport.send(agent, Frame("", SERVICE, 0, 0, data))

    def _on_frames(self, agent: str, frames: list[Frame]) -> None:
        for frame in frames:
            try:
                self._fleet.on_message(agent, from_agent(frame.payload), len(frame.payload))
            except Unreadable as error:
                raise PeerError("malformed", f"malformed message from agent: {error}") from None
