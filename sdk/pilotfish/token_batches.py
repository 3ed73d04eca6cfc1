"""Gathers the tokens of all of a client's replies into one request."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

from pilotfish.errors import SidecarError

INTERVAL_S: Final = 0.025
"""The least time between two requests. A token after a pause is sent at once."""
BEAT_S: Final = 0.1
CROWD: Final = 8
"""After a request for this many replies, the next leaves at a multiple of BEAT_S on the wall clock, on which busy agents tick too."""
REPLIES_MAX: Final = 256
ITEM_BYTES_MAX: Final = 4096
_Item = tuple[str, "asyncio.Future[bool]"]


def _pause_s(replies: int) -> float:
    """From a request for this many replies until the next."""
    if replies < CROWD:
        return INTERVAL_S
    return INTERVAL_S + BEAT_S - (time.time() + INTERVAL_S) % BEAT_S


def _has_first_token(tokens: dict[str, Any]) -> bool:
    """Of the text, or of a reply that begins with reasoning."""
    return not tokens.get("offset") and bool(tokens.get("text") or not tokens.get("parts_offset"))


class TokenBatches:
    def __init__(self, post: Callable[[bytes], Awaitable[list[bool]]]) -> None:
        self._post = post
        self._items: list[_Item] = []
        self._next_at = 0.0
        self._is_on_beat = False
        self._tasks: set[asyncio.Task[None]] = set()

    async def offer(self, tokens: dict[str, Any], **reply: str) -> bool:
        """Whether the agent has taken the tokens. Otherwise they need a request of their own."""
        if "end" in tokens or (self._is_on_beat and _has_first_token(tokens)):
            return False
        encoded = json.dumps({**reply, "tokens": tokens})
        if len(encoded) > ITEM_BYTES_MAX:
            return False
        if len(self._items) in (0, REPLIES_MAX):
            self._items = []
            task = asyncio.create_task(self._send(self._items))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        accepted: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._items.append((encoded, accepted))
        return await accepted

    async def close(self) -> None:
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _send(self, items: list[_Item]) -> None:
        await asyncio.sleep(self._next_at - time.monotonic())
        now = time.monotonic()
        self._is_on_beat = len(items) >= CROWD or (self._is_on_beat and now < self._next_at)
        self._next_at = max(self._next_at, now + _pause_s(len(items)))
        if self._items is items:
            self._items = []
        outcomes = [False] * len(items)
        try:
            replies = ",".join(encoded for encoded, _ in items)
            outcomes = await self._post(b'{"replies":[%b]}' % replies.encode())
        except SidecarError:
            pass  # each reply's own request reports it
        finally:
            for (_, accepted), outcome in zip(items, outcomes, strict=True):
                if not accepted.done():
                    accepted.set_result(outcome)
