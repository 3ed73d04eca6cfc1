"""During a rolling change of `coordinator.agents.heartbeat`, a lease based on the longer value outlives its leader."""

import asyncio
import time

from agent.fleet.control.core.lease import Timings
from agent.fleet.control.core.messages import VERSION, FromCoordinator, Heartbeat, HeartbeatAck, Register, from_coordinator
from agent.fleet.coordinator.agents import AgentsPart
from agent.fleet.coordinator.audit import Audit
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.store.memory import MemoryStore
from agent.runtime.log import Logger
from tests.harness.wait import until


class Replica:
    """A fleet tracker with its own heartbeat setting."""

    def __init__(self, name: str, store: MemoryStore, beat_s: float) -> None:
        self.late_s = 0.0
        self.told: list[FromCoordinator] = []
        self.fleet = Fleet(timings=Timings(beat_s), now=self.now, name=name)
        self.fleet.send_to_agent = self.fleet.topics.send_to_agent = lambda agent, data: self.told.append(from_coordinator(data)) is None
        context = Context(self.fleet, store, Audit(store, name, time.time), Logger("error"), CoordinatorConfig(), name, self.now, time.time)
        self.part = AgentsPart(context)
        self.store = store

    def now(self) -> float:
        return time.monotonic() + self.late_s

    async def lead(self) -> asyncio.Task[None]:
        self.term = await self.store.campaign("chief", self.fleet.name)
        self.fleet.lead(self.term.number, self.term.is_valid)
        return asyncio.create_task(self.part.lead(self.term))

    def state(self, later_s: float) -> str:
        """The agent's state after this much time, checked as often as in a coordinator."""
        for _ in range(int(later_s * 10)):
            self.late_s += 0.1
            self.fleet.poll()
        return self.fleet.agents["web-1"].state


def test_death_waits_for_the_longer_heartbeat_lease() -> None:
    async def test() -> None:
        store = MemoryStore()
        old, new, last = Replica("old", store, 5.0), Replica("new", store, 1.0), Replica("last", store, 1.0)

        async def stored(prefix: str, value: bytes = b"") -> bool:
            return any(value in entry.value for entry in (await store.list(prefix))[0])

        leading = await old.lead()
        old.fleet.on_message("web-1", Register(VERSION, 7), 10)
        await until(lambda: old.fleet.on_message("web-1", Heartbeat(1), 10) or HeartbeatAck(1) in old.told, "a lease of 17.5 s")
        await until(lambda: stored("agents/"), "the agent to be known to all")
        for replica, before in ((new, old), (last, new)):  # the second one comes before that lease is over
            leading.cancel()
            await before.term.resign()
            leading = await replica.lead()
            await until(lambda replica=replica: "web-1" in replica.fleet.agents, "the next leader to know it")
            assert replica.state(12.0) == "suspect" and not replica.fleet.old_leases_expired()
        assert last.state(9.0) == "dead" and last.fleet.old_leases_expired()
        await until(lambda: stored("heartbeat", b"1.0"), "the shorter one to count from now on")
        leading.cancel()

    asyncio.run(test())
