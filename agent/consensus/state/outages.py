"""Tells open watches and observers when this agent has lost its leader, since they would otherwise look merely quiet."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.consensus.state.service import Service

POLL_S: Final = 0.25
INTERRUPTED: Final = {"error": "no_leader", "detail": "this agent has lost its leader: changes may be missing until it has one again"}

Listener = Callable[[bool], None]
"""Called with True when a lasting outage begins, and with False when it ends."""


class Outages:
    def __init__(self, service: Service) -> None:
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._listeners: dict[Listener, bool] = {}
        """What each listener was last told."""
        self._is_settled = True
        """Whether every listener knows that there is no outage."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, listener: Listener) -> None:
        self._listeners[listener] = False
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._poll)

    def drop(self, listener: Listener) -> None:
        self._listeners.pop(listener, None)

    def _poll(self) -> None:
        self._timer = self._loop.call_later(POLL_S, self._poll) if self._listeners else None
        is_out = self._service.has_lost_leader
        if self._is_settled and not is_out:
            return
        self._is_settled = not is_out
        for listener in [listener for listener, was_out in self._listeners.items() if was_out != is_out]:
            if listener in self._listeners:
                self._listeners[listener] = is_out
                listener(is_out)
