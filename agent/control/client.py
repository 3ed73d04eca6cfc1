"""Keeps the agent connected to the leading coordinator and exposes that connection to the rest of the agent.

No call blocks. Reports are deltas against the last one sent, so the next report covers one that could not be sent.
"""

import asyncio
import traceback
from collections.abc import Callable, Sequence
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from agent.control.connection import CoordinatorConnection
from agent.control.document_cache import DocumentCache
from agent.control.timeouts import Timeouts
from agent.core.control.lease import Lease
from agent.core.control.messages import (
    SECTION_BYTES_MAX,
    VERSION,
    AgentCommand,
    CommandAck,
    Document,
    DocumentAck,
    FromCoordinator,
    FullReportRequest,
    Heartbeat,
    HeartbeatAck,
    Leave,
    Redirect,
    Register,
    ReportInterval,
    Subscribe,
    Welcome,
    encode,
)
from agent.core.control.report_delta import DeltaEncoder, plain
from agent.core.control.sections import ApplicationMetrics
from agent.core.swim.messages import Place
from agent.runtime.log import Logger
from agent.runtime.peers.counters import PeerCounters

if TYPE_CHECKING:
    from agent.runtime.transport.tls import MutualTls

LOST_S: Final = 10.0
"""So long the other coordinators are told which one was lost: until they know that it leads no more."""
BEAT_S_MIN: Final = 0.1
HOPS_MAX: Final = 4
"""Coordinators that send us on to each other."""
TERM_S: Final = 60.0
"""A leader of a lower term than was heard is not believed for so long."""


class Identity(Struct, frozen=True):
    """Who this agent is. `started_at`: Unix time."""

    id: str
    region: str
    zone: str
    build: str
    started_at: float


class Subscription:
    """A topic that something here follows."""

    __slots__ = ("digest", "take")

    def __init__(self, take: Callable[[bytes], None]) -> None:
        self.take = take
        self.digest = b""
        """Of the document that was applied last."""


class ControlClient:
    """`places()`: where coordinators may be now, the likeliest leader first. `interval_s()`: between two reports."""

    def __init__(
        self,
        identity: Identity,
        places: Callable[[], Sequence[Place]],
        interval_s: Callable[[], float],
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]] = tuple,
        tls: "MutualTls | None" = None,
        random: Random | None = None,
        document_cache: DocumentCache | None = None,
    ) -> None:
        self.identity = identity
        self.connected = False
        """Whether a coordinator that leads hears this agent."""
        self.coordinator = ""
        """Its name; or that of the last."""
        self.orders: dict[str, Callable[[dict[str, str]], None]] = {}
        """Action → what does it; raises ValueError for what is not done."""
        self.counters = PeerCounters()
        self.attempts = 0
        self.losses = 0
        self.faults = 0
        self.documents_taken = 0
        self.documents_failed = 0
        self.from_disk = 0
        """Documents that were there before any coordinator was heard."""
        self.reports = 0
        self.last_error = ""
        self._dismissed = False
        """The coordinator itself has ended the connection, and said that another leads."""
        self._places = places
        self._addresses: dict[str, str] = {}
        self._interval_s = interval_s
        self._log = log
        self._keys = keys
        self._tls = tls
        self._document_cache = document_cache
        self._random = random or Random(SystemRandom().getrandbits(64))
        self._loop = asyncio.get_running_loop()
        self._instance = self._random.getrandbits(62) | 1
        self._sections: dict[str, Callable[[], Any]] = {}
        self.said = ApplicationMetrics()
        """By the application (`POST /load`), for section `replica`."""
        self._followed: dict[str, Subscription] = {}
        self._lease = Lease()
        self._encoder = DeltaEncoder()
        self._pace = ReportInterval(0.0, 0.0)
        self._term = 0
        self._term_at = float("-inf")
        self._line: CoordinatorConnection | None = None
        self._entered_at = 0.0
        self._heard_at = 0.0
        self._lost_at = float("-inf")
        self._reported_at = 0.0
        self._beat_s = 1.0
        self._timeouts = Timeouts(self._random)
        self._timer: asyncio.TimerHandle | None = None
        self._sent_on: list[Place] = []
        self._task: asyncio.Task[None] | None = None
        self._watch: asyncio.Task[None] | None = None

    # -- for the rest of the agent

    @property
    def lease_until(self) -> float:
        """By the loop's (monotonic) clock: what is exclusive is served only before it."""
        return self._lease.until

    def report(self, section: str, read: Callable[[], Any]) -> None:
        """Have what `read` returns (JSON-like) told under that name: read each `control.interval`, sent where it changed."""
        self._sections[section] = read

    def follow(self, topic: str, take: Callable[[bytes], None]) -> None:
        """Call `take` with the topic's latest document, at once where it is known, and on each change. It must not block; where it raises,
        the coordinator hears so. One follower a topic."""
        followed = self._followed[topic] = Subscription(take)
        kept = self._document_cache.read(topic) if self._document_cache is not None else None
        if kept is not None and not self._apply(topic, followed, *kept):
            self.from_disk += 1
        if self._line is not None and self.connected:
            self._line.say(Subscribe(topic, followed.digest))

    def start(self, addresses: dict[str, str]) -> None:
        """Begin to look for a coordinator. addresses: kind → where this agent listens."""
        self._addresses = addresses
        self._task = self._loop.create_task(self._run())
        if self._tls is not None:
            self._watch = self._loop.create_task(self._tls.watch(self._log))

    async def stop(self, reason: str = "") -> None:
        """Be silent. reason: why this agent stops for good, which the coordinator is told."""
        if self._line is not None and reason:
            self._line.say(Leave(reason))
        tasks = [task for task in (self._task, self._watch) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._document_cache is not None:
            await self._document_cache.close()

    def tell(self) -> None:
        """Report now."""
        self._reported_at = float("-inf")
        if self._timer is not None and self.connected:
            self._timer.cancel()
            self._beat()

    def shown(self) -> dict[str, Any]:
        """For people."""
        return {
            "connected": self.connected,
            "coordinator": self.coordinator,
            "lease_s": round(max(self.lease_until - self._loop.time(), 0.0), 3),
            "reports": self.reports,
            "losses": self.losses,
            "last_error": self.last_error,
            "documents": sum(bool(followed.digest) for followed in self._followed.values()),
            "from_disk": self.from_disk,
        }

    # -- finding one

    async def _run(self) -> None:
        while True:
            held = False
            hops = 0
            places = list(self._places())
            while places:
                place = places.pop(0)
                if await self._hold(place):
                    held = True
                    break
                if self._sent_on and hops < HOPS_MAX:
                    hops += 1
                    places = [*self._sent_on, *(other for other in places if other not in self._sent_on)]
                self._sent_on = []
            await asyncio.sleep(self._timeouts.lost_s() if held else self._timeouts.vain_s())

    async def _hold(self, place: Place) -> bool:
        """Stay with the coordinator there for as long as it goes. Whether it was one that leads."""
        self.attempts += 1
        self._dismissed = False
        answer_s = self._timeouts.answer_s
        line = self._line = CoordinatorConnection(
            self.identity.id, self._keys, self._tls, self._log, self.counters, self._on_message, answer_s
        )
        try:
            await line.open(place)
            self._entered_at = self._heard_at = self._loop.time()
            line.say(self._enter())
            self._await_welcome()
            await asyncio.shield(line.ended)
            self.last_error = line.why or "the coordinator closed the connection"
        except (OSError, ValueError) as error:  # a name that is none is a UnicodeError
            self.last_error = f"{place[0]}:{place[1]}: {str(error) or type(error).__name__}"
            if isinstance(error, TimeoutError):
                self._timeouts.timed_out()
        finally:
            if self._timer is not None:
                self._timer.cancel()
            line.close("the agent is shutting down")
            self._line = None
            held, self.connected = self.connected, False
        if held:
            self.losses += 1
            self._lost_at = self._loop.time()
            write = self._log.info if self._dismissed else self._log.warning  # one that hands over is no trouble
            write("coordinator_lost", coordinator=self.coordinator, text=self.last_error)
        return held

    def _enter(self) -> Register:
        identity = self.identity
        follows = tuple(Subscribe(topic, followed.digest) for topic, followed in self._followed.items())
        term = self._term if self._loop.time() - self._term_at < TERM_S else 0
        return Register(
            VERSION,
            self._instance,
            identity.region,
            identity.zone,
            identity.build,
            identity.started_at,
            self._addresses,
            follows,
            term,
            self.coordinator if self._loop.time() - self._lost_at < LOST_S else "",
        )

    def _await_welcome(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(self._timeouts.answer_s, self._not_welcome)

    def _not_welcome(self) -> None:
        if self._line is not None:
            self._line.abort(f"no answer within {self._timeouts.answer_s:g} s")

    # -- with one

    def _beat(self) -> None:
        """Each heartbeat: say so, and report where it is time."""
        line = self._line
        if line is None or not self.connected:
            return
        now = self._loop.time()
        if now - self._heard_at > self._timeouts.silence_s:
            self._timeouts.silent(now - self._entered_at)
            line.abort(f"silent for {now - self._heard_at:.1f} s")
            return
        self._timer = self._loop.call_later(self._beat_s, self._beat)
        beat = Heartbeat(self._lease.beat(now))
        if now - self._reported_at >= max(self._interval_s(), self._pace.report_s) - self._beat_s / 2 and not line.full:
            report = self._encoder.report(self._read())
            self._reported_at = now
            if report is not None:
                self.reports += 1
                line.say(beat, report)
                return
        line.say(beat)

    def _read(self) -> dict[str, Any]:
        """All sections as they are now. One that cannot be read or told says so, and holds up no other."""
        picture = {}
        for section, read in self._sections.items():
            try:
                value = plain(read())
                size = len(encode(value))
                picture[section] = value if size <= SECTION_BYTES_MAX else {"too_large_bytes": size}
            except Exception:
                self._fault(section)
                picture[section] = {"fault": True}
        return picture

    def _fault(self, where: str) -> None:
        self.faults += 1
        self._log.error("control_fault", where=where, text=traceback.format_exc(limit=-4))

    def _on_message(self, message: FromCoordinator) -> None:
        line = self._line
        if line is None:
            return
        self._heard_at = self._loop.time()
        if isinstance(message, HeartbeatAck):
            self._lease.answered(message.number)
            if not self.connected and self._heard_at - self._entered_at < LOST_S:
                self._await_welcome()  # it has heard us, and nobody leads yet, as far as it knows
        elif isinstance(message, Document):
            self._document(line, message)
        elif isinstance(message, Welcome):
            self._welcome(line, message)
        elif isinstance(message, Redirect):
            self._elsewhere(line, message)
        elif isinstance(message, FullReportRequest):
            self._encoder.begin_again()
            self._reported_at = float("-inf")
        elif isinstance(message, ReportInterval):
            self._pace = message
            self._timeouts.spread_s = message.spread_s
        elif isinstance(message, AgentCommand):
            self._order(line, message)

    def _welcome(self, line: CoordinatorConnection, welcome: Welcome) -> None:
        now = self._loop.time()
        if welcome.term < self._term and now - self._term_at < TERM_S:
            line.abort(f"leads in term {welcome.term}, but term {self._term} has been seen")
            return
        self._term, self._term_at = welcome.term, now
        self._beat_s = max(welcome.beat_s, BEAT_S_MIN)
        self._timeouts.welcomed(welcome.lease_s)
        self._lease.begin(self._entered_at if welcome.counts else 0.0, welcome.lease_s)
        self._encoder.begin_again()
        self._reported_at = float("-inf")
        self.coordinator = welcome.coordinator or line.coordinator
        self.connected = True
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(self._random.random() * self._beat_s, self._beat)
        self._log.info("coordinator_found", coordinator=self.coordinator, term=welcome.term)

    def _elsewhere(self, line: CoordinatorConnection, elsewhere: Redirect) -> None:
        for text in elsewhere.places:
            host, _, port = text.rpartition(":")
            if host and port.isdecimal() and 0 < int(port) < 65536:
                self._sent_on.append((host.strip("[]"), int(port)))
        self._timeouts.after_s = elsewhere.after_s
        self._dismissed = True
        line.abort(f"sent elsewhere: {elsewhere.reason}")

    def _document(self, line: CoordinatorConnection, document: Document) -> None:
        followed = self._followed.get(document.topic)
        if followed is None:
            return
        error = self._apply(document.topic, followed, document.digest, document.body)
        if not error and self._document_cache is not None:
            self._document_cache.keep(document.topic, document.digest, document.body)
        line.say(DocumentAck(document.topic, document.version, error))

    def _apply(self, topic: str, followed: Subscription, digest: bytes, body: bytes) -> str:
        """Hand a document to who follows the topic; why it was not taken."""
        try:
            followed.take(body)
        except Exception as error:
            self._fault(topic)
            self.documents_failed += 1
            return f"{type(error).__name__}: {error}"[:1000]
        self.documents_taken += 1
        followed.digest = digest
        return ""

    def _order(self, line: CoordinatorConnection, order: AgentCommand) -> None:
        try:
            act = self.orders.get(order.action)
            if act is None:
                raise ValueError(f"found the command {order.action!r}, expected one of {', '.join(sorted(self.orders)) or 'none'}")
            act(order.arguments)
        except Exception as error:
            line.say(CommandAck(order.number, str(error)[:1000] or type(error).__name__))
        else:
            line.say(CommandAck(order.number))
