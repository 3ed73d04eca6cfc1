"""Issues invalidations through gossip, returns their causal context and optionally waits for acknowledgements."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.cluster.gossip.interfaces import PurgeResult
from agent.cluster.gossip.io import Effect, Invalidate, Issued, PurgeAnswer
from agent.cluster.gossip.messages import Stream

WAIT_S_MAX: Final = 60.0


class Purges:
    """`order` passes an invalidation to the core and returns its effects.

    Feed each `PurgeAnswer` to `on_answer`. `issued` receives (sequence, kind, host, value, soft) for each local invalidation. `context`
    encodes stream positions for callers.
    """

    def __init__(
        self,
        order: Callable[[Invalidate], tuple[Effect, ...]],
        issued: Callable[[int, str, bytes, bytes, bool], None],
        context: Callable[[tuple[Stream, ...]], str],
    ) -> None:
        self._order = order
        self._issued = issued
        self._context = context
        self._number = 0
        self._waiting: dict[int, asyncio.Future[PurgeAnswer]] = {}

    def issue(self, kind: str, host: bytes, value: bytes, soft: bool) -> str:
        """Issue an invalidation and return its causal context. Raises ValueError if it is invalid or too large."""
        self._number += 1
        return self._context(self._submit(Invalidate(self._number, kind, host, value, soft)).context)

    async def issue_and_wait(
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
        issued = next(effect for effect in self._order(order) if isinstance(effect, Issued))
        self._issued(issued.sequence, order.kind, order.host, order.value, order.soft)
        return issued
