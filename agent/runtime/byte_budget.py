"""One budget for the messages that the process holds: on every API listener, for plugins, SQL and handshakes, and for other agents.

A claim fits if the budget has room, or else if its `Use` is within a guaranteed share. So slow readers cannot stop writes, nor long model
calls anything else. Claims that do not fit wait, and senders take turns. Small messages are not counted, and never wait.

The room shrinks as the rest of the process fills its memory limit, since how much is left depends on the features in use.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from functools import cache
from math import inf
from typing import Final

MIB: Final = 1024 * 1024
BYTES_MIN: Final = 32 * MIB
BYTES_MAX: Final = 1024 * MIB
MEMORY_SHARE: Final = 1 / 8
"""Of the memory limit."""
COPIES: Final = 6
"""A request takes up to this many times its size while the agent parses, stores and forwards it."""
ROOM_SHARE_MIN: Final = 1 / 8
"""Of the budget, however little memory is free."""
GUARANTEED_SHARE: Final = 1 / 8
SMALL_REQUEST_BYTES: Final = 4096
SMALL_RESPONSE_BYTES: Final = 65_536
MODEST_BYTES: Final = 256 * 1024
"""While no memory is free, larger claims are granted one at a time."""


class Use(Enum):
    REQUEST = auto()
    BROWSER_REQUEST = auto()
    LONG_REQUEST = auto()
    """Such as a chat completion, which lasts as long as the model writes."""
    LARGE_REQUEST = auto()
    """Beyond the listener's ordinary limit."""
    WAITING_REQUEST = auto()
    """The start of a request, read before it turned out that the rest must wait."""
    PLUGIN_REQUEST = auto()
    LARGE_PLUGIN_REQUEST = auto()
    SQL_MESSAGE = auto()
    LARGE_SQL_MESSAGE = auto()
    RESPONSE = auto()
    BROWSER_RESPONSE = auto()
    PLUGIN_RESPONSE = auto()
    HANDSHAKE = auto()


_COUNTED_WITH_COPIES: Final = (Use.PLUGIN_REQUEST, Use.LARGE_PLUGIN_REQUEST, Use.SQL_MESSAGE, Use.LARGE_SQL_MESSAGE)
"""Their claims include the parsed forms, so they may take half of the free memory."""


class Claim:
    """Bytes that are held, or awaited. The holder must `release` it in either case."""

    def __init__(self, budget: ByteBudget, use: Use, size: int) -> None:
        self.budget = budget
        self.use = use
        self.size = size
        self.is_granted = False
        self.is_released = False

    def resize(self, size: int) -> None:
        """Of a granted claim, whether or not there is room."""
        if not self.is_released:
            change, self.size = size - self.size, size
            self.budget.add(self.use, change)

    def grow(self, size: int) -> bool:
        """Return whether there was room for this many more bytes. A use's only claim may have any size."""
        is_alone = self.budget.used_by[self.use] == self.size
        if not is_alone and not self.budget.fits(self.use, size):
            return False
        self.resize(self.size + size)
        return True

    def release(self) -> None:
        if not self.is_released:
            self.is_released = True
            self.budget.add(self.use, -self.size if self.is_granted else 0)


class _Waiter(Claim):
    def __init__(self, budget: ByteBudget, use: Use, size: int, on_granted: Callable[[], None]) -> None:
        super().__init__(budget, use, size)
        self.loop = asyncio.get_running_loop()
        self._on_granted: Callable[[], None] | None = on_granted

    def notify(self) -> None:
        if self._on_granted is not None:
            self._on_granted()

    def release(self) -> None:
        self._on_granted = None  # a reference cycle would keep the holder's bytes until the next garbage collection
        super().release()


class ByteBudget:
    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self._free_bytes = inf
        self.measure_free: Callable[[], float] | None = None
        """Returns how much more memory the process may take."""
        self.used_by = dict.fromkeys(Use, 0)
        self.unread_until = 0.0
        """Until this loop time, a lack of room may be due to clients that have stopped reading."""
        self._waiters: dict[Use, dict[str, deque[_Waiter]]] = {}
        """By use and sender. The sender whose turn is next comes first."""

    def follow(self, memory_limit: int) -> None:
        """Take the size from the process's memory limit, which is 0 if there is none."""
        share = int(memory_limit * MEMORY_SHARE) or BYTES_MAX
        self.bytes_max = min(max(share, BYTES_MIN), BYTES_MAX)

    def has_free_memory(self) -> bool:
        """Measures it, because one iteration of a busy event loop can take a lot."""
        if self.measure_free is not None:
            self._free_bytes = self.measure_free()
        return self._free_bytes > 0

    def poll(self) -> None:
        """Call this periodically, since memory also becomes free without a claim's release."""
        self.has_free_memory()
        self._grant_waiters()

    def room_bytes(self, use: Use = Use.REQUEST) -> float:
        affordable = self._free_bytes / (2 if use in _COUNTED_WITH_COPIES else COPIES)
        return min(max(affordable, self.bytes_max * ROOM_SHARE_MIN), self.bytes_max)

    def fits(self, use: Use, size: int) -> bool:
        active_bytes = self.used_bytes - self.used_by[Use.WAITING_REQUEST]
        if size > MODEST_BYTES and not self.has_free_memory() and active_bytes > MODEST_BYTES:
            return False
        room, used = self.room_bytes(use), self.used_by[use]
        if self.used_bytes + size <= room or used + size <= room * GUARANTEED_SHARE:
            return True
        # A use's only claim may exceed the room, but a huge one must not be the end of the process.
        return not used and (size <= self.bytes_max / 2 or size + COPIES * self.used_bytes <= self._free_bytes)

    def has_waiters(self, use: Use) -> bool:
        return use in self._waiters

    @property
    def is_contended(self) -> bool:
        return bool(self._waiters)

    def has_room(self, use: Use, size: int) -> bool:
        """Whether a claim would be granted at once."""
        return use not in self._waiters and self.fits(use, size)

    def take(self, use: Use, size: int) -> Claim:
        """Count these bytes, whether or not there is room."""
        claim = Claim(self, use, size)
        self._grant(claim)
        return claim

    def wait(self, use: Use, size: int, on_granted: Callable[[], None], sender: str = "") -> Claim:
        """`on_granted` is called later, unless the claim is released first.

        Without a `sender`, claims of a similar size count as one, so that a burst of large ones does not keep a smaller one waiting.
        """
        sender = sender or str(size.bit_length())
        waiter = _Waiter(self, use, size, on_granted)
        self._waiters.setdefault(use, {}).setdefault(sender, deque()).append(waiter)
        self._grant_waiters()
        return waiter

    async def acquire(self, use: Use, size: int, sender: str = "") -> Claim:
        if self.has_room(use, size):
            return self.take(use, size)
        granted = asyncio.Event()
        claim = self.wait(use, size, granted.set, sender)
        try:
            await granted.wait()
        except asyncio.CancelledError:
            claim.release()
            raise
        return claim

    def add(self, use: Use, change: int) -> None:
        self.used_bytes += change
        self.used_by[use] += change
        if change <= 0 and self._waiters:
            self._grant_waiters()

    def _grant(self, claim: Claim) -> None:
        claim.is_granted = True
        self.used_bytes += claim.size
        self.used_by[claim.use] += claim.size

    def _grant_waiters(self) -> None:
        for use, by_sender in list(self._waiters.items()):
            while by_sender and self._grant_next(by_sender):
                pass
            if not by_sender:
                del self._waiters[use]

    def _grant_next(self, by_sender: dict[str, deque[_Waiter]]) -> bool:
        """Return False if the next waiter does not fit."""
        sender, queue = next(iter(by_sender.items()))
        waiter = queue[0]
        if not waiter.is_released:
            if not self.fits(waiter.use, waiter.size):
                return False
            self._grant(waiter)
            waiter.loop.call_soon(waiter.notify)
        queue.popleft()
        del by_sender[sender]
        if queue:
            by_sender[sender] = queue
        return True


@cache
def shared_budget() -> ByteBudget:
    return ByteBudget(BYTES_MAX)
