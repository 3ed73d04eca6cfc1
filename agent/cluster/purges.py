"""Issues invalidations through gossip, returns their causal context and optionally waits for acknowledgements."""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from agent.cluster.gossip.contexts import decode_context, encode_context
from agent.cluster.gossip.cross_region import renamed
from agent.cluster.gossip.interfaces import PurgeResult, RegionResult
from agent.cluster.gossip.io import Invalidate, Issued, PurgeAnswer
from agent.cluster.gossip.messages import Invalidation, Stream
from agent.cluster.state import ClusterState
from agent.cluster.wan_rpc import NAMED_MAX, RegionPurged, WanRpc, remote_name

WAIT_S_MAX: Final = 60.0


class Purges:
    """Issues this agent's invalidations. Feed each `PurgeAnswer` of the gossip core to `on_answer`."""

    def __init__(self, cluster: ClusterState, regions: WanRpc) -> None:
        self._cluster = cluster
        self._regions = regions
        self._number = 0
        self._waiting: dict[int, asyncio.Future[PurgeAnswer]] = {}

    def issue(self, kind: str, host: bytes, value: bytes, soft: bool) -> str:
        """Issue an invalidation and return its causal context. Raises ValueError if it is invalid or too large."""
        self._number += 1
        return self._context(self._submit(Invalidate(self._number, kind, host, value, soft)).context)

    async def issue_and_wait(self, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, context: str) -> PurgeResult:
        """Like `issue`, but wait for the members of all regions. `context` is the caller's, from an earlier purge, or empty."""
        cluster, regions = self._cluster, self._regions
        after = renamed(decode_context(context), regions.own or cluster.region, out=False) if context else ()
        tasks: list[asyncio.Task[list[RegionPurged]]] = []

        def on_number(sequence: int) -> None:
            if regions.names and wait_s > 0.0:
                own = Stream(cluster.name, cluster.gossiper.core.invalidations.own.generation, sequence)
                tasks.append(asyncio.ensure_future(regions.purged(renamed((own, *after), regions.own, out=True), wait_s)))

        local = await self.issue_in_region(kind, host, value, soft=soft, wait_s=wait_s, after=after, on_number=on_number)
        if not tasks:
            return local
        remote = {result.region: result for result in await tasks[0]}
        missing = (*local.missing, *(remote_name(result.region, name) for result in remote.values() for name in result.missing))
        return replace(
            local,
            acked=local.acked + sum(result.acked for result in remote.values()),
            of=local.of + sum(result.of for result in remote.values()),
            missing=missing[:NAMED_MAX],
            regions={
                regions.own: RegionResult(local.acked, local.of),
                **{name: RegionResult(result.acked, result.of) for name, result in sorted(remote.items())},
            },
            unreachable=tuple(name for name in regions.names if name not in remote),
        )

    async def issue_in_region(
        self,
        kind: str,
        host: bytes,
        value: bytes,
        *,
        soft: bool,
        wait_s: float,
        after: tuple[Stream, ...],
        on_number: Callable[[int], None] = lambda number: None,
    ) -> PurgeResult:
        """Like `issue`, but wait for this region's acknowledgements. `on_number` receives the sequence number immediately."""
        self._number += 1
        number = self._number
        wait_s = min(max(wait_s, 0.001), WAIT_S_MAX)
        future: asyncio.Future[PurgeAnswer] = asyncio.get_running_loop().create_future()
        self._waiting[number] = future
        try:
            issued = self._submit(Invalidate(number, kind, host, value, soft, wait_s, after))
            on_number(issued.sequence)
            async with asyncio.timeout(wait_s + 5.0):
                answer = await future
        finally:
            self._waiting.pop(number, None)
        return PurgeResult(answer.acked, answer.total, answer.missing, answer.early, self._context(issued.context))

    def on_answer(self, answer: PurgeAnswer) -> None:
        waiting = self._waiting.get(answer.request)
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)

    def _submit(self, order: Invalidate) -> Issued:
        cluster = self._cluster
        issued = next(effect for effect in cluster.gossiper.order(order) if isinstance(effect, Issued))
        if cluster.gateway is not None:
            generation = cluster.gossiper.core.invalidations.own.generation
            item = Invalidation(cluster.name, generation, issued.sequence, order.kind, order.soft, order.host, order.value)
            cluster.gateway.on_lan_invalidation(item)
        return issued

    def _context(self, positions: tuple[Stream, ...]) -> str:
        """Encode a context for callers, with region-qualified origins if there are other regions."""
        return encode_context(renamed(positions, self._regions.own, out=True))
