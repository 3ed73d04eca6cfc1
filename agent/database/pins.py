"""The server connections that a session keeps between transactions, because they hold its state."""

from collections.abc import Callable
from typing import Final

from agent.database.backends import Account, Backends, Lease
from agent.database.pool import Pool
from agent.database.postgres.connection import ServerConnection
from agent.database.sql.plan import PINNED

_HOLDS_STATE: Final = b"""SELECT EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE is_holdable) OR EXISTS (SELECT FROM pg_catalog.pg_locks
    WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid() AND (classid, objsubid) <> (1885957222, 2))"""


class Pins:
    def __init__(self, backends: Backends, account: Account, on_loss: Callable[[str], None]) -> None:
        self.pools: dict[str, Pool] = {}
        self.cursors: dict[bytes, str] = {}
        """The shard of each WITH HOLD cursor."""
        self._backends = backends
        self._account = account
        self._on_loss = on_loss
        self._servers: dict[str, ServerConnection] = {}
        self._permanent: set[str] = set()

    def pin(self, lease: Lease, level: int) -> Lease:
        server = lease.server
        if level == PINNED:
            self._permanent.add(server.shard)
        if not lease.pool.dedicated:
            pool = self.pools[server.shard] = Pool(server.shard, lease.pool.url, self._backends.config, dedicated=True)
            pool.fencing = lease.pool.fencing
            lease.pool.hand_over(pool)
            self._account.dedicated_pools.add(pool)
            self._servers[server.shard] = server
            reason = f'lost the connection to shard "{server.shard}" that held the session\'s state'
            server.on_close = lambda: self._on_loss(reason)
        return Lease(self.pools[server.shard], server)

    async def unpin_if_unused(self, lease: Lease) -> Lease:
        """Call it between transactions."""
        server = lease.server
        if not lease.pool.dedicated or server.shard in self._permanent or await server.query(_HOLDS_STATE) == b"t":
            return lease
        shared = self._backends.pool(self._account, server.shard)
        self._forget(server.shard).hand_over(shared)
        return Lease(shared, server)

    def _forget(self, shard: str) -> Pool:
        self._servers.pop(shard).on_close = None
        self._permanent.discard(shard)
        self.cursors = {name: place for name, place in self.cursors.items() if place != shard}
        self._account.dedicated_pools.discard(self.pools[shard])
        return self.pools.pop(shard)

    def close(self) -> None:
        for shard, server in list(self._servers.items()):
            self._forget(shard)
            server.close()
