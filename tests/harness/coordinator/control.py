"""A coordinator's stream and agents' ends of it in one process, on real sockets."""

from collections.abc import Awaitable, Callable
from typing import Any

import uvloop

from agent.core.host_port import Place
from agent.fleet.control.client import ControlClient, Identity
from agent.fleet.control.core.lease import Timings
from agent.fleet.coordinator.fleet import AgentRecord, Fleet, Happening
from agent.fleet.coordinator.stream import AgentStream
from agent.runtime.log import Logger

KEY = bytes(range(32))
USUAL = Timings()
QUICK = Timings(0.1)
"""Leases last 350 ms; an agent is dead after 400 ms of silence."""


class Coordinator:
    """A replica; `happened` lists its fleet events, except reports."""

    def __init__(self, name: str = "head", timings: Timings = USUAL, keys: tuple[bytes, ...] = (KEY,)) -> None:
        self.fleet = Fleet(timings=timings, name=name)
        self.happened: list[tuple[Happening, str]] = []
        self.fleet.watch(self._note)
        self.stream = AgentStream(self.fleet, name, Logger("error"), lambda: keys)

    def _note(self, happening: Happening, record: AgentRecord) -> None:
        if happening != "reported":
            self.happened.append((happening, record.id))

    async def start(self, port: int = 0) -> Coordinator:
        await self.stream.start(("127.0.0.1", port))
        return self

    @property
    def place(self) -> Place:
        return self.stream.transport.place


def agent(name: str, *places: Place, keys: tuple[bytes, ...] = (KEY,), interval_s: float = 0.1, **more: Any) -> ControlClient:
    """An unstarted agent-side client."""
    identity = Identity(name, "eu", "a", "1.0", 1.0)
    return ControlClient(identity, lambda: places, lambda: interval_s, Logger("error"), lambda: keys, **more)


def run(work: Callable[[], Awaitable[None]]) -> None:
    """Run on the event loop that agents use."""

    async def whole() -> None:
        await work()

    uvloop.run(whole())
