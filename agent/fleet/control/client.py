"""Keeps the agent connected to the leading coordinator and exposes that connection to the rest of the agent.

No call blocks. Reports are deltas against the last one sent, so the next report covers one that could not be sent.
"""

import asyncio
import traceback
from collections.abc import Callable, Sequence
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from agent.core.backoff import Backoff
from agent.core.host_port import Place, host_of, port_of
from agent.fleet.control.connection import CoordinatorConnection
from agent.fleet.control.core.lease import Lease
from agent.fleet.control.core.messages import (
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
from agent.fleet.control.core.report_delta import DeltaEncoder, plain
from agent.fleet.control.core.sections import ApplicationMetrics, ApplicationState
from agent.fleet.control.document_cache import DocumentCache
from agent.fleet.control.status import ControlStatus
from agent.runtime.log import Logger
from agent.runtime.peers.counters import PeerCounters
from agent.runtime.shielding import shielded

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

LOST_S: Final = 10.0
"""How long the agent names its lost coordinator when registering, so that others do not redirect it back there."""
BEAT_S_MIN: Final = 0.1
HOPS_MAX: Final = 4
"""Maximum redirects followed per round."""
TERM_S: Final = 60.0
"""After seeing a term, the agent rejects leaders with a lower one for this long."""
ANSWER_S: Final = 5.0
"""Initial connect and response timeout, after which the next coordinator is tried. It doubles on repeated timeouts."""
ANSWER_MAX_S: Final = 40.0
RECONNECT_S: Final = 1.0
"""Connect timeout for the leader that was just lost. It is short because that leader may be dead."""
PAUSE_FIRST_S: Final = 0.1
PAUSE_MAX_S: Final = 2.0
"""Maximum of the exponential backoff between rounds over all known coordinators."""
AFTER_MAX_S: Final = 60.0
"""Cap on the retry delay that a coordinator can request."""
SILENCES_MAX: Final = 3
"""Maximum doublings of the idle timeout, which starts at about one lease. It doubles because the coordinator may just be busy."""
BACKOFF_RESET_S: Final = 60.0
"""A connection that lasts this long resets the doubling."""


class Timeouts:
    """Response timeouts, idle timeouts and reconnect backoff for the coordinator connection.

    Thousands of agents may reconnect together, so the delays have jitter and grow after each failure.
    One agent's timeouts. `spread_s` is the reconnect window that the coordinator sets for the fleet's size.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self._answer = Backoff(ANSWER_S, ANSWER_MAX_S)
        self.silence_s = 0.0
        """Idle timeout, after which the connection is dropped."""
        self.spread_s = 0.0
        self.after_s = 0.0
        """Delay before the next round, as requested by a coordinator."""
        self._pause = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        self._silences = 0

    @property
    def answer_s(self) -> float:
        """The connect and response timeout."""
        return self._answer.delay_s

    def timed_out(self) -> None:
        """Double the response timeout."""
        self._answer.grow()

    def welcomed(self, lease_s: float) -> None:
        """Reset the backoff after registering with a leader."""
        self._answer.reset()
        self._pause.reset()
        self.silence_s = lease_s * (1.0 + 0.5 * self._random.random()) * 2.0**self._silences

    def silent(self, held_s: float) -> None:
        """Record an idle timeout on a connection that lasted `held_s`."""
        self._silences = 1 if held_s > BACKOFF_RESET_S else min(self._silences + 1, SILENCES_MAX)

    def lost_s(self) -> float:
        """Return the delay after losing an established connection."""
        return self._random.random() * max(self.spread_s, PAUSE_FIRST_S)

    def retry_delay_s(self) -> float:
        """Return the delay after a round in which no coordinator accepted the agent."""
        self._pause.max_s = max(PAUSE_MAX_S, self.spread_s)
        wait_s = self._random.random() * self._pause.next_s() + min(self.after_s, AFTER_MAX_S)
        self.after_s = 0.0
        return wait_s


class Identity(Struct, frozen=True):
    """This agent's identity. `started_at` is Unix time."""

    id: str
    region: str
    zone: str
    build: str
    started_at: float


class Subscription(Struct):
    """A local subscription to a topic."""

    take: Callable[[bytes], None]
    digest: bytes = b""
    """Digest of the last applied document."""


class ControlClient:
    """The agent's end of the control stream.

    One task tries the coordinators in rounds, follows redirects to the leader and registers there. While connected, `_beat` sends
    heartbeats, whose replies extend the `Lease`, and the sections that features have registered with `report`. Documents go to the
    subscribers of `follow`, and into a cache that serves them without a coordinator.

    `places()` returns coordinator addresses, likeliest leader first. `interval_s()` returns the report interval.
    """

    def __init__(
        self,
        identity: Identity,
        places: Callable[[], Sequence[Place]],
        interval_s: Callable[[], float],
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]] = tuple,
        tls: MutualTls | None = None,
        document_cache: DocumentCache | None = None,
    ) -> None:
        self.identity = identity
        self.connected = False
        """Whether the agent is registered with the leader."""
        self.coordinator = ""
        """Name of the current or last coordinator."""
        self.orders: dict[str, Callable[[dict[str, str]], None]] = {}
        """Command handlers by action. A handler raises ValueError to reject the command."""
        self.counters = PeerCounters()
        self.attempts = 0
        self.losses = 0
        self.faults = 0
        self.documents_taken = 0
        self.documents_failed = 0
        self.from_disk = 0
        """Number of documents applied from the disk cache."""
        self.reports = 0
        self.last_error = ""
        self._redirected = False
        """Whether the coordinator ended the connection with a redirect."""
        self._places = places
        self._addresses: dict[str, str] = {}
        self._interval_s = interval_s
        self._log = log
        self._keys = keys
        self._tls = tls
        self._document_cache = document_cache
        self._random = Random(SystemRandom().getrandbits(64))
        self._loop = asyncio.get_running_loop()
        self._instance = self._random.getrandbits(62) | 1
        self._sections: dict[str, Callable[[], Any]] = {}
        self.application_metrics = ApplicationMetrics()
        """Metrics that the application reported (`POST /load`), for the `replica` section."""
        self.model_server_metrics: Callable[[], dict[str, float]] = dict
        self.application_state: Callable[[], ApplicationState] = lambda: "healthy"
        self._subscriptions: dict[str, Subscription] = {}
        self._unsent_topics: set[str] = set()
        """Subscriptions that the last registration lacks. The coordinator ignores further ones until it has sent its welcome."""
        self._lease = Lease()
        self._encoder = DeltaEncoder()
        self._pace = ReportInterval(0.0, 0.0)
        self._term = 0
        self._term_at = float("-inf")
        self._connection: CoordinatorConnection | None = None
        self._registered_at = 0.0
        self._last_contact_at = 0.0
        self._message_at = float("-inf")
        self._lost_at = float("-inf")
        self._reported_at = 0.0
        self._beat_s = 1.0
        self._timeouts = Timeouts(self._random)
        self._timer: asyncio.TimerHandle | None = None
        self._redirects: list[Place] = []
        self._task: asyncio.Task[None] | None = None
        self._watch: asyncio.Task[None] | None = None

    # -- for the rest of the agent

    @property
    def lease_until(self) -> float:
        """Lease expiry on the loop's monotonic clock. Exclusive shards are served only before it."""
        return self._lease.until

    @property
    def silent_s(self) -> float:
        """Time since any replica of the coordinator last sent a message, whether or not it leads."""
        return self._loop.time() - self._message_at

    def report(self, section: str, read: Callable[[], Any]) -> None:
        """Register a report section. `read` returns JSON-like data; it is called every `control.interval`, and changes are sent."""
        self._sections[section] = read

    def follow(self, topic: str, take: Callable[[bytes], None]) -> None:
        """Call `take` with the topic's document, and again on each change. Without a coordinator, a cached one is passed at once.

        The callback must not block, and its exceptions are reported to the coordinator. Each topic has one subscriber.
        """
        subscription = self._subscriptions[topic] = Subscription(take)
        # With a lease, the agent would serve exclusive shards by a cached map that the leader has not checked.
        may_hold_lease = self.connected or self._loop.time() < self.lease_until
        if self._document_cache is not None and not may_hold_lease:
            cached = self._document_cache.read(topic)
            if cached is not None and not self._apply(topic, subscription, *cached):
                self.from_disk += 1
        if self._connection is not None and self.connected:
            self._connection.send(Subscribe(topic, subscription.digest))
        else:
            self._unsent_topics.add(topic)

    def start(self, addresses: dict[str, str]) -> None:
        """Start connecting to a coordinator. `addresses` holds this agent's listen addresses by kind."""
        self._addresses = addresses
        self._task = self._loop.create_task(self._run())
        if self._tls is not None:
            self._watch = self._loop.create_task(self._tls.watch(self._log))

    async def stop(self, reason: str = "") -> None:
        """Disconnect. A non-empty `reason` tells the coordinator that the agent is leaving permanently."""
        if self._connection is not None and reason:
            self._connection.send(Leave(reason))
        tasks = [task for task in (self._task, self._watch) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._document_cache is not None:
            await self._document_cache.close()

    def report_now(self) -> None:
        """Report now."""
        self._reported_at = float("-inf")
        if self._timer is not None and self.connected:
            self._timer.cancel()
            self._beat()

    def status_json(self) -> ControlStatus:
        """Return the `control` fields of `/status`."""
        return {
            "connected": self.connected,
            "coordinator": self.coordinator,
            "lease_s": round(max(self.lease_until - self._loop.time(), 0.0), 3),
            "reports": self.reports,
            "losses": self.losses,
            "last_error": self.last_error,
            "documents": sum(bool(subscription.digest) for subscription in self._subscriptions.values()),
            "from_disk": self.from_disk,
        }

    # -- connecting

    async def _run(self) -> None:
        leader: Place | None = None
        while True:
            leader = await self._run_round(leader)
            if leader is None:
                await asyncio.sleep(self._timeouts.retry_delay_s())
                continue
            await self._reconnect(leader)

    async def _reconnect(self, leader: Place) -> None:
        """Return to the lost leader for as long as that works.

        Only the connection may have failed, and a follower would keep the agent waiting for an election that never comes.
        """
        while True:
            await asyncio.sleep(self._timeouts.lost_s())
            if self._redirected or not await self._run_connection(leader, RECONNECT_S):
                return

    async def _run_round(self, unresponsive: Place | None) -> Place | None:
        """Try each coordinator, `unresponsive` last, and follow redirects. If one is the leader, return its address after losing it."""
        hops = 0
        places = sorted(self._places(), key=lambda place: place == unresponsive)
        while True:
            if self._redirects and hops < HOPS_MAX:
                hops += 1
                places = [*self._redirects, *(other for other in places if other not in self._redirects)]
            self._redirects = []
            if not places:
                return None
            address = places.pop(0)
            if await self._run_connection(address, self._timeouts.answer_s):
                return address

    async def _run_connection(self, address: Place, connect_s: float) -> bool:
        """Connect and stay until the connection ends. Return whether the agent registered with a leader."""
        self.attempts += 1
        self._redirected = False
        connection = self._connection = CoordinatorConnection(
            self.identity.id, self._keys, self._tls, self._log, self.counters, self._on_message, connect_s
        )
        try:
            await connection.open(address)
            self._registered_at = self._last_contact_at = self._loop.time()
            connection.send(self._registration())
            self._unsent_topics.clear()
            self._await_welcome()
            await shielded(connection.link.ended)
            self.last_error = connection.link.why or "the coordinator closed the connection"
        except (OSError, ValueError) as error:  # an invalid host name raises UnicodeError
            self.last_error = f"{address[0]}:{address[1]}: {str(error) or type(error).__name__}"
            if isinstance(error, TimeoutError) and connect_s > RECONNECT_S:
                self._timeouts.timed_out()
        finally:
            if self._timer is not None:
                self._timer.cancel()
            connection.link.close("the agent is shutting down")
            self._connection = None
            registered, self.connected = self.connected, False
        if registered:
            self.losses += 1
            self._lost_at = self._loop.time()
            write = self._log.info if self._redirected else self._log.warning  # a handover is routine
            write("coordinator_lost", coordinator=self.coordinator, text=self.last_error)
        return registered

    def _registration(self) -> Register:
        identity = self.identity
        follows = tuple(Subscribe(topic, subscription.digest) for topic, subscription in self._subscriptions.items())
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
        self._timer = self._loop.call_later(self._timeouts.answer_s, self._on_welcome_timeout)

    def _on_welcome_timeout(self) -> None:
        if self._connection is not None:
            self._connection.abort(f"no answer within {self._timeouts.answer_s:g} s")

    # -- while connected

    def _beat(self) -> None:
        """Send a heartbeat, and a report if one is due."""
        connection = self._connection
        if connection is None or not self.connected:
            return
        now = self._loop.time()
        if now - self._last_contact_at > self._timeouts.silence_s:
            self._timeouts.silent(now - self._registered_at)
            connection.abort(f"silent for {now - self._last_contact_at:.1f} s")
            return
        self._timer = self._loop.call_later(self._beat_s, self._beat)
        beat = Heartbeat(self._lease.beat(now))
        if now - self._reported_at >= max(self._interval_s(), self._pace.report_s) - self._beat_s / 2 and not connection.full:
            report = self._encoder.report(self._read())
            self._reported_at = now
            if report is not None:
                self.reports += 1
                connection.send(beat, report)
                return
        connection.send(beat)

    def _read(self) -> dict[str, Any]:
        """Read all sections. One that fails or is too large is replaced by a marker, without affecting the others."""
        sections = {}
        for section, read in self._sections.items():
            try:
                value = plain(read())
                size = len(encode(value))
                sections[section] = value if size <= SECTION_BYTES_MAX else {"too_large_bytes": size}
            except Exception:
                self._fault(section)
                sections[section] = {"fault": True}
        return sections

    def _fault(self, where: str) -> None:
        self.faults += 1
        self._log.error("control_fault", where=where, text=traceback.format_exc(limit=-4))

    def _on_message(self, message: FromCoordinator) -> None:
        connection = self._connection
        if connection is None:
            return
        self._message_at = self._last_contact_at = self._loop.time()
        if isinstance(message, HeartbeatAck):
            self._lease.answered(message.number)
            if not self.connected and self._last_contact_at - self._registered_at < LOST_S:
                self._await_welcome()  # the replica is alive but knows no leader yet
        elif isinstance(message, Document):
            self._document(connection, message)
        elif isinstance(message, Welcome):
            self._welcome(connection, message)
        elif isinstance(message, Redirect):
            self._on_redirect(connection, message)
        elif isinstance(message, FullReportRequest):
            self._encoder.begin_again()
            self._reported_at = float("-inf")
        elif isinstance(message, ReportInterval):
            self._pace = message
            self._timeouts.spread_s = message.spread_s
        elif isinstance(message, AgentCommand):
            self._on_command(connection, message)

    def _welcome(self, connection: CoordinatorConnection, welcome: Welcome) -> None:
        now = self._loop.time()
        if welcome.term < self._term and now - self._term_at < TERM_S:
            connection.abort(f"leads in term {welcome.term}, but term {self._term} has been seen")
            return
        self._term, self._term_at = welcome.term, now
        self._beat_s = max(welcome.beat_s, BEAT_S_MIN)
        self._timeouts.welcomed(welcome.lease_s)
        # A lease covers every document that the agent holds, so the coordinator must know all topics before it grants one.
        grants_lease = welcome.counts and not self._unsent_topics
        self._lease.begin(self._registered_at if grants_lease else 0.0, welcome.lease_s)
        for topic in sorted(self._unsent_topics):
            connection.send(Subscribe(topic, self._subscriptions[topic].digest))
        self._encoder.begin_again()
        self._reported_at = float("-inf")
        self.coordinator = welcome.coordinator or connection.link.name
        self.connected = True
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(self._random.random() * self._beat_s, self._beat)
        self._log.info("coordinator_found", coordinator=self.coordinator, term=welcome.term)

    def _on_redirect(self, connection: CoordinatorConnection, redirect: Redirect) -> None:
        for text in redirect.places:
            host, port = host_of(text), port_of(text)
            if host and port and port < 65536:
                self._redirects.append((host, port))
        self._timeouts.after_s = redirect.after_s
        self._redirected = True
        connection.abort(f"sent elsewhere: {redirect.reason}")

    def _document(self, connection: CoordinatorConnection, document: Document) -> None:
        subscription = self._subscriptions.get(document.topic)
        if subscription is None:
            return
        error = self._apply(document.topic, subscription, document.digest, document.body)
        if not error and self._document_cache is not None:
            self._document_cache.keep(document.topic, document.digest, document.body)
        connection.send(DocumentAck(document.topic, document.version, error))

    def _apply(self, topic: str, subscription: Subscription, digest: bytes, body: bytes) -> str:
        """Pass a document to its subscriber. Return the error, or an empty string."""
        try:
            subscription.take(body)
        except Exception as error:
            self._fault(topic)
            self.documents_failed += 1
            return f"{type(error).__name__}: {error}"[:1000]
        self.documents_taken += 1
        subscription.digest = digest
        return ""

    def _on_command(self, connection: CoordinatorConnection, command: AgentCommand) -> None:
        try:
            handler = self.orders.get(command.action)
            if handler is None:
                raise ValueError(f"found the command {command.action!r}, expected one of {', '.join(sorted(self.orders)) or 'none'}")
            handler(command.arguments)
        except Exception as error:
            connection.send(CommandAck(command.number, str(error)[:1000] or type(error).__name__))
        else:
            connection.send(CommandAck(command.number))
