"""Manages an agent's outgoing and incoming peer connections."""

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable, Mapping
from random import Random
from typing import TYPE_CHECKING, Any, Final

from agent.core.backoff import Backoff
from agent.core.host_port import Place
from agent.core.statuses import PeerLinkStatus
from agent.runtime.compiled import mypyc_attr
from agent.runtime.log import Logger
from agent.runtime.peers.counters import PeerCounters
from agent.runtime.peers.link import HANDSHAKE_S, Link
from agent.runtime.peers.redirects import REDIRECTS, open_tunnel
from agent.runtime.peers.wire import Frame
from agent.runtime.shielding import shielded
from agent.runtime.tls.handshake_room import handshakes_max

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

BACKOFF_FIRST_S: Final = 0.05
BACKOFF_MAX_S: Final = 2.0
"""Maximum reconnect delay. It doubles after each failure and is jittered to 50-100%."""
AGE_S: Final = 3600.0
"""Outgoing connections are replaced at 90-100% of this age, so that certificates and keys are checked again."""
INCOMING_MAX: Final = 1024
FIRST_S: Final = 1.0
"""Time for a new connection to send its first bytes, enforced while more than 1/`PRESSURE_DIVISOR` of the handshake slots are in use.
Otherwise silent connections could block all others.
"""
PRESSURE_DIVISOR: Final = 8
BACKLOG: Final = 256
ACCEPT_PAUSE_S: Final = 0.5
REDIRECT_RETRY_S: Final = 5.0


def no_keys() -> tuple[bytes, ...]:
    """The key source of a plaintext cluster."""
    return ()


@mypyc_attr(allow_interpreted_subclasses=True)
class PeerTransport:
    """Sends frames to peers by name.

    `receive(name, frames)` handles incoming frames, and `unreachable(name)` reports that recently sent frames were lost. Both run on the
    event loop and must not raise, except that a PeerError from `receive` closes the connection.
    """

    def __init__(
        self,
        cluster: str,
        name: str,
        receive: Callable[[str, list[Frame]], None],
        unreachable: Callable[[str], None],
        log: Logger,
        random: Random,
        keys: Callable[[], tuple[bytes, ...]] = no_keys,
        tls: MutualTls | None = None,
    ) -> None:
        self.cluster = cluster
        self.name = name
        self.keys = keys
        self.tls = tls
        self.needs_key_with_tls = False
        """A certificate does not stand in for the keys."""
        self.announces_renewals = True
        """False if the next connection may reach another process, which cannot continue the old one."""
        self.log = log
        self.counters = PeerCounters()
        self.place: Place = ("", 0)
        """The listen address, set by `start`."""
        self.incoming_max = INCOMING_MAX
        self.unproved_max = handshakes_max()
        """Of unauthenticated incoming connections. Further ones wait in the accept queue."""
        self.backlog = BACKLOG
        """Length of the kernel's accept queue, which fills while all handshake slots are in use."""
        self.on_connected: Callable[[str], None] = lambda name: None
        self.relays: Callable[[str], frozenset[str] | None] = lambda name: None
        """The regions that may relay a redirected connection to a peer. None: any."""
        self._receive = receive
        self._unreachable = unreachable
        self._random = random
        self._loop = asyncio.get_running_loop()
        self._wanted: dict[str, Place] = {}
        self._dialling: dict[str, asyncio.Task[None]] = {}
        self._outgoing: dict[str, Link] = {}
        self._incoming: dict[str, Link] = {}
        self._links: set[Link] = set()
        self._unproved: set[asyncio.Task[None]] = set()
        self._room: asyncio.Future[None] | None = None
        """Awaited by the accept loop while it is at its limit."""
        self._dirty: list[Link] = []
        self._senders: dict[str, deque[Callable[[], None]]] = {}
        """By peer, the callbacks that wait for room."""
        self._listener: socket.socket | None = None
        self._accepting: asyncio.Task[None] | None = None
        self._stopped = False

    # -- lifecycle

    async def start(self, place: Place) -> None:
        """Listen. Raises OSError if the address is in use."""
        host, port = place
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.socket(family, socket.SOCK_STREAM)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.setblocking(False)  # noqa: FBT003
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            listener.bind((host, port))
            listener.listen(self.backlog)
        except OSError:
            listener.close()
            raise
        self.place = listener.getsockname()[:2]
        self._listener = listener
        self._accepting = self._loop.create_task(self._accept(listener))

    async def stop(self) -> None:
        """Flush queued frames as far as the sockets allow, then close all connections."""
        self._stopped = True
        if self._accepting is not None:
            self._accepting.cancel()  # first, or a newly accepted connection would be missed
            await asyncio.gather(self._accepting, return_exceptions=True)
        tasks = [*self._dialling.values(), *self._unproved]
        links = [*self._links, *self._outgoing.values()]
        for link in links:
            link.close("the agent is shutting down")
        await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for link in links:
            link.abort("the agent is shutting down")
        await asyncio.gather(*(link.ended for link in links if link.ended is not None), return_exceptions=True)
        if self._listener is not None:
            self._listener.close()

    # -- connections

    def want(self, peers: Mapping[str, Place]) -> None:
        """Maintain outgoing connections to exactly these peers. Incoming connections are unaffected."""
        for name in [name for name, address in self._wanted.items() if peers.get(name) != address]:
            self._dialling.pop(name).cancel()
            del self._wanted[name]
            link = self._outgoing.pop(name, None)
            if link is not None:
                link.close("the connection to that address is no longer needed")
                self._loop.call_soon(self._on_link_removed, link)
        for name, address in peers.items():
            if name not in self._wanted and name != self.name and not self._stopped:
                self._wanted[name] = address
                self._dialling[name] = self._loop.create_task(self._keep(name, address))

    def connected(self, name: str) -> bool:
        """Return whether there is a connection to the peer in either direction."""
        return name in self._outgoing or name in self._incoming

    @property
    def incoming(self) -> int:
        """The number of peers with an open incoming connection."""
        return len(self._incoming)

    def waiting_bytes(self, name: str) -> int:
        """Return the bytes not yet sent to the peer."""
        link = self._outgoing.get(name) or self._incoming.get(name)
        return link.waiting_bytes if link is not None else 0

    def socket_to(self, name: str) -> Any:
        """The event loop's wrapper of the socket that `send` uses, or None."""
        link = self._outgoing.get(name) or self._incoming.get(name)
        return link.get_socket() if link is not None else None

    def peers(self) -> dict[str, PeerLinkStatus]:
        """Return the status of each wanted or connected peer."""
        names = sorted({*self._wanted, *self._outgoing, *self._incoming})
        return {
            name: {
                "connected": self.connected(name),
                "outgoing": name in self._outgoing,
                "incoming": name in self._incoming,
                "waiting_bytes": sum(
                    link.waiting_bytes for link in (self._outgoing.get(name), self._incoming.get(name)) if link is not None
                ),
                "identity": next((link.identity for link in (self._outgoing.get(name), self._incoming.get(name)) if link is not None), ""),
            }
            for name in names
        }

    def recheck(self) -> None:
        """Close connections authenticated with a key that is no longer in the ring."""
        keys = self.keys() if self.tls is None else ()
        for link in list(self._links):
            if link.open and link.key and link.key not in keys:
                link.close("its key was removed from the ring")

    # -- credentials, which a subclass can choose for each peer

    def dial_credentials(self, name: str) -> list[MutualTls | None]:
        """What to attempt, in order. None stands for the keys."""
        return [self.tls]

    def accept_credentials(self, accepted: socket.socket) -> MutualTls | None:
        """Called once the peer has sent data."""
        return self.tls

    def authorize(self, link: Link) -> None:
        """Raises PeerError to refuse an authenticated peer."""

    # -- sending

    def send(self, name: str, frame: Frame, is_urgent: bool = False) -> bool:
        """Queue a frame for the end of this event-loop iteration. Returns False if there is no connection.

        An urgent frame overtakes those that are not.
        """
        link = self._outgoing.get(name) or self._incoming.get(name)
        if link is None:
            self.counters.unsent += 1
            self._unreachable(name)
            return False
        if not self._dirty:
            self._loop.call_soon(self.flush)
        self._dirty.append(link)
        link.queue(frame, is_urgent)
        return True

    def when_writable(self, name: str, send: Callable[[], None]) -> None:
        """Call `send` once the peer's connection has room, or has closed: at once if possible, and otherwise in order of arrival."""
        if name not in self._senders and self._has_room(name):
            send()
        else:
            self._senders.setdefault(name, deque()).append(send)

    def _has_room(self, name: str) -> bool:
        link = self._outgoing.get(name) or self._incoming.get(name)
        return link is None or link.has_room

    def _wake_senders(self, name: str) -> None:
        while name in self._senders and self._has_room(name):
            senders = self._senders[name]
            send = senders.popleft()
            if not senders:
                del self._senders[name]
            send()

    def flush(self) -> None:
        """Send queued frames now, without waiting for the end of the event-loop iteration."""
        dirty = self._dirty
        if dirty:
            self._dirty = []
            for link in dirty:
                link.flush()

    # -- link callbacks

    def on_open(self, link: Link) -> None:
        known = self._outgoing if link.expected else self._incoming
        old = known.get(link.name)
        known[link.name] = link
        if old is not None and old is not link:
            old.hand_over(link)
        self.on_connected(link.name)
        self.on_room(link)

    def on_frames(self, link: Link, frames: list[Frame]) -> None:
        self._receive(link.name, frames)

    def on_closed(self, link: Link) -> None:
        known = self._outgoing if link.expected else self._incoming
        if known.get(link.name) is link:
            del known[link.name]
            self._on_link_removed(link)

    def _on_link_removed(self, link: Link) -> None:
        if link.had_unsent_frames or not self.connected(link.name):
            self._unreachable(link.name)
        self.on_room(link)

    def on_frames_lost(self, link: Link) -> None:
        self._unreachable(link.name)

    def on_room(self, link: Link) -> None:
        """The senders run in a later iteration, so that a burst for a fast peer does not stall the event loop."""
        if link.name in self._senders:
            self._loop.call_soon(self._wake_senders, link.name)

    def _new_link(self, expected: str, tls: MutualTls | None) -> Link:
        link = Link(self, self._loop, expected)
        link.tls, link.authorize = tls, self.authorize
        link.needs_key_with_tls = self.needs_key_with_tls
        self._links.add(link)
        link.ended.add_done_callback(lambda _: self._links.discard(link))
        return link

    # -- dialling

    async def _keep(self, name: str, address: Place) -> None:
        """Keep a connection to a peer, until cancelled."""
        backoff = Backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S)
        while True:
            tunnel = REDIRECTS.get(address)
            link = await self._try_dial(name, address, tunnel)
            if link is None and tunnel is not None:
                self.log.warning("network_redirect_failed", peer=name, tunnel=f"{tunnel[0]}:{tunnel[1]}")
                tunnel = None
                link = await self._try_dial(name, address, None)
            if link is not None:
                backoff.reset()
                if await self._hold(link, address, tunnel):
                    continue  # the next connection replaces it
            await asyncio.sleep(backoff.next_s() * (0.5 + 0.5 * self._random.random()))

    async def _hold(self, link: Link, address: Place, tunnel: Place | None) -> bool:
        """Wait until the connection ends (False) or is due for renewal (True). Moves it to the configured tunnel once that works."""
        renew_at = self._loop.time() + AGE_S * (1.0 - 0.1 * self._random.random())
        while not link.ended.done() and self._loop.time() < renew_at:
            await asyncio.wait((link.ended,), timeout=min(REDIRECT_RETRY_S, renew_at - self._loop.time()))
            configured = REDIRECTS.get(address)
            if configured != tunnel and not link.ended.done():
                if self.announces_renewals:
                    await link.agree_on_renewal()
                moved = await self._try_dial(link.name, address, configured)
                if moved is not None:
                    link, tunnel = moved, configured
        if link.ended.done():
            return False
        if self.announces_renewals:
            await link.agree_on_renewal()
        return True

    async def _try_dial(self, name: str, address: Place, tunnel: Place | None) -> Link | None:
        for tls in self.dial_credentials(name):
            try:
                return await self._dial(name, address, tunnel, tls)
            except TimeoutError:  # the path is down, which is no reason to use other credentials
                break
            except OSError:  # includes ssl.SSLError
                continue
        self.counters.dial_failures += 1
        if not self.connected(name):
            self._unreachable(name)
        return None

    async def _dial(self, name: str, address: Place, tunnel: Place | None, tls: MutualTls | None) -> Link:
        secured: dict[str, Any] = {}
        if tls is not None:
            secured = {"ssl": tls.client_context(), "server_hostname": "", "ssl_handshake_timeout": HANDSHAKE_S}
        link = self._new_link(name, tls)
        through = False
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                if tunnel is None:
                    await self._loop.create_connection(lambda: link, address[0], address[1], **secured)
                else:
                    sock = await open_tunnel(tunnel, self.relays(name))
                    await self._loop.create_connection(lambda: link, sock=sock, **secured)
                through = True
                await shielded(link.proved)
        except BaseException:
            link.abort("connection failed")
            if not through:  # after a cancellation, the loop may call `connection_made` but never `connection_lost`
                link.connection_lost(None)
            self._links.discard(link)
            raise
        return link

    # -- accepting

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                accepted, _ = await self._loop.sock_accept(listener)
            except OSError as error:
                if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    await asyncio.sleep(ACCEPT_PAUSE_S)
                else:
                    await asyncio.sleep(0)
                continue
            accepted.setblocking(False)  # noqa: FBT003
            if len(self._links) >= self.incoming_max + len(self._wanted):
                self.counters.drop("too_many")
                accepted.close()
                continue
            task = self._loop.create_task(self._admit(accepted))
            self._unproved.add(task)
            task.add_done_callback(self._admitted)
            if len(self._unproved) >= self.unproved_max:
                self._room = self._loop.create_future()
                await self._room

    def _admitted(self, task: asyncio.Task[None]) -> None:
        self._unproved.discard(task)
        if self._room is not None and not self._room.done():
            self._room.set_result(None)

    async def _sends_in_time(self, accepted: socket.socket) -> bool:
        """Return whether the peer sends data in time. The socket is checked again after a timeout, in case the loop was stalled."""
        if not _silent(accepted):
            return True
        crowded = len(self._unproved) > self.unproved_max // PRESSURE_DIVISOR
        readable: asyncio.Future[None] = self._loop.create_future()
        self._loop.add_reader(accepted, _wake, readable)
        try:
            await asyncio.wait((readable,), timeout=FIRST_S if crowded else HANDSHAKE_S)
        except asyncio.CancelledError:
            self._loop.remove_reader(accepted)
            accepted.close()
            raise
        self._loop.remove_reader(accepted)
        return not _silent(accepted)

    async def _admit(self, accepted: socket.socket) -> None:
        if not await self._sends_in_time(accepted):
            self.counters.drop("silent")
            accepted.close()
            return
        secured: dict[str, Any] = {}
        if (tls := self.accept_credentials(accepted)) is not None:
            secured = {"ssl": tls.server_context(), "ssl_handshake_timeout": HANDSHAKE_S}
        link = self._new_link("", tls)
        through = False
        try:
            await self._loop.connect_accepted_socket(lambda: link, accepted, **secured)
            through = True
            await shielded(link.proved)
        except OSError:  # already logged and counted, except for TLS failures
            if tls is not None and not link.why:
                self.counters.drop("tls")
            link.abort("connection failed")
        except BaseException:
            link.abort("the agent is shutting down")
            if not through:  # the loop calls `connection_made` but never `connection_lost` in this case
                link.connection_lost(None)
            accepted.close()
            raise
        finally:
            if not link.proved.done() or link.proved.exception() is not None:
                self._links.discard(link)


def _wake(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)


def _silent(accepted: socket.socket) -> bool:
    """Return whether neither data nor EOF has arrived."""
    try:
        accepted.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return True
    except OSError:  # the next read reports and counts it
        return False
    return False
