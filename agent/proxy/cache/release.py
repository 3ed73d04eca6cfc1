"""Releasing coalesced requests that cannot share the response they waited for."""

from collections import deque

from agent.proxy.exchange import Exchange, Source


class WaiterDispatcher:
    """The lookup operations that a fill calls back into."""

    def forward_uncoalesced(self, exchange: Exchange) -> None:
        """Send an exchange to the upstream on its own."""
        raise NotImplementedError

    def regroup(self, exchange: Exchange, vary: tuple[bytes, ...]) -> None:
        """Coalesce an exchange with those that select the same variant."""
        raise NotImplementedError

    def refetch(self, fill: Source) -> None:
        """Repeat a fill's request without the stored validators."""
        raise NotImplementedError


class ReleaseGate:
    """Releases all waiters, or `cache.release_max` at a time: the next when an earlier one has its response head."""

    def __init__(self, leaver: WaiterDispatcher, waiters: list[Exchange]) -> None:
        self._leaver = leaver
        self._waiting = deque(waiters)
        self._limit = 0
        self.at_head = True
        """Release on the response head, because the body may stream for hours."""

    def open(self) -> None:
        policy = self._waiting[0].policy if self._waiting else None
        self._limit = policy.cache.release_max if policy is not None else 0
        for _ in range(min(self._limit or 1, len(self._waiting))):
            self.released()

    def released(self) -> None:
        """Release waiters until one occupies the free slot; without a limit none does."""
        while self._waiting:
            exchange = self._waiting.popleft()
            if exchange.over:
                continue
            exchange.source = None
            occupies = self._limit > 0 and exchange.next_waiter is None  # never replace a shard's ticket
            if occupies:
                exchange.next_waiter = self
            self._leaver.forward_uncoalesced(exchange)
            if occupies:
                return
