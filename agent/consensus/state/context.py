"""The services that every state API handler receives."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from agent.consensus.machine.machine import Machine
from agent.consensus.machine.ticks import LAG_MS_MAX
from agent.consensus.state.lease_owners import LeaseOwners
from agent.consensus.state.reads import Reads
from agent.consensus.state.remote_reads import RemoteReads
from agent.consensus.state.service import Service
from agent.consensus.state.stats import StateStats
from agent.consensus.state.waits import Topics, Waits
from agent.consensus.state.watch_hub import Hub, RemoteWatchHub, WatchHub
from agent.consensus.state.writes import Writes
from agent.runtime.api.server import ApiServer

POLL_S: Final = 0.25
INTERRUPTED: Final = {"error": "no_leader", "detail": "this agent has lost its leader: changes may be missing until it has one again"}

Listener = Callable[[bool], None]
"""Called with True when a lasting outage begins, and with False when it ends."""


class Outages:
    """Tells open watches and observers when this agent has lost its leader, since they would otherwise look merely quiet."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._listeners: dict[Listener, bool] = {}
        """What each listener was last told."""
        self._is_settled = True
        """Whether every listener knows that there is no outage."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, listener: Listener) -> None:
        self._listeners[listener] = False
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._poll)

    def drop(self, listener: Listener) -> None:
        self._listeners.pop(listener, None)

    def _poll(self) -> None:
        self._timer = self._loop.call_later(POLL_S, self._poll) if self._listeners else None
        is_out = self._service.has_lost_leader
        if self._is_settled and not is_out:
            return
        self._is_settled = not is_out
        for listener in [listener for listener, was_out in self._listeners.items() if was_out != is_out]:
            if listener in self._listeners:
                self._listeners[listener] = is_out
                listener(is_out)


class MachineClock:
    """Estimates machine time between commands, so that the time left on a lease counts down. Nothing expires by this estimate."""

    def __init__(self) -> None:
        self._time_ms = -1
        self._applied_at = 0.0

    def on_applied(self, machine: Machine) -> None:
        if machine.time_ms != self._time_ms:
            self._time_ms, self._applied_at = machine.time_ms, time.monotonic()

    def left_s(self, machine: Machine, expires_ms: int) -> float:
        """A leader would have committed its time after `LAG_MS_MAX`. Without one, time stands still."""
        elapsed_ms = int((time.monotonic() - self._applied_at) * 1000) if machine.time_ms == self._time_ms else 0
        return max(expires_ms - machine.time_ms - min(elapsed_ms, LAG_MS_MAX), 0) / 1000


class StateContext:
    """`reads`, `hub` and `waits` work alike with and without a local replica."""

    def __init__(self, service: Service, server: ApiServer, agent_id: str) -> None:
        self.service = service
        self.server = server
        self.config = server.config
        self.agent_id = agent_id
        self.loop = asyncio.get_running_loop()
        self.wheel = server.wheel
        self.stats = StateStats()
        self.clock = MachineClock()
        self.remote_reads = RemoteReads(service)
        self.reads = Reads(service, self.remote_reads)
        self.writes = Writes(service, self.stats)
        self.owners = LeaseOwners(service)
        self.local_hub = WatchHub(service, self.stats)
        self.hub: Hub = RemoteWatchHub(self.remote_reads, self.stats) if service.client_only else self.local_hub
        self.topics = Topics()
        self.waits = Waits(service, self.topics, self.remote_reads)
        self.outages = Outages(service)

    @property
    def has_room_for_watch(self) -> bool:
        return self.stats.watches < self.config.watches_max
