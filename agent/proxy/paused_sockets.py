"""Notices resets on sockets that are not being read, which the event loop does not watch."""

import asyncio
from typing import Any, Final

from agent.runtime.sockets import was_reset

POLL_S: Final = 0.5


class PausedSockets:
    """Polls paused transports, and aborts those whose peer has gone."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._transports: set[Any] = set()
        self._scheduled = False

    def add(self, transport: Any) -> None:
        self._transports.add(transport)
        self._schedule()

    def discard(self, transport: Any) -> None:
        self._transports.discard(transport)

    def _schedule(self) -> None:
        if self._transports and not self._scheduled:
            self._scheduled = True
            self._loop.call_later(POLL_S, self._poll)

    def _poll(self) -> None:
        self._scheduled = False
        for transport in [transport for transport in self._transports if transport.is_closing() or was_reset(transport)]:
            self._transports.discard(transport)
            transport.abort()
        self._schedule()
