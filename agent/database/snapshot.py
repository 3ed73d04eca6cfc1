"""Gives pg_dump snapshots of all shards in which every transaction is whole or absent.

The router briefly blocks new commit decisions on every shard, waits for the prepared transactions to finish, and takes the snapshots.
Independent single-shard commits in those milliseconds may fall on either side. A server ends the block after 10 s of silence, so the router
checks afterwards that it still holds it.
"""

import asyncio
from time import monotonic
from typing import Final

import msgspec

from agent.database.backends import Lease
from agent.database.commit import together
from agent.database.sql.errors import NOT_READY, SqlError
from agent.database.sql.quoting import literal
from agent.database.transaction import Transaction

_WAIT_S: Final = 60.0
# If the router freezes, the server ends the idle transaction, and commits continue.
_CLOSE_GATE: Final = b"""BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1s';
    SET LOCAL idle_in_transaction_session_timeout = '10s'; SELECT pg_catalog.pg_advisory_xact_lock(1885957222, 4)"""
_PREPARED: Final = b"SELECT 1 FROM pg_catalog.pg_prepared_xacts WHERE database = pg_catalog.current_database() AND gid LIKE 'pilotfish:%'"
_FLOORS: Final = b"""SELECT coalesce(pg_catalog.json_object_agg(s, pilotfish.last_value(s)), '{}') FROM pilotfish.interleaved() s
    WHERE pg_catalog.has_sequence_privilege(s, 'SELECT')"""


async def take_snapshots(transaction: Transaction) -> None:
    """Commits on several shards wait meanwhile, for about one round trip. Nothing else does."""
    servers = await transaction.join_all(transaction.backends.shard_names())
    deadline = monotonic() + _WAIT_S
    while not await _while_no_commit_is_partial(transaction):
        if monotonic() > deadline:
            raise SqlError(NOT_READY, "a prepared transaction prevents a consistent snapshot", "Run `pilotfish database resume`.")
        await asyncio.sleep(0.2)
    floors: dict[str, int] = {}
    for server in servers:
        for name, value in msgspec.json.decode(await server.execute(_FLOORS) or b"{}", type=dict[str, int]).items():
            floors[name] = max(value, floors.get(name, 0))
    await servers[0].execute(f"SET LOCAL pilotfish.floors = {literal(msgspec.json.encode(floors).decode())}".encode())
    transaction.has_snapshot = True


async def _while_no_commit_is_partial(transaction: Transaction) -> bool:
    gates: list[Lease] = []
    try:
        for server in transaction.servers:
            gates.append(await transaction.borrow(shard=server.shard))
        for gate in gates:
            await gate.server.query(_CLOSE_GATE)
        for _ in range(20):
            if not any(await together(gate.server.query(_PREPARED) for gate in gates)):
                await together(server.execute(b"SELECT 1") for server in transaction.servers)
                await together(gate.server.query(b"SELECT 1") for gate in gates)  # fails if a gate has opened meanwhile
                return True
            await asyncio.sleep(0.01)
    except SqlError as error:
        if error.sqlstate != "55P03":
            raise
    finally:
        for gate in gates:
            gate.discard()
    return False
