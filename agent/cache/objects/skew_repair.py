"""Repeats a gossiped invalidation with a higher stamp, if this agent's values may outrank it only because the clocks differ.

The sender stamps an invalidation above the values that it knows of. Without a shared tier it may not know ours, and no tier shows it a load
that ends just after a write. Any difference between the clocks can let such a load win, so it is withdrawn, at the cost of a miss.

Puts yield to a purge only if its sender's clock is visibly behind: the purge has `AHEAD_MARK`, or looks older than gossip takes. One that
is only late looks the same. Our own stamps can also be ahead of our clock, after following a third one.
"""

from collections.abc import Callable
from itertools import takewhile

from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.core.version import covers
from agent.cache.objects.gossip import GossipSender
from agent.cache.objects.gossip_relay import GossipRelay
from agent.cache.objects.service import ObjectService
from agent.cache.objects.writing import RecentFill
from agent.core.clocks.hybrid import AHEAD_MARK, COUNTER_MAX, SKEW_MAX_MS, physical_ms


class SkewRepair:
    """`crosses_regions` returns whether linked regions each have their own tier for a namespace, and share none."""

    def __init__(
        self, service: ObjectService, gossip: GossipSender, relay: GossipRelay, crosses_regions: Callable[[Namespace], bool]
    ) -> None:
        self._service = service
        self._gossip = gossip
        self._relay = relay
        self._crosses_regions = crosses_regions

    def on_write(self, namespace: Namespace, write: Invalidation, is_for_tiers: bool) -> None:
        """Withdraw a loaded value that outranks the write, unless its load began after the write was known."""
        # Agents would keep withdrawing each other's loads.
        if write.is_load or (self._crosses_regions(namespace) and not is_for_tiers):
            return
        fill = self._service.writer.recent_fills.get(name_of(namespace.name, write.key))
        if fill is None or write.version is None or not covers(fill.version, write.version):
            return
        if fill.behind is None or not covers(fill.behind, write.version):
            self._withdraw(fill)

    def on_purge(self, namespace: Namespace, purge: Invalidation) -> None:
        """Repeat the purge above this agent's writes. A repetition has the last stamp of its millisecond, and is not repeated again."""
        is_repetition = purge.stamp & COUNTER_MAX == COUNTER_MAX
        shares_tier = bool(self._service.stores(namespace)) and not self._crosses_regions(namespace)
        if is_repetition or shares_tier or namespace.newest_own <= purge.stamp:
            return
        is_ahead = physical_ms(namespace.newest_own) > self._service.wall_s() * 1000
        if not is_ahead and not self._shows_skew(purge):
            for fill in self._fills_above(namespace, purge):
                self._withdraw(fill)
            return
        stamp = namespace.newest_own | COUNTER_MAX
        self._service.store.purge(namespace, purge.tag, stamp)
        self._send(namespace, Invalidation(namespace.name, b"", None, stamp, purge.tag))

    def _fills_above(self, namespace: Namespace, purge: Invalidation) -> list[RecentFill]:
        """Return the loaded values that the purge selects, but does not outrank."""
        newest_first = reversed(self._service.writer.recent_fills.values())
        since_purge = takewhile(lambda fill: fill.ended >= purge.stamp, newest_first)
        above = [fill for fill in since_purge if fill.namespace is namespace and fill.version.newest > purge.stamp]
        return [fill for fill in above if not purge.tag or purge.tag in fill.tags]

    def _withdraw(self, fill: RecentFill) -> None:
        writer = self._service.writer
        del writer.recent_fills[name_of(fill.namespace.name, fill.key)]
        version = writer.version_after(fill.version, fill.version.newest + 1)
        self._service.store.supersede(fill.namespace, fill.key, version)
        message = Invalidation(fill.namespace.name, fill.key, version)
        message.is_load = True
        self._send(fill.namespace, message)

    def _shows_skew(self, message: Invalidation) -> bool:
        age_ms = self._service.wall_s() * 1000 - physical_ms(message.newest)
        return age_ms > SKEW_MAX_MS or bool(message.newest & AHEAD_MARK)

    def _send(self, namespace: Namespace, message: Invalidation) -> None:
        message.is_for_tiers = bool(self._service.stores(namespace))
        self._gossip.send_now(message)
        if message.is_for_tiers:
            self._relay.add(namespace, message)
