"""Keeps a discovery stream open, and subscribed to the destinations that the application uses."""

import asyncio
import random
import ssl
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final, Protocol

import aiohttp
import msgspec

from agent.core.backoff import Backoff
from agent.core.identity.config import PodCallers
from agent.fleet.discovery.config import ServiceDiscovery
from agent.fleet.discovery.messages import CALLERS_PATH, PATH, SUBSCRIPTIONS_MAX, CallersUpdate, Hello, Resolution, Subscription
from agent.proxy.telemetry.caller_report import CallerReport
from agent.runtime.http_client import client_session, system_context
from agent.runtime.log import Logger

HEARTBEAT_S: Final = 5.0
BACKOFF_MIN_S: Final = 0.1
BACKOFF_MAX_S: Final = 10.0
HAND_IN_S: Final = 3.0
HAND_IN_ATTEMPTS: Final = 3
MESSAGE_BYTES_MAX: Final = 16 * 1024 * 1024
_DECODER: Final = msgspec.json.Decoder(Hello | Resolution | CallersUpdate)


class CallerSubscriber(Protocol):
    """Receives the caller lists of the pod with this UID."""

    pod_uid: str

    def update(self, callers: PodCallers) -> None: ...


class Lookup:
    """One destination."""

    __slots__ = ("resolution", "used_at", "waiters")

    def __init__(self) -> None:
        self.resolution: Resolution | None = None
        self.used_at = 0.0
        self.waiters: list[Callable[[], None]] | None = None
        """A list while traffic should wait for the first resolution."""


class DiscoveryClient:
    """Calls `on_change` when the services or memberships in `lookups`, or `stale`, have changed."""

    def __init__(self, config: ServiceDiscovery, log: Logger, on_change: Callable[[], None]) -> None:
        self._config = config
        self._log = log
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._subscriptions_changed = asyncio.Event()
        self._stale_timer: asyncio.TimerHandle | None = self._loop.call_later(config.fallback_after, partial(self._set_stale, stale=True))
        self._outage_logged = False
        self.lookups: OrderedDict[tuple[str, int], Lookup] = OrderedDict()
        """Least recently used first."""
        self.pinned: tuple[str, int] | None = None
        """A destination that is never dropped."""
        self.zone = ""
        self._reconnect_s = 0.0
        self.connected = False
        self.last_error = ""
        self.stale = False
        """Disconnected for so long that endpoints cannot be trusted, and lookups are not worth waiting for."""
        self.timeouts = 0
        self.own_pod: CallerSubscriber | None = None

    def lookup(self, destination: tuple[str, int]) -> Lookup:
        """Subscribes on first use."""
        lookup = self.lookups.get(destination)
        if lookup is None:
            if len(self.lookups) >= SUBSCRIPTIONS_MAX:
                self._use_pinned()
                self._drop_oldest()
            lookup = self.lookups[destination] = Lookup()
            self._subscriptions_changed.set()
            if not self.stale:
                lookup.waiters = []
                self._loop.call_later(self._config.timeout, self._timed_out, lookup)
        self.lookups.move_to_end(destination)
        lookup.used_at = monotonic()
        return lookup

    async def resolved(self, host: str, port: int) -> Lookup:
        """Waits for the first resolution, up to `discovery.timeout`."""
        lookup = self.lookup((host, port))
        if lookup.waiters is not None:
            released = asyncio.Event()
            lookup.waiters.append(released.set)
            await released.wait()
        return lookup

    def expire(self) -> None:
        """Drop idle destinations, unless they could not be looked up again."""
        cutoff = monotonic() - self._config.idle_timeout
        self._use_pinned()
        while self.connected and self.lookups:
            oldest = next(iter(self.lookups.values()))
            if oldest.used_at > cutoff or oldest.waiters:
                break
            self._drop_oldest()

    def _use_pinned(self) -> None:
        if self.pinned is not None:
            self.lookup(self.pinned)

    def _drop_oldest(self) -> None:
        _, lookup = self.lookups.popitem(last=False)
        self._subscriptions_changed.set()
        if lookup.resolution is not None and lookup.resolution.services:
            self._on_change()

    def _timed_out(self, lookup: Lookup) -> None:
        self.timeouts += lookup.waiters is not None
        self._release(lookup)

    def _release(self, lookup: Lookup) -> None:
        for resume in lookup.waiters or ():
            self._loop.call_soon(resume)
        lookup.waiters = None

    def _set_stale(self, *, stale: bool) -> None:
        if self.stale != stale:
            self.stale = stale
            self._on_change()
            for lookup in self.lookups.values() if stale else ():
                self._release(lookup)

    async def run(self, trust: Callable[[], ssl.SSLContext] | None, server_name: str | None) -> None:
        """Run until cancelled. By default, an HTTPS server is verified by its host name and the system's CAs."""
        config = self._config
        pod_uid = self.own_pod.pod_uid if self.own_pod is not None else ""
        backoff = Backoff(BACKOFF_MIN_S, BACKOFF_MAX_S)
        # A new connection per attempt lets kube-proxy pick another replica.
        connector = aiohttp.TCPConnector(ssl=system_context(), force_close=True)
        async with client_session(aiohttp.ClientTimeout(total=HEARTBEAT_S), connector=connector) as session:
            while True:
                started, problem = monotonic(), "the stream ended"
                try:
                    async with session.ws_connect(
                        config.server + PATH,
                        params={"namespace": config.namespace, "node": config.node, "pod": pod_uid},
                        ssl=trust() if trust is not None else True,
                        server_hostname=server_name,
                        heartbeat=HEARTBEAT_S,
                        max_msg_size=MESSAGE_BYTES_MAX,
                    ) as socket:
                        await self._receive(socket)
                except (OSError, ValueError, aiohttp.ClientError) as error:
                    problem = str(error) or type(error).__name__
                self.last_error = problem
                if not self._outage_logged:
                    self._outage_logged = True
                    self._log.warning("discovery disconnected", server=config.server, error=problem)
                if self._stale_timer is None:
                    self._stale_timer = self._loop.call_later(config.fallback_after, partial(self._set_stale, stale=True))
                if monotonic() - started > BACKOFF_MAX_S:
                    backoff.reset()
                else:
                    backoff.grow()
                await asyncio.sleep(backoff.delay_s * random.uniform(0.5, 1) + self._reconnect_s * random.random())

    async def hand_in(self, report: CallerReport, trust: Callable[[], ssl.SSLContext], server_name: str) -> None:
        """Leave the pod's callers with the injector, so that they outlast the pod."""
        if self.own_pod is None:
            return
        url, query = self._config.server + CALLERS_PATH, {"pod": self.own_pod.pod_uid}
        body, problem = msgspec.json.encode(report), "timed out"
        with suppress(TimeoutError):
            async with asyncio.timeout(HAND_IN_S):
                for _ in range(HAND_IN_ATTEMPTS):  # each may reach another replica
                    try:
                        async with (
                            client_session(aiohttp.ClientTimeout(total=HAND_IN_S)) as session,
                            session.post(url, params=query, data=body, ssl=trust(), server_hostname=server_name, raise_for_status=True),
                        ):
                            return
                    except aiohttp.ClientResponseError as error:
                        problem = f"status {error.status}"
                    except (OSError, aiohttp.ClientError) as error:
                        problem = str(error) or type(error).__name__
        self._log.info("callers not recorded", error=problem)

    async def _receive(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        outdated = set(self.lookups)
        sender = self._loop.create_task(self._send(socket))
        try:
            async for frame in socket:
                if frame.type is aiohttp.WSMsgType.ERROR:
                    raise ConnectionError(str(frame.data))
                message = _DECODER.decode(frame.data)
                if isinstance(message, Hello):
                    self.zone, self._reconnect_s = message.zone, min(message.reconnect_s, BACKOFF_MAX_S)
                elif isinstance(message, CallersUpdate):
                    if self.own_pod is not None:
                        self.own_pod.update(message.callers)
                else:
                    outdated.discard((message.host, message.port))
                    self._store(message)
                if not self.connected and not any(destination in self.lookups for destination in outdated):
                    self._synchronized()
        finally:
            self.connected = False
            sender.cancel()

    def _synchronized(self) -> None:
        self.connected = True
        self._outage_logged = False
        self._log.info("discovery connected", server=self._config.server)
        if self._stale_timer is not None:
            self._stale_timer.cancel()
            self._stale_timer = None
        self._set_stale(stale=False)

    def _store(self, resolution: Resolution) -> None:
        lookup = self.lookups.get((resolution.host, resolution.port))
        if lookup is not None:
            before = lookup.resolution.services if lookup.resolution is not None else {}
            lookup.resolution = resolution
            if resolution.services != before or (resolution.host, resolution.port) == self.pinned:
                self._on_change()
            self._release(lookup)

    async def _send(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        sent: dict[tuple[str, int], Lookup] = {}
        with suppress(ConnectionError):
            while True:
                self._subscriptions_changed.clear()
                current = dict(self.lookups)
                messages = [Subscription(*destination, cancel=True) for destination in sent.keys() - current.keys()]
                messages += [Subscription(*destination) for destination, lookup in current.items() if sent.get(destination) is not lookup]
                sent = current
                for message in messages:
                    await socket.send_bytes(msgspec.json.encode(message))
                await self._subscriptions_changed.wait()
