"""The leader's registry of agents and of the documents published to them. Empty on followers.

It uses no sockets: `stream` carries the messages.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec import Struct, field

from agent.core import releases
from agent.fleet.control.core import lease
from agent.fleet.control.core.lease import LivenessDetector, Timings
from agent.fleet.control.core.messages import (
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
from agent.fleet.control.core.report_delta import DeltaDecoder
from agent.fleet.coordinator.record import AgentRecord as AgentRecord
from agent.fleet.coordinator.record import AgentState as AgentState
from agent.fleet.coordinator.record import Happening as Happening
from agent.fleet.coordinator.report import Section, decode
from agent.fleet.coordinator.topics import Topics

AGENTS_MAX: Final = 20_000
FORGET_S: Final = 600.0
"""How long dead and departed agents are remembered."""
REPORTS_PER_S: Final = 2_000
"""Fleet-wide report rate. The more agents there are, the less often each reports."""
ENTRIES_PER_S: Final = 4_000
"""Fleet-wide registration rate at which agents reconnect after losing this coordinator."""
ENTRIES_PER_CHECK: Final = ENTRIES_PER_S // 4
WAIT_S: Final = 2.0
"""Keep-alive interval for agents that are waiting for a leader."""
USUAL: Final = Timings()
TWICE_S: Final = 30.0
"""Retry delay for an agent rejected for a lasting reason, such as a duplicate name."""
VERSION_CHARS_MAX: Final = 32
"""Keeps a refusal within the size limit of `Redirect.reason`."""


class _StreamState(Struct):
    """The state of one agent's stream."""

    entered: bool = False
    former: int = 0
    """The previous instance with this name."""
    free_at: float = 0.0
    """When the previous instance's lease has certainly expired."""
    listener: DeltaDecoder = field(default_factory=DeltaDecoder)
    pace: ReportInterval | None = None


class AgentCommandError(Exception):
    """An agent did not accept a command. `reason` is gone, timeout or refused."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class Fleet:
    """Tracks up to `agents_max` agents. `send_to_agent` sends a message; the stream sets it here and on `topics`.

    `lead` starts a term, and `rest` ends it and redirects the agents. In between, `on_message` registers agents, applies their reports and
    answers their heartbeats. An answer renews the agent's lease only if `_may_renew_lease` allows. A disconnect proves nothing: only `poll`
    declares an agent dead, after its heartbeat timeout.
    """

    def __init__(
        self, agents_max: int = AGENTS_MAX, timings: Timings = USUAL, now: Callable[[], float] = time.monotonic, name: str = ""
    ) -> None:
        self.agents: dict[str, AgentRecord] = {}
        self.agents_max = agents_max
        self.name = name
        self.term = 0
        """The term in which this replica leads, or 0 on a follower."""
        self.places: tuple[str, ...] = ()
        """On a follower, the leader's addresses for agents."""
        self.leader = ""
        """On a follower, the leader's name."""
        self.leads_in = 0
        """On a follower, the leader's term, if known."""
        self.send_to_agent: Callable[[str, bytes], bool] = lambda agent, data: False
        self.fault: Callable[[str], None] = lambda where: None
        """Called inside the `except` block when a watcher raises."""
        self.on_unsupported: Callable[[str, str], None] = lambda agent, version: None
        """Called each time an agent is refused for its release."""
        self.timings = timings
        self.liveness = LivenessDetector(timings)
        self._now = now
        self._stream_states: dict[str, _StreamState] = {}
        self.topics = Topics()
        self._watchers: list[Callable[[Happening, AgentRecord], None]] = []
        self._waiting: dict[str, Register] = {}
        """Agents that connected while there was no leader."""
        self._keepalive_at = 0.0
        self._commands: dict[int, tuple[str, asyncio.Future[None]]] = {}
        self._last = 0
        self.withheld: set[str] = set()
        """Agents whose lease is not renewed, because something they own is being reassigned and they have not been notified."""
        self.guards: set[str] = set()
        """Parts that assign lease-protected resources. No lease is renewed until each has called `published`."""
        self._awaited: set[str] = set()
        self._is_leader: Callable[[], bool] = lambda: True
        self.refused: dict[str, int] = {}
        """Counts of redirected or rejected agents, by reason."""
        self.sections: set[Section[Any]] = set()
        """Further report sections that parts want decoded."""
        self.misread: dict[str, int] = {}
        """Counts of malformed report sections dropped, by name."""

    # -- for the coordinator's parts

    def publish(self, topic: str, document: bytes) -> int:
        """Set a topic's document and return its version.

        Subscribers receive it at once, or when they connect. Raises ValueError if it is too large.
        """
        return self.topics.publish(topic, document)

    def acked(self, topic: str) -> dict[str, int]:
        """Return the version that each agent has applied."""
        known = self.topics.latest.get(topic)
        return dict(known.acked) if known is not None else {}

    def failed(self, topic: str) -> dict[str, str]:
        """Return the error of each agent that could not apply the latest version."""
        known = self.topics.latest.get(topic)
        return dict(known.failed) if known is not None else {}

    def watch(self, changed: Callable[[Happening, AgentRecord], None]) -> Callable[[], None]:
        """Subscribe to agent changes. Return a function that unsubscribes."""
        self._watchers.append(changed)
        return lambda: self._watchers.remove(changed) if changed in self._watchers else None

    async def order(self, agent: str, action: str, arguments: dict[str, str], wait_s: float = 5.0) -> None:
        """Send a command once to the agent's current process and wait until it has started. Raises AgentCommandError."""
        self._last += 1
        number = self._last
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._commands[number] = (agent, done)
        try:
            if not self.send_to_agent(agent, encode(AgentCommand(number, action, arguments))):
                raise AgentCommandError("gone", f"{agent} is not connected")
            async with asyncio.timeout(wait_s):
                await done
        except TimeoutError:
            raise AgentCommandError("timeout", f"{agent} has not answered within {wait_s:g} s") from None
        finally:
            del self._commands[number]

    # -- leading

    def lead(self, term: int, is_leader: Callable[[], bool] = lambda: True) -> None:
        """Become the leader. `is_leader` returns whether the term is still valid, and is checked before each lease renewal."""
        self.term, self._is_leader = term, is_leader
        self.follow("", "")
        self.topics.clear()
        self._awaited = set(self.guards)
        self.liveness.begin(self._now())

    def know(self, records: Iterable[AgentRecord]) -> None:
        """Load the agents known to the previous leader. They get the usual timeout to reconnect."""
        now = self._now()
        for record in records:
            here = self.agents.setdefault(record.id, record)
            if here is record:
                record.heard_at = now
                continue
            another = here.instance != record.instance
            here.restarts = max(here.restarts, record.restarts + another)
            if another and record.id in self._stream_states:
                self._stream_states[record.id].free_at = self._lease_expiry(record, now)

    def follow(self, leader: str, place: str, term: int = 0) -> None:
        """Record another replica as leader, with its address for agents. Empty values mean no known leader."""
        self.leader, self.leads_in = leader, term
        self.places = (place,) if place else ()

    def old_leases_expired(self) -> bool:
        """Whether this replica has led long enough that every silent agent's lease has expired."""
        return self.term > 0 and self.liveness.state(0.0, self._now()) == lease.DEAD

    def published(self, guard: str) -> None:
        """Record that this guard has published all its current assignments."""
        self._awaited.discard(guard)

    def rest(self) -> None:
        """Step down: redirect agents to the leader and clear the registry."""
        self.term = 0
        redirect = encode(Redirect("not_leader", self.places))
        for name, stream in self._stream_states.items():
            if stream.entered:
                self.send_to_agent(name, redirect)
        self.agents.clear()
        self.withheld.clear()
        self._stream_states.clear()
        self.topics.clear()

    def poll(self) -> None:
        """Run failure detection. Call several times per heartbeat interval."""
        now = self._now()
        self.liveness.poll(now)
        silent_at = now - self.timings.suspect_s
        for record in [record for record in self.agents.values() if record.heard_at < silent_at]:
            if record.state in (lease.DEAD, lease.LEFT):
                if now - record.heard_at > FORGET_S:
                    self._forget(record.id)
                continue
            state = self.liveness.state(record.heard_at, now)
            if state != record.state and state != lease.ALIVE:
                record.state = "suspect" if state == lease.SUSPECT else "dead"
                self._notify(record.state, record)
        self.topics.push_soon()
        if self._waiting:
            self._admit_waiting(now)

    def _admit_waiting(self, now: float) -> None:
        """Register or redirect waiting agents once a leader is known."""
        ready = [name for name, registration in self._waiting.items() if self.term or (self.places and not self._has_lost(registration))]
        if not ready:
            if now - self._keepalive_at > WAIT_S:
                self._keepalive_at = now
                for name in self._waiting:
                    self.send_to_agent(name, encode(HeartbeatAck(0)))
            return
        for name in ready[:ENTRIES_PER_CHECK]:
            self._register(name, self._waiting.pop(name))

    # -- stream events

    def on_message(self, name: str, message: FromAgent, size_bytes: int) -> None:
        """Handle a message from an agent. Raises Unreadable if it violates the protocol."""
        stream = self._stream_states.get(name)
        if isinstance(message, Register):
            self._register(name, message)
        elif stream is None or not stream.entered:
            return  # ignore messages from a rejected agent
        elif isinstance(message, Heartbeat):
            self._heard(self.agents[name])
            if self.topics.has_pending(name):
                self.topics.push_to(name)
            self.send_to_agent(name, encode(HeartbeatAck(message.number if self._may_renew_lease(name) else 0)))
        elif isinstance(message, Report):
            self._report(name, stream, message, size_bytes)
        elif isinstance(message, Subscribe):
            self.topics.follow(name, message.topic, message.digest)
        elif isinstance(message, DocumentAck):
            self.topics.on_ack(name, message)
        elif isinstance(message, CommandAck):
            self._done(name, message)
        elif isinstance(message, Leave):
            self._left(self.agents[name])

    def on_gone(self, name: str) -> None:
        """Handle a disconnect. Only the heartbeat timeout declares the agent dead."""
        stream = self._stream_states.get(name)
        if stream is not None:
            stream.entered = False
        self._waiting.pop(name, None)
        self.topics.on_disconnect(name)

    def _register(self, name: str, registration: Register) -> None:
        reason, after_s = self._rejection(name, registration)
        if reason == "release":
            self._refuse_release(name, registration.build[:VERSION_CHARS_MAX])
            return
        if reason:
            if reason == "not_leader" and (not self.places or self._has_lost(registration)):
                self._waiting[name] = registration  # waiting is cheaper for both sides than reconnecting repeatedly
                self.send_to_agent(name, encode(HeartbeatAck(0)))
                return
            self.refused[reason] = self.refused.get(reason, 0) + 1
            self.send_to_agent(name, encode(Redirect(reason, self.places if reason == "not_leader" else (), after_s)))
            return
        record = self.agents.get(name)
        new = name not in self._stream_states or record is None or record.instance != registration.instance
        stream = self._stream_states.setdefault(name, _StreamState())
        if record is None or record.instance != registration.instance:
            stream.former = record.instance if record is not None else 0
            stream.free_at = self._lease_expiry(record, record.heard_at) if record is not None else 0.0
            restarts = record.restarts + 1 if record is not None else 0
            record = self.agents[name] = AgentRecord(name, instance=registration.instance, restarts=restarts)
        record.region, record.zone, record.version = registration.region, registration.zone, registration.build
        record.started_at, record.addresses = registration.started_at, registration.addresses
        stream.entered = True
        stream.pace = None
        stream.listener = DeltaDecoder()
        self.topics.on_disconnect(name)
        for follow in registration.follows:
            self.topics.follow(name, follow.topic, follow.digest)
        timings = self.timings
        self.send_to_agent(name, encode(Welcome(self.name, self.term, timings.beat_s, timings.lease_s, self._may_renew_lease(name))))
        if new:
            record.heard_at = self._now()
            record.state = "alive"
            self._notify("joined", record)
        else:
            self._heard(record)

    def _refuse_release(self, name: str, version: str) -> None:
        """Refuse an agent that is too old, so that it logs the reason.

        An agent logs only the end of a stream that was accepted. So this one is accepted, without a lease or a record, and ended at once.
        """
        self.refused["release"] = self.refused.get("release", 0) + 1
        self.on_unsupported(name, version)
        welcome = Welcome(self.name, self.term, self.timings.beat_s, self.timings.lease_s, counts=False)
        retry_slowly = ReportInterval(report_s=TWICE_S, spread_s=2 * TWICE_S)
        refusal = Redirect(releases.refusal("this agent", version), after_s=TWICE_S)
        for message in (welcome, retry_slowly, refusal):
            self.send_to_agent(name, encode(message))

    def _has_lost(self, registration: Register) -> bool:
        """Whether the agent lost contact with the current leader, rather than with the same replica in an earlier term."""
        return registration.lost == self.leader and registration.term >= self.leads_in

    def _lease_expiry(self, former: AgentRecord, heard_at: float) -> float:
        """Return when this instance's lease expires. Its successor may run concurrently, and gets no lease before then."""
        return heard_at + self.timings.dead_s if former.state in (lease.ALIVE, lease.SUSPECT) else 0.0

    def _may_renew_lease(self, name: str) -> bool:
        """Whether the agent's lease may be renewed now.

        The lease covers the assignments in the agent's documents, so they must be sent first: an agent that was declared dead learns what
        happened to its shards before it regains a lease.
        """
        now = self._now()
        free_at = self._stream_states[name].free_at and max(self._stream_states[name].free_at, self.liveness.old_leases_expire_at)
        free = not self._awaited and name not in self.withheld and not self.topics.has_pending(name) and now >= free_at
        return free and self.liveness.extends(now) and self._is_leader()

    def _rejection(self, name: str, registration: Register) -> tuple[str, float]:
        if registration.version != VERSION:
            return "version", TWICE_S
        if not self.term:
            return "not_leader", 0.0
        if not releases.is_supported(registration.build):
            return "release", TWICE_S
        if registration.term > self.term:
            return "stale", 1.0  # the agent has seen a newer leader
        if name not in self.agents and len(self.agents) >= self.agents_max and not self._make_room():
            return "full", TWICE_S
        stream = self._stream_states.get(name)
        if stream is not None and stream.former == registration.instance != 0:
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
            self._notify("back", record)

    def _left(self, record: AgentRecord) -> None:
        record.state = "left"
        record.heard_at = self._now()
        self._stream_states[record.id].entered = False
        self._notify("left", record)

    def _report(self, name: str, stream: _StreamState, report: Report, size_bytes: int) -> None:
        record = self.agents[name]
        if not stream.listener.take(report, size_bytes):
            self.send_to_agent(name, encode(FullReportRequest()))
            return
        record.report = decode(stream.listener.picture, self.sections)
        for malformed in record.report.errors:
            section = malformed.partition(".")[0]  # the agent chooses the rest of `samples.NAME`, and labels must be bounded
            self.misread[section] = self.misread.get(section, 0) + 1
        draining = record.report.state is not None and record.report.state.draining
        if draining != record.draining:
            record.draining = draining
            if draining:
                self._notify("draining", record)
        self._notify("reported", record)
        pace = self._report_interval()
        if pace != stream.pace:
            stream.pace = pace
            self.send_to_agent(name, encode(pace))

    def _report_interval(self) -> ReportInterval:
        """Return the report interval. It doubles in steps as the fleet grows, so it rarely needs resending."""
        step = 2 ** (len(self._stream_states) - 1).bit_length() if self._stream_states else 1
        return ReportInterval(step / REPORTS_PER_S, step / ENTRIES_PER_S)

    def _done(self, name: str, done: CommandAck) -> None:
        agent, future = self._commands.get(done.number, ("", None))
        if agent == name and future is not None and not future.done():
            if done.error:
                future.set_exception(AgentCommandError("refused", f"{name}: {done.error}"))
            else:
                future.set_result(None)

    def _notify(self, event: Happening, record: AgentRecord) -> None:
        for watcher in self._watchers:
            try:
                watcher(event, record)
            except Exception:
                self.fault(event)
