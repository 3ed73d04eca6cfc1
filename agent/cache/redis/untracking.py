"""Makes Redis forget the absent keys that it tracks for this agent.

Redis keeps a tracked key in its table, which it cannot evict, until the key is next written. A key that does not exist may never be.
A script that creates and deletes it frees the entry, and sends nothing to replicas or the append-only file.
"""

import asyncio
from itertools import islice
from typing import Final

from agent.cache.redis.client import AT_ONCE_MAX, Call, Client, call_each
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.tracking import Tracker

DELAY_S: Final = 0.5
"""Repeated misses of a key within this time cost one write."""
BACKLOG_MAX: Final = 8_192
"""While this many keys wait, new reads are not tracked."""
_TOUCH: Final = """
if redis.call('GET', KEYS[1]) then return 0 end
pcall(redis.set_repl, redis.REPL_NONE)
redis.call('DEL', KEYS[1])
redis.call('SET', KEYS[1], '')
return redis.call('DEL', KEYS[1])
"""
"""A full server accepts the rest of a script once it has run a write that needs no memory."""


class Untracker:
    """The backlog is bounded because a paused tracker adds no keys."""

    def __init__(self, client: Client, tracker: Tracker) -> None:
        self._client = client
        self._tracker = tracker
        self._names: dict[bytes, None] = {}
        self._task: asyncio.Task[None] | None = None

    def add(self, name: bytes) -> None:
        """Stop tracking a key soon, unless it exists by then."""
        self._names[name] = None
        self._tracker.is_paused = len(self._names) >= BACKLOG_MAX
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        has_failed = False
        while self._names:
            if has_failed or len(self._names) < AT_ONCE_MAX:
                await asyncio.sleep(DELAY_S)
            has_failed = not await self._write(list(islice(self._names, BACKLOG_MAX)))

    async def _write(self, names: list[bytes]) -> bool:
        calls: list[Call] = [(name, ("EVAL", _TOUCH, 1, name)) for name in names]
        is_full = any(node.writes.why == "full" for node in self._client.node_pool.serving)
        replies = await call_each(self._client, calls, write=not is_full)  # its write breaker is open
        written = [name for name, reply in zip(names, replies, strict=True) if not isinstance(reply, TierError)]
        for name in written:
            del self._names[name]
        self._tracker.is_paused = len(self._names) >= BACKLOG_MAX
        return len(written) == len(names)
