"""The leader's registry of agents and of the documents published to them. Empty on followers.

It uses no sockets: `stream` carries the messages.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Final

from agent.coordinator.record import AgentRecord as AgentRecord
from agent.coordinator.record import AgentState as AgentState
from agent.coordinator.record import Happening as Happening
from agent.coordinator.topics import Topics
from agent.core.control import lease
from agent.core.control.lease import LivenessDetector, Timings
from agent.core.control.messages import (
    VERSION,
    AgentCommand,
    CommandAck,
    DocumentAck,
    FromAgent,
    FullReportRequest,
    Heartbeat,
    HeartbeatAck,
    Leave,
    Redirect,
    Register,
    Report,
    ReportInterval,
    Subscribe,
    Welcome,
    encode,
)
from agent.core.control.report_delta import DeltaDecoder
from agent.core.control.sections import misread

AGENTS_MAX: Final = 20_000
FORGET_S: Final = 600.0
"""Agents that are dead or left are remembered so long."""
REPORTS_A_SECOND: Final = 2_000
"""All agents together: the more there are, the less often each reports."""
ENTRIES_A_SECOND: Final = 4_000
"""Agents that come back after this coordinator was lost spread themselves so thin."""
ENTRIES_A_LOOK: Final = ENTRIES_A_SECOND // 4
WAIT_S: Final = 2.0
"""So often an agent that waits for a leader hears that it was not forgotten."""
USUAL: Final = Timings()
TWICE_S: Final = 30.0
"""An agent that cannot be let in as things are (another one has taken its name) is to ask again only after so long."""


class _StreamState:
    """What is known of an agent's stream."""

    __slots__ = ("entered", "former", "free_at", "listener", "pace")

    def __init__(self) -> None:
        self.entered = False
        self.former = 0
        """The instance that had the name before…"""
        self.free_at = 0.0
        """…and when its lease is over for certain."""
        self.listener = DeltaDecoder()
        self.pace: ReportInterval | None = None


class AgentCommandError(Exception):
    """The agent does not carry it out. `reason`: gone, timeout, refused."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class Fleet:
    """`agents_max`: more are refused. `say(agent, octets)` sends a message; the stream sets it here and at `topics`."""

    def __init__(
        self, agents_max: int = AGENTS_MAX, timings: Timings = USUAL, now: Callable[[], float] = time.monotonic, name: str = ""
    ) -> None:
        self.agents: dict[str, AgentRecord] = {}
        self.agents_max = agents_max
        self.name = name
        self.term = 0
        """In which this replica leads; 0 while it does not."""
        self.places: tuple[str, ...] = ()
        """Where agents find who leads instead…"""
        self.leader = ""
        """…its name…"""
        self.leads_in = 0
        """…and its term, where that is known."""
        self.say: Callable[[str, bytes], bool] = lambda agent, data: False
        self.fault: Callable[[str], None] = lambda where: None
        """Called in the handler of an exception that a watcher raised."""
        self.timings = timings
        self.judge = LivenessDetector(timings)
        self._now = now
        self._stream_states: dict[str, _StreamState] = {}
        self.topics = Topics()
        self._watchers: list[Callable[[Happening, AgentRecord], None]] = []
        self._waiting: dict[str, Register] = {}
        """Agents that came before anybody led."""
        self._asked_to_wait_at = 0.0
        self._orders: dict[int, tuple[str, asyncio.Future[None]]] = {}
        self._last = 0
        self.withheld: set[str] = set()
        """Agents whose lease is not extended: something of theirs is being given to others, and they have not been told yet."""
        self.guards: set[str] = set()
        """Who gives to agents what a lease covers: no lease is extended before each has said that it has `published`."""
        self._awaited: set[str] = set()
        self._stands: Callable[[], bool] = lambda: True
        self.refused: dict[str, int] = {}
        """Agents that were sent elsewhere, by reason."""
        self.misread: dict[str, int] = {}
        """Sections of reports that were left out, by name."""

    # -- for the coordinator's parts

    def publish(self, topic: str, document: bytes) -> int:
        """The latest value of a topic; its version. Agents that follow the topic get it at once, or when they connect. ValueError: too
        large."""
        return self.topics.publish(topic, document)

    def acked(self, topic: str) -> dict[str, int]:
        """Agent to the version that it has applied."""
        known = self.topics.latest.get(topic)
        return dict(known.acked) if known is not None else {}

    def failed(self, topic: str) -> dict[str, str]:
        """Agent to why it could not apply the latest version."""
        known = self.topics.latest.get(topic)
        return dict(known.failed) if known is not None else {}

    def watch(self, changed: Callable[[Happening, AgentRecord], None]) -> Callable[[], None]:
        """Be told of every change from now on, until the result is called."""
        self._watchers.append(changed)
        return lambda: self._watchers.remove(changed) if changed in self._watchers else None

    async def order(self, agent: str, action: str, arguments: dict[str, str], wait_s: float = 5.0) -> None:
        """Have this life of an agent's do something once; it has begun when this returns. Raises OrderError."""
        self._last += 1
        number = self._last
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._orders[number] = (agent, done)
        try:
            if not self.say(agent, encode(AgentCommand(number, action, arguments))):
                raise AgentCommandError("gone", f"{agent} is not connected")
            async with asyncio.timeout(wait_s):
                await done
        except TimeoutError:
            raise AgentCommandError("timeout", f"{agent} has not answered within {wait_s:g} s") from None
        finally:
            del self._orders[number]

    # -- leading

    def lead(self, term: int, stands: Callable[[], bool] = lambda: True) -> None:
        """This replica leads from now on. stands: whether it does yet, asked before each lease."""
        self.term, self._stands = term, stands
        self.follow("", "")
        self.topics.clear()
        self._awaited = set(self.guards)
        self.judge.begin(self._now())

    def know(self, records: Iterable[AgentRecord]) -> None:
        """Agents that the leader before knew; they have the usual time to be heard."""
        now = self._now()
        for record in records:
            here = self.agents.setdefault(record.id, record)
            if here is record:
                record.heard_at = now
                continue
            another = here.instance != record.instance
            here.restarts = max(here.restarts, record.restarts + another)
            if another and record.id in self._stream_states:
                self._stream_states[record.id].free_at = self._ends(record, now)

    def follow(self, leader: str, place: str, term: int = 0) -> None:
        """Another replica leads, and hears agents there; empty: nobody does, as far as is known."""
        self.leader, self.leads_in = leader, term
        self.places = (place,) if place else ()

    def sure(self) -> bool:
        """Whether it has led and listened for so long that whoever was not heard has no lease any more."""
        return self.term > 0 and self.judge.state(0.0, self._now()) == lease.DEAD

    def published(self, guard: str) -> None:
        """All that this one of `guards` has given to agents stands in documents, as it is now."""
        self._awaited.discard(guard)

    def rest(self) -> None:
        """It leads no more: agents are sent to who does, and everything here is forgotten."""
        self.term = 0
        farewell = encode(Redirect("not_leader", self.places))
        for name, seat in self._stream_states.items():
            if seat.entered:
                self.say(name, farewell)
        self.agents.clear()
        self.withheld.clear()
        self._stream_states.clear()
        self.topics.clear()

    def look(self) -> None:
        """Judge who is silent. To be called several times a heartbeat."""
        now = self._now()
        self.judge.look(now)
        silent_at = now - self.timings.suspect_s
        for record in [record for record in self.agents.values() if record.heard_at < silent_at]:
            if record.state in (lease.DEAD, lease.LEFT):
                if now - record.heard_at > FORGET_S:
                    self._forget(record.id)
                continue
            state = self.judge.state(record.heard_at, now)
            if state != record.state and state != lease.ALIVE:
                record.state = "suspect" if state == lease.SUSPECT else "dead"
                self._tell(record.state, record)
        self.topics.push_soon()
        if self._waiting:
            self._settle(now)

    def _settle(self, now: float) -> None:
        """Agents that came while nobody led, as far as is known: let them in, or send them on, once there is somebody."""
        ready = [name for name, enter in self._waiting.items() if self.term or (self.places and not self._has_lost(enter))]
        if not ready:
            if now - self._asked_to_wait_at > WAIT_S:
                self._asked_to_wait_at = now
                for name in self._waiting:
                    self.say(name, encode(HeartbeatAck(0)))
            return
        for name in ready[:ENTRIES_A_LOOK]:
            self._enter(name, self._waiting.pop(name))

    # -- what the stream brings

    def on_message(self, name: str, message: FromAgent, size_bytes: int) -> None:
        """An agent says something. Raises Unreadable for what none would say."""
        seat = self._stream_states.get(name)
        if isinstance(message, Register):
            self._enter(name, message)
        elif seat is None or not seat.entered:
            return  # what it says after it was refused
        elif isinstance(message, Heartbeat):
            self._heard(self.agents[name])
            if self.topics.owes(name):
                self.topics.push_to(name)
            self.say(name, encode(HeartbeatAck(message.number if self._extends(name) else 0)))
        elif isinstance(message, Report):
            self._report(name, seat, message, size_bytes)
        elif isinstance(message, Subscribe):
            self.topics.follow(name, message.topic, message.digest)
        elif isinstance(message, DocumentAck):
            self.topics.took(name, message)
        elif isinstance(message, CommandAck):
            self._done(name, message)
        elif isinstance(message, Leave):
            self._left(self.agents[name])

    def on_gone(self, name: str) -> None:
        """Nothing leads to the agent any more. Whether it is dead, time will tell."""
        seat = self._stream_states.get(name)
        if seat is not None:
            seat.entered = False
        self._waiting.pop(name, None)
        self.topics.gone(name)

    def _enter(self, name: str, enter: Register) -> None:
        why, after_s = self._objection(name, enter)
        if why:
            if why == "not_leader" and (not self.places or self._has_lost(enter)):
                self._waiting[name] = enter  # to come again and again costs both sides more than to stay
                self.say(name, encode(HeartbeatAck(0)))
                return
            self.refused[why] = self.refused.get(why, 0) + 1
            self.say(name, encode(Redirect(why, self.places if why == "not_leader" else (), after_s)))
            return
        record = self.agents.get(name)
        new = name not in self._stream_states or record is None or record.instance != enter.instance
        seat = self._stream_states.setdefault(name, _StreamState())
        if record is None or record.instance != enter.instance:
            seat.former = record.instance if record is not None else 0
            seat.free_at = self._ends(record, record.heard_at) if record is not None else 0.0
            restarts = record.restarts + 1 if record is not None else 0
            record = self.agents[name] = AgentRecord(name, instance=enter.instance, restarts=restarts)
        record.region, record.zone, record.version = enter.region, enter.zone, enter.build
        record.started_at, record.addresses = enter.started_at, enter.addresses
        seat.entered = True
        seat.pace = None
        seat.listener = DeltaDecoder()
        self.topics.gone(name)
        for follow in enter.follows:
            self.topics.follow(name, follow.topic, follow.digest)
        timings = self.timings
        self.say(name, encode(Welcome(self.name, self.term, timings.beat_s, timings.lease_s, self._extends(name))))
        if new:
            record.heard_at = self._now()
            record.state = "alive"
            self._tell("joined", record)
        else:
            self._heard(record)

    def _has_lost(self, enter: Register) -> bool:
        """Whether it is the present leader that the agent has lost, and not the same replica in an earlier term."""
        return enter.lost == self.leader and enter.term >= self.leads_in

    def _ends(self, former: AgentRecord, heard_at: float) -> float:
        """When a lease that this life of an agent may have is over. The next one may run beside it, and gets none before."""
        return heard_at + self.timings.dead_s if former.state in (lease.ALIVE, lease.SUSPECT) else 0.0

    def _extends(self, name: str) -> bool:
        """Whether the agent's lease may be extended now. It covers what the agent's documents give it: so it is never ahead of them, and an
        agent that was taken for dead hears what became of its shards before it has a lease again."""
        now = self._now()
        free_at = self._stream_states[name].free_at and max(self._stream_states[name].free_at, self.judge.sure_at)
        free = not self._awaited and name not in self.withheld and not self.topics.owes(name) and now >= free_at
        return free and self.judge.extends(now) and self._stands()

    def _objection(self, name: str, enter: Register) -> tuple[str, float]:
        if enter.version != VERSION:
            return "version", TWICE_S
        if not self.term:
            return "not_leader", 0.0
        if enter.term > self.term:
            return "stale", 1.0  # another leads by now, and this one has not heard
        if name not in self.agents and len(self.agents) >= self.agents_max and not self._make_room():
            return "full", TWICE_S
        seat = self._stream_states.get(name)
        if seat is not None and seat.former == enter.instance != 0:
            return "twice", TWICE_S
        return "", 0.0

    def _make_room(self) -> bool:
        gone = [record for record in self.agents.values() if record.state in (lease.DEAD, lease.LEFT)]
        if gone:
            self._forget(min(gone, key=lambda record: record.heard_at).id)
        return bool(gone)

    def _forget(self, name: str) -> None:
        del self.agents[name]
        self._stream_states.pop(name, None)
        self.topics.forget(name)

    def _heard(self, record: AgentRecord) -> None:
        record.heard_at = self._now()
        if record.state != "alive":
            record.state = "alive"
            self._tell("back", record)

    def _left(self, record: AgentRecord) -> None:
        record.state = "left"
        record.heard_at = self._now()
        self._stream_states[record.id].entered = False
        self._tell("left", record)

    def _report(self, name: str, seat: _StreamState, report: Report, size_bytes: int) -> None:
        record = self.agents[name]
        if not seat.listener.take(report, size_bytes):
            self.say(name, encode(FullReportRequest()))
            return
        record.sections = picture = seat.listener.picture
        wrong = misread(picture)
        if wrong:
            record.sections = {**{name: value for name, value in picture.items() if name not in wrong}, "misread": wrong}
            for section in wrong:
                self.misread[section] = self.misread.get(section, 0) + 1
        state = record.sections.get("state")
        draining = isinstance(state, dict) and state.get("draining") is True
        if draining != record.draining:
            record.draining = draining
            if draining:
                self._tell("draining", record)
        self._tell("reported", record)
        pace = self._pace()
        if pace != seat.pace:
            seat.pace = pace
            self.say(name, encode(pace))

    def _pace(self) -> ReportInterval:
        """Rises in steps with the fleet, so that it is seldom said."""
        step = 2 ** (len(self._stream_states) - 1).bit_length() if self._stream_states else 1
        return ReportInterval(step / REPORTS_A_SECOND, step / ENTRIES_A_SECOND)

    def _done(self, name: str, done: CommandAck) -> None:
        agent, future = self._orders.get(done.number, ("", None))
        if agent == name and future is not None and not future.done():
            if done.error:
                future.set_exception(AgentCommandError("refused", f"{name}: {done.error}"))
            else:
                future.set_result(None)

    def _tell(self, happening: Happening, record: AgentRecord) -> None:
        for watcher in self._watchers:
            try:
                watcher(happening, record)
            except Exception:
                self.fault(happening)
