"""Selects the tiers that a namespace reads from and writes to."""

from collections.abc import Sequence

from agent.cache.objects.core.store import Namespace
from agent.cache.objects.peers import PeerTier
from agent.cache.redis.interfaces import Tier


class TierSelector:
    """Caches each namespace's tiers. `all_tiers` is ordered nearest first."""

    def __init__(self, all_tiers: Sequence[Tier]) -> None:
        self.all_tiers = all_tiers
        self.peers: PeerTier | None = None
        self._found: dict[str, tuple[list[Tier], list[Tier]]] = {}

    def have(self, peers: PeerTier | None) -> None:
        """Enable or disable the peer tier."""
        self.peers = peers
        self._found.clear()

    def stores(self, namespace: Namespace) -> list[Tier]:
        """The tiers that hold a namespace."""
        return self._of(namespace)[0]

    def tiers(self, namespace: Namespace) -> list[Tier]:
        """Return the tiers to read: those that hold the namespace, plus peers if its coherence mode allows."""
        return self._of(namespace)[1]

    def _of(self, namespace: Namespace) -> tuple[list[Tier], list[Tier]]:
        found = self._found.get(namespace.name)
        if found is None:
            stores = [tier for tier in self.all_tiers if tier.name in namespace.policy.tiers]
            uses_peers = namespace.policy.coherence == "ttl" or not stores
            tiers = [*stores, self.peers] if uses_peers and self.peers is not None else stores
            found = self._found[namespace.name] = (stores, tiers)
        return found
