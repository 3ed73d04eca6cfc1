"""DNS lookups for upstream connections: one lookup serves all concurrent callers, and its result is cached."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from time import monotonic
from typing import Final

Lookup = Callable[[str, int], Awaitable[list[str]]]

_THREADS: Final = ThreadPoolExecutor(32, "dns")
"""Started on demand. The event loop's own resolver runs so few lookups at once that a slow name delays all others."""


def is_name(host: str) -> bool:
    """Whether a host has to be resolved."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, host)
        except OSError:
            continue
        return False
    return not host.startswith("/")


async def system_lookup(host: str, port: int) -> list[str]:
    """Addresses of a name as this machine resolves it (hosts file, DNS). Raises OSError, also for an invalid name."""
    try:
        answers = await asyncio.get_running_loop().run_in_executor(_THREADS, socket.getaddrinfo, host, port, 0, socket.SOCK_STREAM)
    except ValueError as error:  # the IDNA codec rejects empty and overlong labels
        raise socket.gaierror(socket.EAI_NONAME, f"{host!r} is not a valid DNS name") from error
    return list(dict.fromkeys(str(answer[4][0]) for answer in answers))


class CachedName:
    """The addresses of one name. The last result is used during a resolver outage, but not once the name is known not to exist."""

    def __init__(self, host: str, port: int, lookup: Lookup = system_lookup) -> None:
        self._host = host
        self._port = port
        self._lookup = lookup
        self._addresses: list[str] = []
        self._expires_at = 0.0
        self._pending: asyncio.Task[None] | None = None
        self._rotation = 0

    async def addresses(self, ttl_s: float) -> list[str]:
        """Addresses in the order to try them. The preferred family rotates, to preserve round-robin DNS. Raises OSError."""
        if monotonic() >= self._expires_at:
            if self._pending is None:
                self._pending = asyncio.create_task(self._refresh(ttl_s))
            await asyncio.shield(self._pending)
        ipv6 = ":" in self._addresses[0]
        preferred = [address for address in self._addresses if (":" in address) == ipv6]
        fallback = [address for address in self._addresses if (":" in address) != ipv6]
        first = self._rotation % len(preferred)
        self._rotation += 1
        return preferred[first:] + preferred[:first] + fallback

    def expire(self) -> None:
        """Make the next caller look the name up again."""
        self._expires_at = 0.0

    async def _refresh(self, ttl_s: float) -> None:
        try:
            self._addresses = await self._lookup(self._host, self._port)
        except OSError as error:
            if error.errno == socket.EAI_NONAME:
                self._addresses = []
            if not self._addresses:
                raise
        finally:
            self._pending = None
        self._expires_at = monotonic() + ttl_s
