"""Records the stamps that are ahead of a tier's clock, so that a purge can be stamped above every earlier write and load."""

from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Final, Protocol

from agent.cache.redis import layout
from agent.cache.redis.connection import Argument, Reply
from agent.cache.redis.interfaces import Key, TierError
from agent.cache.redis.scripts import NOW_AND_VALUE, RISE, Script
from agent.core.clocks import hybrid

MARGIN_MS: Final = 10_000
"""How long a namespace's newest stamp is kept after the server's clock has passed it."""
ROUNDING_MS: Final = 2


class RunScript(Protocol):
    async def __call__(self, script: Script, name: bytes, args: tuple[Argument, ...], *, write: bool = True) -> Reply: ...


class NewestStamps:
    """A failure to record a stamp fails no put and no load: a conditional put that has taken effect must be reported as such."""

    def __init__(self, names: layout.KeyLayout, run_script: RunScript) -> None:
        self._names = names
        self._run_script = run_script
        self._server_offset_ms: float | None = None
        """The most by which the server's clock exceeds our monotonic one."""

    def on_server_time(self, server_ms: int, sent_at: float) -> None:
        """Note the time in the reply to a script that was sent at this monotonic time. It is 0 if scripts cannot read it."""
        if server_ms:
            self._server_offset_ms = server_ms - sent_at * 1000

    async def get(self, namespace: str) -> int:
        """See `Tier.newest_stamp`."""
        server_ms, ahead = await self._run_script(NOW_AND_VALUE, self._names.newest(namespace), (), write=False)
        return max(hybrid.make(server_ms), hybrid.decode(ahead) if len(ahead) == hybrid.STAMP_BYTES else 0)

    async def reserve(self, namespace: str, stamp: int, margin_ms: int) -> None:
        """See `Tier.reserve_stamp`."""
        if self._server_offset_ms is None:
            return
        lead_ms = hybrid.physical_ms(stamp) - int(monotonic() * 1000 + self._server_offset_ms)
        if lead_ms > ROUNDING_MS:
            await self._raise(namespace, stamp + hybrid.make(margin_ms), lead_ms + margin_ms)

    async def on_puts(self, puts: Sequence[tuple[Key, bytes, Reply]], sent_at: float) -> None:
        """Record the stamps of stored values, given each record and the reply to its put."""
        ahead: dict[str, tuple[int, int]] = {}
        for key, record, reply in puts:
            if not isinstance(reply, list) or reply[0] != 1 or layout.is_tombstone(record):
                continue
            stamp, server_ms = layout.stamp(record), reply[1]
            self.on_server_time(server_ms, sent_at)
            lead_ms = hybrid.physical_ms(stamp) - server_ms
            if server_ms and lead_ms > 0:
                ahead[key.namespace] = max((stamp, lead_ms), ahead.get(key.namespace, (0, 0)))
        for namespace, (stamp, lead_ms) in ahead.items():
            await self._raise(namespace, stamp, lead_ms)

    async def _raise(self, namespace: str, stamp: int, lead_ms: int) -> None:
        with suppress(TierError):
            await self._run_script(RISE, self._names.newest(namespace), (hybrid.encode(stamp), lead_ms + MARGIN_MS))
