"""Decides, for every outbound connection of an agent with an identity, whether to use mTLS and which identity to expect."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from time import monotonic
from typing import Final

from agent.fleet.discovery.client import Lookup
from agent.proxy.upstream.dialer import Route
from agent.runtime.log import Logger
from agent.runtime.resolver import RESOLVER, is_name

ANY_WORKLOAD: Final = "/*"
RETRY_MTLS_S: Final = 60.0
"""How long a peer that turned out to have no sidecar is spared further handshakes."""
FALLBACKS_MAX: Final = 4096
ADDRESSES_MAX: Final = 8
"""Addresses of one name that are looked up."""


class Routes:
    """While discovery cannot confirm its information, a peer that may have a sidecar is offered mTLS first. Plaintext follows only if the
    handshake fails, is logged and counted, and in strict mode never goes to a peer that was last known to have a sidecar."""

    def __init__(
        self,
        lookup: Callable[[str, int], Awaitable[Lookup | None]],
        is_stale: Callable[[], bool],
        is_strict: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._lookup = lookup
        self._is_stale = is_stale
        self._is_strict = is_strict
        self._log = log
        self._plaintext_until: OrderedDict[tuple[str, int], float] = OrderedDict()
        self.fallbacks = 0

    async def route(self, host: str, port: int, identity: str) -> Route:
        """`identity` is the one that discovery last reported for the address, if the caller knows it."""
        if not identity:
            if host in ("127.0.0.1", "::1", "localhost"):
                return Route(host)
            lookup = await self._lookup(host, port)
            resolution = lookup.resolution if lookup is not None else None
            if resolution is None or not resolution.identity:
                if resolution is not None and resolution.service:
                    return Route(host)
                if is_name(host):
                    return await self._by_address(host, port)
                confirmed = resolution is not None and not resolution.stale
                return Route(host) if confirmed or ip_address(host).is_global else self._unconfirmed(host, port, ANY_WORKLOAD)
            identity = resolution.identity
        return self._unconfirmed(host, port, identity) if self._is_stale() and not self._is_strict() else Route(host, identity)

    async def _by_address(self, name: str, port: int) -> Route:
        """For headless Services, aliases and pod names. The connection goes to the address that was checked."""
        with suppress(OSError):  # the connection attempt reports it
            found = await RESOLVER.lookup(name, port)
            routes = await asyncio.gather(*(self.route(address, port, "") for address in found[:ADDRESSES_MAX]))
            return next((route for route in routes if route.identity), Route(name))
        return Route(name)

    def _unconfirmed(self, host: str, port: int, identity: str) -> Route:
        if self._plaintext_until.get((host, port), 0.0) > monotonic():
            return Route(host)
        return Route(host, identity, partial(self._fell_back, host, port))

    def _fell_back(self, host: str, port: int, reason: str) -> None:
        if len(self._plaintext_until) >= FALLBACKS_MAX:
            del self._plaintext_until[next(iter(self._plaintext_until))]
        self._plaintext_until[host, port] = monotonic() + RETRY_MTLS_S
        self.fallbacks += 1
        self._log.warning("connecting without mTLS while discovery is unavailable", host=host, port=port, reason=reason)
