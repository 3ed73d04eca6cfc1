"""Gives a client's large messages room in the byte budget, before the router reads them."""

import asyncio
from typing import Final

from agent.database.client import MESSAGE_BYTES_MAX, ClientConnection
from agent.database.sql.errors import LIMIT_EXCEEDED, OUT_OF_MEMORY, SqlError
from agent.runtime.byte_budget import MIB, Claim, Use, shared_budget

UNCOUNTED_BYTES_MAX: Final = 65_536
_LARGE_BYTES: Final = 2 * MIB
"""Larger claims wait in a queue of their own, so that a burst of them delays no others."""
_SQL_BYTES_MAX: Final = 8 * MIB
_SQL_COST: Final = 8
"""Bytes of the budget for each byte of SQL text, which is also held as values and as its rewrites."""
_VALUE_COST: Final = 4
_SQL_MESSAGES: Final = (b"Q", b"P")
_RESERVATION_S: Final = 1.0
"""After this long, a message holds only the bytes that have arrived, so that a slow sender keeps no others waiting."""


async def read_large(client: ClientConnection, kind: bytes, size: int, wait_s: float) -> tuple[bytes, Claim]:
    """Return the message's body, and its claim, which the caller must release. Raises SqlError after it has discarded the message."""
    try:
        claim = await _wait_for_room(kind, size, wait_s)
    except SqlError:
        await client.discard(size)
        raise
    claimed_bytes = claim.size
    timer = asyncio.get_running_loop().call_later(_RESERVATION_S, lambda: claim.resize(len(client.buffer)))
    try:
        body = await client.read(size)
    except BaseException:
        claim.release()
        raise
    finally:
        timer.cancel()
    claim.resize(claimed_bytes)
    return body, claim


async def _wait_for_room(kind: bytes, size: int, wait_s: float) -> Claim:
    budget = shared_budget()
    if kind in _SQL_MESSAGES and size > _SQL_BYTES_MAX:
        raise SqlError(LIMIT_EXCEEDED, "the SQL text exceeds 8 MiB", "Send fewer rows at a time, or use COPY.")
    bytes_max = min(MESSAGE_BYTES_MAX, budget.bytes_max // 2)
    if size > bytes_max:
        hint = "Send less at a time. The limit is a sixteenth of the router's memory limit, from 16 to 64 MiB."
        raise SqlError(LIMIT_EXCEEDED, f"the statement's parameters exceed {bytes_max // MIB} MiB", hint)
    cost = size * (_SQL_COST if kind in _SQL_MESSAGES else _VALUE_COST)
    try:
        async with asyncio.timeout(wait_s):
            return await budget.acquire(Use.LARGE_SQL_MESSAGE if cost > _LARGE_BYTES else Use.SQL_MESSAGE, cost)
    except TimeoutError:
        raise SqlError(OUT_OF_MEMORY, "the router's memory for large statements is in use", "Send the statement again.") from None
