"""Local fill leases (Nishtala et al., Scaling Memcache at Facebook, NSDI 2013, section 3.2.1).

The first request to miss gets a token and loads the object while others wait. A write or deletion invalidates the token, so an outdated
load is never stored. Unused tokens expire.
"""

from collections import OrderedDict
from typing import Final

from agent.cache.objects.core.version import Version, covers

LEASES_MAX: Final = 65_536


class Lease:
    """A fill lease granted at `begun`. `shared` means that it is fleet-wide.

    The loaded value gets `stamp`, which is taken before the load begins and ranks above `behind`, if set. Every later invalidation thus
    outranks the value, wherever and whenever the two meet.
    """

    __slots__ = ("begun", "behind", "is_outdated", "purges_received", "shared", "stamp", "token", "until")

    def __init__(self, token: int, begun: float, until: float) -> None:
        self.token = token
        self.begun = begun
        self.until = until
        self.behind: Version | None = None
        self.shared = False
        self.stamp = 0
        self.purges_received = 0
        """How many purges of the namespace gossip had brought when the load began."""
        self.is_outdated = False
        """Whether another agent has announced a write during the load."""


class Leases:
    """One agent's fill leases. `now` is monotonic seconds."""

    def __init__(self, leases_max: int = LEASES_MAX) -> None:
        self._leases: OrderedDict[bytes, Lease] = OrderedDict()
        self._max = leases_max
        self.granted = 0
        self.expired = 0
        """Leases that expired unused because their holders died or were slow."""
        self.invalidated = 0
        """Leases that a write or a deletion ended."""
        self.refused = 0
        """Fills rejected for lack of a valid token."""

    def __len__(self) -> int:
        return len(self._leases)

    def take(self, name: bytes, token: int, now: float, ttl_s: float) -> float:
        """Acquire the lease for `ttl_s` and return 0.0, or return the seconds left on another holder's lease."""
        lease = self._leases.get(name)
        if lease is not None:
            if lease.until > now and lease.token != token:
                return lease.until - now
            if lease.until <= now:
                self.expired += 1
            del self._leases[name]
        elif len(self._leases) >= self._max:
            self._make_room(now)
        self._leases[name] = Lease(token, now, now + ttl_s)
        self.granted += 1
        return 0.0

    def get(self, name: bytes, token: int, now: float) -> Lease | None:
        """Return the lease if this token is valid."""
        lease = self._leases.get(name)
        return lease if lease is not None and lease.token == token and lease.until > now else None

    def is_taken(self, name: bytes, now: float) -> bool:
        lease = self._leases.get(name)
        return lease is not None and lease.until > now

    def holds(self, name: bytes, token: int, now: float) -> bool:
        """Whether this token may fill."""
        return self.get(name, token, now) is not None

    def use(self, name: bytes, token: int, now: float) -> bool:
        """Consume the lease for a fill. Returns False if the token is invalid, in which case nothing may be stored."""
        if not self.holds(name, token, now):
            self.refused += 1
            return False
        del self._leases[name]
        return True

    def give_up(self, name: bytes, token: int) -> bool:
        """Release an unused lease."""
        lease = self._leases.get(name)
        if lease is None or lease.token != token:
            return False
        del self._leases[name]
        return True

    def invalidate(self, name: bytes) -> bool:
        """Invalidate the key's lease after a write or deletion."""
        if self._leases.pop(name, None) is None:
            return False
        self.invalidated += 1
        return True

    def note_write(self, name: bytes, version: Version) -> None:
        """Outdate the key's load, unless it began after this write was seen."""
        lease = self._leases.get(name)
        if lease is not None and (lease.behind is None or not covers(lease.behind, version)):
            lease.is_outdated = True

    def sweep(self, now: float) -> int:
        """Remove expired leases."""
        expired = [name for name, lease in self._leases.items() if lease.until <= now]
        for name in expired:
            del self._leases[name]
        self.expired += len(expired)
        return len(expired)

    def _make_room(self, now: float) -> None:
        """Evict the oldest lease. Looking for expired ones here would make each miss scan the whole table."""
        _, oldest = self._leases.popitem(last=False)
        if oldest.until <= now:
            self.expired += 1
