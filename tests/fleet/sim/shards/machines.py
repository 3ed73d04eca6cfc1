"""Simulated replicas and agents: the real rules, driven by minimal loops."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from agent.fleet.control.core.lease import Lease, Timings
from agent.fleet.control.core.messages import (
    Document,
    DocumentAck,
    Heartbeat,
    HeartbeatAck,
    Redirect,
    Register,
    Subscribe,
    Welcome,
    from_coordinator,
)
from agent.fleet.control.core.report_delta import DeltaEncoder
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.shards.controller import GUARD, ShardController, topic
from agent.fleet.coordinator.shards.planner import Change
from agent.fleet.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.fleet.placement.document import Row, decode, encode, table_of
from agent.proxy.shards.shard_set import ShardSet
from tests.fleet.sim.shards.world import Line, Machine, Store, World

SET = "carts"


class Replica(Machine):
    """A coordinator."""

    def __init__(self, world: World, name: str, drift: float, store: Store, policy: ShardPolicy, broken: str) -> None:
        super().__init__(world, name, drift)
        self.store = store
        self.policy = policy
        self.broken = broken
        self.fleet = Fleet(timings=Timings(), now=self.clock, name=name)
        self.lines: dict[str, tuple[Line, Agent]] = {}
        self.fleet.send_to_agent = self.fleet.topics.send_to_agent = self._say
        self.fleet.topics.defer = lambda work: self.after(0.05 * world.random.random(), work)
        if broken != "no guard":
            self.fleet.guards.add(GUARD)
        self.controller: ShardController | None = None
        self.term = 0
        self.until = 0.0
        self.busy = False
        self.spread_at = 0.0
        self.after(world.random.random(), self._stand)
        self.after(0.25, self._look)

    def _say(self, agent: str, data: bytes) -> bool:
        found = self.lines.get(agent)
        if found is None or found[0].closed:
            return False
        line, other = found
        line.send(other, lambda: other.on_receive(line, data))
        return True

    # -- leading

    def _stand(self) -> None:
        sent_at = self.clock()
        if self.term:
            term = self.term
            self.store.ask(self, lambda: self.store.renew(self.name, term), lambda good: self._renewed(term, sent_at, good))
            self.after(1.0, self._stand)
        else:
            self.store.ask(self, lambda: self.store.stand(self.name), lambda found: self._elected(sent_at, found))

    def _elected(self, sent_at: float, term: int) -> None:
        self.after(0.5, self._stand)
        if not term or self.clock() >= sent_at + Store.TTL_S:
            return
        self.term, self.until = term, sent_at + Store.TTL_S
        self.fleet.lead(term)
        self.controller = None
        read = lambda: self.store.ask(self, lambda: self.store.data.get(SET), lambda found: self._begin(term, found))  # noqa: E731
        self.after(self.world.random.random(), read)  # there is a lot to read

    def _begin(self, term: int, stored: Any) -> None:
        if self.term == term:
            self.controller = ShardController(self.fleet)
            self.controller.know(SET, self.policy, decode(stored) if stored else None, PlacementHistory())
            self.controller.begin()
            self.busy = False

    def _renewed(self, term: int, sent_at: float, good: bool) -> None:
        if self.term != term:
            return
        if good:
            self.until = max(self.until, sent_at + Store.TTL_S)
        else:
            self._lost()

    def _check(self) -> None:
        """Whether its term is still valid by its own clock."""
        if self.term and self.clock() >= self.until and self.broken != "two leaders":
            self._lost()

    def _lost(self) -> None:
        self.term = 0
        self.controller = None
        self.fleet.rest()

    def _look(self) -> None:
        self.after(0.25, self._look)
        self._check()
        if self.term:
            self.fleet.poll()
            self._decide()

    # -- shards

    def _decide(self) -> None:
        controller = self.controller
        if controller is None or self.busy:
            return
        spread = self.clock() >= self.spread_at
        controller.overrides = OperatorOverrides({f"agent-{int(self.world.now / 7) % 5}": 0.0})  # one agent is always draining
        change = controller.decide(SET, self.world.now, spread)
        if spread:
            self.spread_at = self.clock() + 5.0
        if change is None:
            return
        if self.broken == "nobody lets go":
            change = self._hurry(change)
        self.busy = True
        data, term = encode(change.map), self.term
        self.store.ask(self, lambda: self.store.commit(SET, data, term), lambda good: self._stored(controller, change, good))

    def _hurry(self, change: Change) -> Change:
        """A broken rule that reassigns shards before their release."""
        rows = tuple(Row(row.end, row.to or row.owners, change.map.version if row.to else row.generation) for row in change.map.rows)
        return replace(change, map=replace(change.map, rows=rows))

    def _stored(self, controller: ShardController, change: Change, good: bool) -> None:
        if self.controller is not controller:
            return
        self.busy = False
        if good:
            controller.publish(change)
        else:
            self._lost()

    # -- agent messages

    def takes(self, line: Line, agent: Agent, message: Any) -> None:
        known = self.lines.get(agent.name)
        if isinstance(message, Register):
            if known is not None and known[0] is not line:
                known[0].closed = True
            self.lines[agent.name] = (line, agent)
        elif known is None or known[0] is not line:
            return
        self._check()
        topics = self.fleet.topics
        if self.broken == "lease before documents":
            push = topics.push_to
            topics.push_to = topics.has_pending = lambda agent: False  # type: ignore[method-assign]
            self.fleet.on_message(agent.name, message, 100)
            topics.push_to = push  # type: ignore[method-assign]
        else:
            self.fleet.on_message(agent.name, message, 100)


class Agent(Machine):
    """A shard owner. Senders with outdated maps may send it requests for any slot."""

    def __init__(self, world: World, name: str, drift: float, replicas: list[Replica], broken: str) -> None:
        super().__init__(world, name, drift)
        self.replicas = replicas
        self.broken = broken
        self.lease = Lease()
        self.shards = ShardSet(SET)
        self.shards.lease_until = lambda: float("inf") if broken == "no lease" else self.lease.until
        self.shards.exclusive = True
        self.line: Line | None = None
        self.coordinator: Replica | None = None
        self.connected = False
        self.heard_at = 0.0
        self.entered_at = 0.0
        self.digest = b""
        self.encoder = DeltaEncoder()
        self.told: Any = None
        self.term = 0
        self.revived: Callable[[], None] = lambda: None
        """Called when it has a lease again."""
        self.after(world.random.random(), self._connect)
        self.after(1.0, self._beat)
        self.after(0.1, self._tick)

    def _connect(self) -> None:
        if self.line is not None and not self.line.closed:
            self.line.closed = True
        self.connected = False
        self.coordinator = self.world.random.choice(self.replicas)
        self.line = Line(self.world, self, self.coordinator)
        self.heard_at = self.entered_at = self.clock()
        self._say(Register(1, 1 + int(self.name[-1]), follows=(Subscribe(topic(SET), self.digest),), term=self.term))

    def _say(self, message: Any) -> None:
        line, coordinator = self.line, self.coordinator
        if line is not None and coordinator is not None:
            line.send(coordinator, lambda: coordinator.takes(line, self, message))

    def _beat(self) -> None:
        self.after(1.0, self._beat)
        now = self.clock()
        if self.line is None or self.line.closed or now - self.heard_at > 3.5:
            self._connect()
        elif self.connected:
            self._say(Heartbeat(self.lease.beat(now)))

    def _tick(self) -> None:
        self.after(0.1, self._tick)
        now = self.clock()
        shards = self.shards
        busy = set(shards.busy())
        for ticket in list(shards.tickets):
            if (not shards.keeps and now >= shards.lease_until()) or (ticket.slot in busy and now - ticket.begun > 2.0):
                ticket.end()
        self._report()

    def _report(self) -> None:
        version = self.shards.table.version if self.shards.table is not None else 0
        mine = {"up": True, "version": version, "busy": self.shards.busy(), "address": f"{self.name}:1"}
        if self.connected and mine != self.told:
            self.told = mine
            report = self.encoder.report({"shards": {SET: mine}})
            if report is not None:
                self._say(report)

    def on_receive(self, line: Line, data: bytes) -> None:
        if line is not self.line:
            return
        message = from_coordinator(data)
        self.heard_at = self.clock()
        lapsed = self.heard_at >= self.lease.until
        if isinstance(message, HeartbeatAck):
            self.lease.answered(message.number)
        elif isinstance(message, Welcome):
            self.lease.begin(self.entered_at if message.counts else 0.0, message.lease_s)
            self.connected = True
            self.term = message.term
            self.encoder.begin_again()
            self.told = None
        elif isinstance(message, Redirect):
            line.closed = True
            self.connected = False
            self.after(0.3 * self.world.random.random(), lambda: self._connect() if self.line is line else None)
        elif isinstance(message, Document):
            found = decode(message.body)
            self.shards.keeps = found.keeps
            self.shards.install(table_of(found, self.name))
            self.digest = message.digest
            self._say(DocumentAck(message.topic, message.version))
            self._report()
        if lapsed and self.clock() < self.lease.until:
            self.revived()


class Ticket:
    """An in-flight request that an agent has admitted."""

    def __init__(self, agent: Agent, slot: int, among: dict[Any, None]) -> None:
        self.agent = agent
        self.slot = slot
        self.is_suspended = False
        self.begun = agent.clock()
        self.began_at = agent.world.now
        self.pauses = agent.pauses
        self.among = among
        among[self] = None
        agent.shards.tickets[self] = None

    def cut(self, why: str) -> None:
        self.end()

    def end(self) -> None:
        """Finish or abort the request."""
        self.agent.shards.tickets.pop(self, None)
        self.among.pop(self, None)
