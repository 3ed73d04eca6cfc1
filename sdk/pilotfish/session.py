"""Exactly-once commands: each carries a session ID and a sequence number that stay the same across retries."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

from pilotfish.portal import on_loop
from pilotfish.process import STATE_LOCK

WINDOW_SHARE: Final = 2
"""Use half of the deduplication window, so that the group always remembers every command that may be retried."""
OpenSession = Callable[[], Awaitable[tuple[int, int, float]]]


class Command:
    """Knows its number before that is in flight, so that it can be finished wherever a signal handler interrupts it."""

    numbers: "SessionNumbers | None" = None
    number = 0


class SessionNumbers:
    """One session's sequence numbers. `window` bounds the distance between commands in flight."""

    def __init__(self, session: int, window: int, ttl_s: float) -> None:
        self.session = session
        self.ttl_s = ttl_s
        self._span = max(window // WINDOW_SHARE, 1)
        self._next = 1
        self._in_flight: set[int] = set()

    @property
    def acked(self) -> int:
        """The sequence number up to which all commands have finished."""
        return min(self._in_flight, default=self._next) - 1

    def can_begin(self) -> bool:
        return self._next - self.acked <= self._span

    def begin(self, command: Command | None = None) -> int:
        number = self._next
        self._next += 1
        if command is not None:
            command.number = number
        self._in_flight.add(number)
        return number

    def end(self, number: int) -> None:
        self._in_flight.discard(number)


class Sessions:
    """Opens a session for the first command and replaces it when it expires.

    `make` creates one and returns (session, window, ttl_s). `keep` renews it and returns False if it has expired.
    Blocking callers take numbers in their own threads, and go to the event loop only to wait for a session or for room in its window.
    """

    def __init__(
        self,
        make: OpenSession,
        keep: Callable[[int], Awaitable[bool]],
        end: Callable[[int], Awaitable[None]],
    ) -> None:
        self._make = make
        self._keep = keep
        self._end = end
        self._now: SessionNumbers | None = None
        self._lock = asyncio.Lock()
        self._waiting: list[asyncio.Future[None]] = []
        self._keeper: asyncio.Task[None] | None = None

    @asynccontextmanager
    async def command(self, make: OpenSession | None = None, command: Command | None = None) -> AsyncIterator[dict[str, str]]:
        """Yield the headers for one command and all its retries. `make` replaces the default, if this command opens the session."""
        command = command or Command()
        try:
            while (begun := self._try_begin(command)) is None:
                await on_loop(self._await_room(make or self._make))
            numbers, number, acked = begun
            yield {"Pilotfish-Session": str(numbers.session), "Pilotfish-Request": str(number), "Pilotfish-Acked": str(acked)}
        finally:
            self.finish(command)

    def _try_begin(self, command: Command) -> tuple[SessionNumbers, int, int] | None:
        """Return the session, the command's number and the acknowledged number."""
        with STATE_LOCK:
            numbers = self._now
            if numbers is None or not numbers.can_begin():
                return None
            command.numbers = numbers
            return numbers, numbers.begin(command), numbers.acked

    def finish(self, command: Command) -> None:
        """Idempotent. A number that stayed in flight would block the window for good."""
        if command.numbers is None:
            return
        with STATE_LOCK:
            command.numbers.end(command.number)
            waiting, self._waiting = self._waiting, []
        if waiting:
            waiting[0].get_loop().call_soon_threadsafe(_wake, waiting)

    async def _await_room(self, make: OpenSession) -> None:
        numbers = await self._current(make)
        freed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        with STATE_LOCK:
            if numbers.can_begin():
                return
            self._waiting.append(freed)
        await freed

    async def _current(self, make: OpenSession) -> SessionNumbers:
        async with self._lock:
            numbers = self._now
            if numbers is None:
                numbers = self._now = SessionNumbers(*await make())
                if self._keeper is not None:
                    self._keeper.cancel()
                self._keeper = asyncio.create_task(self._keep_alive(numbers))
            return numbers

    def forget(self, session: str) -> None:
        """Drop an expired session, so that the next command opens a new one."""
        with STATE_LOCK:
            if self._now is not None and str(self._now.session) == session:
                self._now = None

    async def _keep_alive(self, numbers: SessionNumbers) -> None:
        while self._now is numbers:
            await asyncio.sleep(numbers.ttl_s / 3)
            if not await self._keep(numbers.session):
                self.forget(str(numbers.session))

    async def close(self) -> None:
        """End the session if the agent is reachable."""
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            keeper.cancel()
            await asyncio.gather(keeper, return_exceptions=True)
        numbers, self._now = self._now, None
        if numbers is not None:
            await self._end(numbers.session)


def _wake(waiting: list[asyncio.Future[None]]) -> None:
    for future in waiting:
        if not future.done():
            future.set_result(None)
