"""Deletes one node's matching records with an incremental SCAN."""

import asyncio
from collections.abc import Callable
from typing import Final

from hiredis import ReplyError

from agent.cache.redis.connection import Argument, Connection, Reply
from agent.cache.redis.interfaces import Key, TierError
from agent.cache.redis.layout import KeyLayout

COUNT: Final = 500
"""Keys scanned per step, which takes the server about 0.2 ms."""
STEP_TIMEOUT_S: Final = 1.0
START: Final = b"0"
"""The cursor before the first step, and after the last."""


class NodeSweep:
    """Unlinks one node's records that `wanted` selects. `on_error` gets a rejected command and its error."""

    def __init__(self, names: KeyLayout, wanted: Callable[[Key], bool], on_error: Callable[[str, str], object]) -> None:
        self.count = 0
        self._names = names
        self._wanted = wanted
        self._on_error = on_error
        self._cursor = START

    async def step(self, connection: Connection) -> bool:
        """Sweep some keys, and return whether more remain. Raises TierError."""
        self._cursor, names = await self._call(connection, "SCAN", self._cursor, "COUNT", COUNT)
        matching = [name for name in names if (key := self._names.key(name)) is not None and self._wanted(key)]
        for result in await asyncio.gather(*(self._call(connection, "UNLINK", name) for name in matching), return_exceptions=True):
            if isinstance(result, BaseException):  # the key may have moved, so the sweep must be repeated
                raise result
        self.count += len(matching)
        return bool(self._cursor != START)

    async def _call(self, connection: Connection, command: str, *arguments: Argument) -> Reply:
        reply = await connection.call(command, *arguments, timeout_s=STEP_TIMEOUT_S)
        if isinstance(reply, ReplyError):
            self._on_error(command, str(reply))
            raise TierError("protocol", str(reply))
        return reply
