"""One authenticated connection to a coordinator, closed on any protocol violation."""

import asyncio
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from agent.core.host_port import Place
from agent.core.token_bucket import TokenBucket
from agent.fleet.control.core.messages import LABEL, FromAgent, FromCoordinator, Unreadable, encode, from_coordinator
from agent.runtime.log import Logger
from agent.runtime.peers.counters import PeerCounters
from agent.runtime.peers.link import Link
from agent.runtime.peers.wire import SERVICE, Frame, PeerError
from agent.runtime.shielding import shielded

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

MESSAGES_PER_S: Final = 200
MESSAGES_MAX: Final = 2_000
"""Burst allowance, enough for every topic's document after an idle period."""
BYTES_PER_S: Final = 4 * 1024 * 1024
BYTES_MAX: Final = 64 * 1024 * 1024
WAITING_BYTES_MAX: Final = 512 * 1024
"""Reports are skipped while more than this is queued. The next one sent includes their changes."""


class CoordinatorConnection:
    """A single-use connection. `take` receives each message. `patience_s` limits connecting and authenticating."""

    def __init__(
        self,
        name: str,
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None,
        log: Logger,
        counters: PeerCounters,
        take: Callable[[FromCoordinator], None],
        patience_s: float,
    ) -> None:
        self.cluster = LABEL
        self.name = name
        self.keys = keys
        self.tls = tls
        self.log = log
        self.counters = counters
        self._on_message = take
        self._loop = asyncio.get_running_loop()
        self.link = Link(self, self._loop, dials=True, handshake_s=patience_s)
        """Has the coordinator's name once it has authenticated, and the reason if this side has closed the connection."""
        self._timeout_s = patience_s
        self._messages = TokenBucket(MESSAGES_PER_S, MESSAGES_MAX, self._loop.time())
        self._bytes = TokenBucket(BYTES_PER_S, BYTES_MAX, self._loop.time())

    @property
    def full(self) -> bool:
        """Whether the send queue is backed up."""
        return self.link.waiting_bytes > WAITING_BYTES_MAX

    async def open(self, place: Place) -> None:
        """Raises OSError or TimeoutError."""
        tls_options: dict[str, Any] = {}
        if self.tls is not None:
            tls_options = {"ssl": self.tls.client_context(), "server_hostname": "", "ssl_handshake_timeout": self._timeout_s}
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._loop.create_connection(lambda: self.link, place[0], place[1], **tls_options)
                await shielded(self.link.proved)
        except ssl.SSLError as error:
            self.link.abort("connection failed")
            raise OSError(f"TLS: {error}") from None
        except BaseException:
            self.link.abort("connection failed")
            raise

    def send(self, *messages: FromAgent) -> None:
        """Send the messages in one write."""
        if self.link.open:
            for message in messages:
                self.link.queue(Frame("", SERVICE, 0, 0, encode(message)))
            self.link.flush()

    def abort(self, reason: str) -> None:
        self.link.abort(reason)

    # -- link callbacks

    def on_open(self, link: Link) -> None:
        """Nothing to do: `open` awaits the handshake."""

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        self._count(frames)
        for frame in frames:
            try:
                message = from_coordinator(frame.payload)
            except Unreadable as error:
                raise PeerError("malformed", f"malformed message from coordinator: {error}") from None
            self._on_message(message)

    def on_closed(self, link: Link) -> None:
        """Nothing to do: the owner awaits `ended`."""

    def on_frames_lost(self, link: Link) -> None:
        link.abort("the coordinator is not reading from the connection")

    def on_room(self, link: Link) -> None:
        """Nothing to do: the owner checks `full` before each report."""

    def _count(self, frames: list[Frame]) -> None:
        """Rate-limit incoming frames, so a faulty coordinator cannot exhaust this agent's CPU."""
        now = self._loop.time()
        self._messages.take(len(frames), now)
        self._bytes.take(sum(len(frame.payload) for frame in frames), now)
        if self._messages.level(now) < 0.0 or self._bytes.level(now) < 0.0:
            raise PeerError("flood", "the coordinator sent too much data")
