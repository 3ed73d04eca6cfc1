"""Renews fill leases in one-second steps, so that a killed agent blocks others for at most a second."""

import asyncio
from typing import Final

from hiredis import ReplyError

from agent.cache.redis.batch import Call, call_each
from agent.cache.redis.client import Client
from agent.cache.redis.connection import Reply
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.scripts import RENEW, wall_ms
from agent.cache.redis.stats import TierStats

STEP_MS: Final = 1_000
"""An agent that stalls for longer than this minus RENEW_S loses its leases: another agent loads the key, and its own fill is rejected."""
RENEW_S: Final = 0.3
HELD_MAX: Final = 65_536
"""Maximum leases renewed. Further ones last a single step."""


class LeaseRenewer:
    """Renews this agent's leases in one tier, `step_ms` at a time. Names and tokens are in their Redis encoding."""

    def __init__(self, client: Client, stats: TierStats, step_ms: int = STEP_MS, renew_s: float = RENEW_S) -> None:
        self.step_ms = step_ms
        self._renew_s = renew_s
        self._client = client
        self._stats = stats
        self._held: dict[tuple[bytes, bytes], float] = {}
        """The loop time until which to renew each (name, token)."""
        self._renewing: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        return len(self._held)

    def have(self, name: bytes, token: bytes, lease_ms: int) -> None:
        """Keep renewing a newly granted lease for `lease_ms`."""
        if lease_ms <= self.step_ms or len(self._held) >= HELD_MAX:
            return
        self._held[name, token] = asyncio.get_running_loop().time() + lease_ms / 1000.0
        if self._renewing is None or self._renewing.done():
            self._renewing = asyncio.ensure_future(self._renew())

    def forget(self, name: bytes, token: bytes) -> None:
        """Stop renewing a lease that was used or released."""
        self._held.pop((name, token), None)

    async def _renew(self) -> None:
        loop = asyncio.get_running_loop()
        while self._held:
            await asyncio.sleep(self._renew_s)
            now = loop.time()
            calls: list[Call] = []
            renewing: list[tuple[bytes, bytes]] = []
            for (name, token), until in list(self._held.items()):
                left_ms = int((until - now) * 1000.0)
                if left_ms <= 0:
                    del self._held[name, token]
                    continue
                calls.append((name, ("EVALSHA", RENEW.sha1, 1, name, token, min(left_ms, self.step_ms), wall_ms())))
                renewing.append((name, token))
            for held, call, reply in zip(renewing, calls, await call_each(self._client, calls, write=True), strict=True):
                if type(reply) is ReplyError and str(reply).startswith("NOSCRIPT"):
                    reply = await self._eval(call)
                if isinstance(reply, TierError):
                    self._stats.fail("lease", reply.reason)  # the next renewal may still be in time
                elif reply != 1:
                    self._held.pop(held, None)  # invalidated by a write or taken over; the fill will be rejected

    async def _eval(self, call: Call) -> Reply | TierError:
        """Repeat a renewal with EVAL, if Redis has not cached the script."""
        name, command = call
        try:
            return await self._client.call(name, ("EVAL", RENEW.text, *command[2:]), write=True)
        except TierError as error:
            return error

    def stop(self) -> None:
        if self._renewing is not None:
            self._renewing.cancel()
