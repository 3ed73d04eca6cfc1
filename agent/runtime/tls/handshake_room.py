"""Room in the byte budget for the TLS handshakes of clients, which hold memory before they have authenticated."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from agent.runtime.byte_budget import GUARANTEED_SHARE, Use, shared_budget

HANDSHAKE_BYTES: Final = 65_536
"""OpenSSL's state and buffers for one handshake."""
STALL_S: Final = 2.0
"""While other handshakes wait for room, one that has taken this long is ended."""


def handshakes_max() -> int:
    """For a listener that leaves further connections in its backlog: as many as the budget has room for at any time."""
    return int(shared_budget().bytes_max * GUARANTEED_SHARE) // HANDSHAKE_BYTES


class HandshakeRoom:
    """Room for one handshake, until `release`. The clients' addresses take turns at waiting."""

    def __init__(self, address: str, start: Callable[[], None], abort: Callable[[], None]) -> None:
        """Unless `is_granted` at once, `start` is called when there is room."""
        self._budget = budget = shared_budget()
        self._start = start
        self._abort = abort
        self._timer: asyncio.TimerHandle | None = None
        self.is_granted = budget.has_room(Use.HANDSHAKE, HANDSHAKE_BYTES)
        if self.is_granted:
            self._claim = budget.take(Use.HANDSHAKE, HANDSHAKE_BYTES)
            self._schedule_check()
        else:
            self._claim = budget.wait(Use.HANDSHAKE, HANDSHAKE_BYTES, self._on_granted, address)

    def _on_granted(self) -> None:
        self.is_granted = True
        self._schedule_check()
        self._start()

    def _schedule_check(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(STALL_S, self._check)

    def _check(self) -> None:
        if self._budget.has_waiters(Use.HANDSHAKE):
            self._abort()
        else:
            self._schedule_check()

    def release(self) -> None:
        self._claim.release()
        if self._timer is not None:
            self._timer.cancel()


@asynccontextmanager
async def room_for_handshake(address: str, timeout_s: float) -> AsyncIterator[None]:
    """Raises TimeoutError if the wait and the handshake take too long together, or if the handshake must give way."""
    granted = asyncio.Event()
    async with asyncio.timeout(timeout_s) as deadline:

        def give_way() -> None:
            if not deadline.expired():
                deadline.reschedule(0)

        room = HandshakeRoom(address, granted.set, give_way)
        try:
            if not room.is_granted:
                await granted.wait()
            yield
        finally:
            room.release()
