"""Gives a statement or a dump snapshots of several shards in which every transaction is whole or absent.

Each shard has a *commit mark*, which is NULL while a part of a two-phase commit is under way there, and changes when one begins. The router
reads the marks, takes the snapshots, and reads the marks again. If one shard's snapshot has a transaction that another's lacks, the second
shard's part had begun before the first committed, and had not finished when its snapshot was taken. So its two marks are not equal.

The first attempt delays nobody. Later ones pause the commits across shards, at the `CommitGate`.

A query that joins unsharded or reference tables on the merging shard takes that shard's snapshot only after the gathering, so the
pause lasts until then. If gathering takes over 200 ms, the router gathers those tables too, which needs no long pause. It always
does so for an `INSERT`, a cursor or `COPY`.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from time import monotonic
from typing import Final

import msgspec

from agent.core.backoff import Backoff, exponential_delay_s
from agent.database.commit import together
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.sql import two_phase
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import render
from agent.database.transaction import Transaction

_MARK: Final = b"SELECT pilotfish.commit_mark()"
_FLOORS: Final = b"""SELECT coalesce(pg_catalog.json_object_agg(s, pilotfish.last_value(s)), '{}') FROM pilotfish.interleaved() s
    WHERE pg_catalog.has_sequence_privilege(s, 'SELECT')"""
_FIRST_PAUSE_S: Final = 0.5
_PAUSE_MAX_S: Final = 4.0
_ONLY_PAUSE_S: Final = 10.0
"""The limit for snapshots that cannot be taken again."""
_STALLED_S: Final = 0.25
"""A part that has been prepared for this long waits for recovery, which a pause does not speed up."""
_POLL_MIN_S: Final = 0.0005
_POLL_MAX_S: Final = 0.05
_Marks = list[bytes | None]


async def take_agreeing(transaction: Transaction, servers: list[ServerConnection], take: Callable[[], Awaitable[None]]) -> None:
    """Call `take`, which takes a snapshot on each of the servers, until the snapshots agree."""
    if len(servers) == 1 or transaction.has_snapshot:
        await take()
        return
    deadline = monotonic() + transaction.backends.config.queue_timeout
    if await _attempt(servers, await _marks(servers), take):
        return
    for failures in count():
        if failures:
            await _wait_for_recovery(transaction, servers, deadline)
        async with _pause(transaction, servers, exponential_delay_s(_FIRST_PAUSE_S, _PAUSE_MAX_S, failures)) as marks:
            if await _attempt(servers, marks, take):
                return


async def take_agreeing_once(transaction: Transaction, servers: list[ServerConnection], take: Callable[[], Awaitable[None]]) -> None:
    """The same for snapshots that cannot be taken again. Other connections read the marks, so `take` may leave the servers busy."""
    if len(servers) == 1 or transaction.has_snapshot:
        await take()
        return
    deadline = monotonic() + transaction.backends.config.queue_timeout
    async with AsyncExitStack() as stack:
        observers = [await stack.enter_async_context(_observer(transaction, server.shard)) for server in servers]
        while True:
            await _wait_for_recovery(transaction, observers, deadline)
            async with _pause(transaction, observers, _ONLY_PAUSE_S) as marks:
                if None in marks:
                    continue
                if await _attempt(observers, marks, take):
                    return
                raise SqlError("40001", "a transaction committed across shards while the snapshots were taken", "Retry the transaction.")


async def take_dump_snapshots(transaction: Transaction) -> None:
    """For pg_dump's REPEATABLE READ transaction, which then reads all shards."""
    servers = await transaction.join_all(transaction.backends.shard_names())

    async def take() -> None:
        await together(server.execute(b"SELECT 1") for server in servers)

    await take_agreeing_once(transaction, servers, take)
    floors: dict[str, int] = {}
    for server in servers:
        for name, value in msgspec.json.decode(await server.execute(_FLOORS) or b"{}", type=dict[str, int]).items():
            floors[name] = max(value, floors.get(name, 0))
    await servers[0].execute(render(t"SET LOCAL pilotfish.floors = {msgspec.json.encode(floors).decode()}").encode())
    transaction.has_snapshot = True


async def _marks(servers: list[ServerConnection]) -> _Marks:
    return await together(server.execute(_MARK) for server in servers)


async def _attempt(servers: list[ServerConnection], marks_before: _Marks, take: Callable[[], Awaitable[None]]) -> bool:
    if None in marks_before:
        return False
    await take()
    return await _marks(servers) == marks_before


@asynccontextmanager
async def _pause(transaction: Transaction, servers: list[ServerConnection], limit_s: float) -> AsyncIterator[_Marks]:
    """Pause the commits, and yield the marks once those under way have finished or stalled."""
    async with transaction.gate.closed(transaction.account, limit_s) as begun:
        async with transaction.interruptible():
            await begun()
        yield await _marks_when_quiet(servers)


async def _marks_when_quiet(servers: list[ServerConnection]) -> _Marks:
    stalled_at = monotonic() + _STALLED_S
    backoff = Backoff(_POLL_MIN_S, _POLL_MAX_S)
    while True:
        marks = await _marks(servers)
        if None not in marks or monotonic() > stalled_at:
            return marks
        await asyncio.sleep(backoff.next_s())


async def _wait_for_recovery(transaction: Transaction, servers: list[ServerConnection], deadline: float) -> None:
    """Wait until no server has a part that its router has abandoned."""
    query = render(two_phase.prepared_sql(transaction.backends.table.map.id, _STALLED_S)).encode()
    while monotonic() < deadline:
        if not any(await together(server.execute(query) for server in servers)):
            return
        async with transaction.interruptible():
            await asyncio.sleep(_POLL_MAX_S)
    hint = "Retry the transaction. If that keeps failing, see `pilotfish database status`."
    raise SqlError("40001", "an unfinished commit across shards prevents a consistent snapshot", hint)


@asynccontextmanager
async def _observer(transaction: Transaction, shard: str) -> AsyncIterator[ServerConnection]:
    """A connection outside the transaction."""
    lease = await transaction.borrow(shard=shard)
    try:
        yield lease.server
        await lease.server.exchange(wire.SYNC)
    finally:
        lease.release()
