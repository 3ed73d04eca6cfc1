"""Ends the statements that wait for a frozen server, whose kernel still acknowledges packets.

A long statement is just as silent. So a server counts as frozen only if it does not answer a new login either.
"""

import asyncio
from contextlib import suppress
from typing import Final

from agent.database.pool import Pool
from agent.database.postgres.connect import connect
from agent.database.sql.errors import SqlError

SUSPECT_SWEEPS: Final = 2
FROZEN_SWEEPS: Final = 6
"""Sweeps come once a second. Counting them keeps a stall of this process from looking like one of the server."""
PROBE_S: Final = 5.0


class Liveness:
    def __init__(self) -> None:
        self._probes: dict[Pool, asyncio.Task[None]] = {}

    def check(self, pool: Pool, connect_timeout_s: float) -> None:
        """Call after each sweep of the pool."""
        if pool in self._probes:
            return
        for server in pool.opened:
            if server.is_busy() and server.silent_sweeps >= SUSPECT_SWEEPS:
                probe = asyncio.create_task(_probe(pool, server.address, max(PROBE_S, connect_timeout_s)))
                probe.add_done_callback(lambda _: self._probes.pop(pool))
                self._probes[pool] = probe
                return

    def stop(self) -> None:
        for probe in self._probes.values():
            probe.cancel()


async def _probe(pool: Pool, address: tuple[str, int], timeout_s: float) -> None:
    url = pool.url._replace(hosts=(address,))
    if pool.current_password is not None:
        url = url._replace(password=pool.current_password())
    try:
        async with asyncio.timeout(timeout_s):
            with suppress(SqlError):  # a refusal is an answer too
                server = await connect(pool.shard, url, 2 * timeout_s)
                server.close()
    except TimeoutError:
        if all(server.silent_sweeps >= FROZEN_SWEEPS for server in pool.opened if server.address == address):
            pool.abandon(address)
    else:
        await asyncio.sleep(PROBE_S)  # a long statement must not cause a login every second
