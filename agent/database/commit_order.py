"""Makes a lock on one shard protect rows on another.

Shards commit their parts of a transaction at different moments, and no order of commits is safe: a transaction can lock on `a` to protect
its write on `b`, and on `b` to protect its write on `a`. So the next holder of the lock waits instead. The rule is:

    Once a transaction has written or locked on one shard, its next statement on another shard waits until that shard has finished
    every prepared transaction that also used the first.

The lock's previous holder prepared all its writes before it released any lock, so the statement sees them.

The decision's id lists the shards that a transaction used. After 100 ms, the router stops waiting for those that are still undecided, since
they have released nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Final

from agent.core.backoff import Backoff
from agent.database.postgres.connection import ServerConnection
from agent.database.sql import two_phase
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import render
from agent.database.sql.shard_map import ShardMap

_STALLED_S: Final = 0.1
"""After this long, the router looks up whether the transactions that it waits for have committed at all."""
_POLL_MIN_S: Final = 0.001
_POLL_MAX_S: Final = 0.05


class CommitOrder:
    """Applies the rule to one transaction. `may_have_committed` receives the name of a prepared transaction."""

    def __init__(self, timeout_s: float, may_have_committed: Callable[[str], Awaitable[bool]]) -> None:
        self._timeout_s = timeout_s
        self._may_have_committed = may_have_committed
        self._current: ServerConnection | None = None
        """The server that has waited, if no other has run anything since."""

    def note_activity(self) -> None:
        """Record that any server may have taken locks, other than in a statement that `before_statement` saw."""
        self._current = None

    async def before_statement(self, servers: list[ServerConnection], joined: list[ServerConnection], shard_map: ShardMap) -> None:
        """Wait until a statement may run on `servers`. `joined` are all the transaction's servers."""
        if servers == [self._current]:
            return
        self._current = None
        for server in servers:
            locked_shards = [other.shard for other in joined if other.has_written and other is not server]
            if locked_shards:
                await self._wait(server, locked_shards, shard_map)
        if len(servers) == 1:
            self._current = servers[0]

    async def _wait(self, server: ServerConnection, locked_shards: list[str], shard_map: ShardMap) -> None:
        query = render(two_phase.prepared_sql(shard_map.id)).encode()
        prepared = two_phase.decode_names(await server.execute(query))
        pending = {name for name in prepared if two_phase.may_have_used(name, locked_shards, shard_map)}
        started_at = monotonic()
        backoff = Backoff(_POLL_MIN_S, _POLL_MAX_S)
        while pending:
            waited_s = monotonic() - started_at
            if waited_s > _STALLED_S:
                # A transaction that has not committed yet has released no lock either.
                pending = {name for name in pending if await self._may_have_committed(name)}
            if pending and waited_s > self._timeout_s:
                raise _still_prepared(server.shard)
            await asyncio.sleep(backoff.next_s())
            pending.intersection_update(two_phase.decode_names(await server.execute(query)))


def _still_prepared(shard: str) -> SqlError:
    hint = "Retry the transaction. If that keeps failing, see `pilotfish database status`."
    return SqlError("40001", f'shard "{shard}" has not finished an earlier transaction whose rows this one may need', hint)
