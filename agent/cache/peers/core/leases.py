"""Fill leases granted by a key's owner (Nishtala et al., NSDI 2013, section 3.2).

One agent loads while the others wait. If the holder leaves, gives up or times out, its token becomes invalid and the next waiter gets a
lease.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

LEASED: Final = 1
"""The requester must load the value."""
WAIT: Final = 2
"""Another agent is loading it; a result will follow."""
PASS: Final = 3
"""The result cannot be shared, so requesters must not wait for each other."""
BUSY: Final = 4
"""There are too many waiters or leases."""
FOUND: Final = 5
"""The value is available."""
OVER: Final = 6
"""The wait timed out while another agent was still loading."""
NOT_OWNER: Final = 7
"""The key now has another owner."""

PASS_S: Final = 5.0
"""Hit-for-pass period after an unshareable response. Shorter than the local one (`agent.proxy.cache.effects`)."""
PASSES_MAX: Final = 10_000
LEASES_MAX: Final = 65_536
"""Maximum concurrent leases. Agents load further keys independently."""


class Verdict:
    """A requester's `outcome`. With LEASED, it has the `token` and that of any previous holder that delivered nothing (`before`)."""

    __slots__ = ("before", "outcome", "token", "waiter")

    def __init__(self, waiter: int, outcome: int, token: int = 0, before: int = 0) -> None:
        self.waiter = waiter
        self.outcome = outcome
        self.token = token
        self.before = before


class _Waiter:
    __slots__ = ("agent", "name", "until")

    def __init__(self, name: int, agent: str, until: float) -> None:
        self.name = name
        self.agent = agent
        self.until = until


class _Lease:
    __slots__ = ("agent", "token", "until", "waiting")

    def __init__(self, token: int, agent: str, until: float) -> None:
        self.token = token
        self.agent = agent
        self.until = until
        self.waiting: deque[_Waiter] = deque()


class FillLeases:
    """One owner's leases. `lease_s` is their duration, `waiting_max` limits all waiters, and `tokens` generates nonzero tokens.

    `waiter` is the caller's ID for a request. The methods that end waits return the waiters' verdicts in arrival order.
    """

    def __init__(self, lease_s: float, waiting_max: int, tokens: Callable[[], int]) -> None:
        self.lease_s = lease_s
        self.waiting_max = waiting_max
        self.waiting = 0
        self._tokens = tokens
        self._leases: dict[bytes, _Lease] = {}
        self._passes: dict[bytes, float] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def request(self, now: float, key: bytes, waiter: int, agent: str, wait_s: float) -> Verdict:
        """Handle a miss. The outcome is LEASED, WAIT, PASS, BUSY, or OVER if the requester does not wait."""
        until = self._passes.get(key)
        if until is not None:
            if now < until:
                return Verdict(waiter, PASS)
            del self._passes[key]
        lease = self._leases.get(key)
        before = 0
        if lease is not None and now >= lease.until and not lease.waiting:
            before = lease.token
            lease = None  # no waiter took it over
        if lease is None:
            if len(self._leases) >= LEASES_MAX:
                return Verdict(waiter, BUSY)
            return Verdict(waiter, LEASED, self._grant(now, key, agent).token, before)
        if wait_s <= 0.0:
            return Verdict(waiter, OVER)
        if self.waiting >= self.waiting_max:
            return Verdict(waiter, BUSY)
        lease.waiting.append(_Waiter(waiter, agent, now + wait_s))
        self.waiting += 1
        return Verdict(waiter, WAIT)

    def valid(self, now: float, key: bytes, token: int) -> bool:
        """Return whether this token holds the key's lease."""
        lease = self._leases.get(key)
        return lease is not None and lease.token == token and now < lease.until

    def offered(self, key: bytes) -> list[Verdict]:
        """End the key's lease because a value arrived from any agent, and return FOUND for its waiters."""
        self._passes.pop(key, None)
        lease = self._leases.pop(key, None)
        return self._all(lease, FOUND) if lease is not None else []

    def released(self, now: float, key: bytes, token: int, *, unshared: bool) -> list[Verdict]:
        """End a lease without a value. With `unshared`, all waiters get PASS; otherwise the next one gets the lease."""
        lease = self._leases.get(key)
        if lease is None or lease.token != token:
            return []
        if not unshared:
            return self._transfer(now, key, lease)
        if len(self._passes) >= PASSES_MAX:
            self._passes.clear()
        self._passes[key] = now + PASS_S
        del self._leases[key]
        return self._all(lease, PASS)

    def on_peer_lost(self, now: float, agent: str) -> list[Verdict]:
        """Remove a departed agent's waits and pass on its leases."""
        verdicts: list[Verdict] = []
        for key, lease in list(self._leases.items()):
            if any(each.agent == agent for each in lease.waiting):
                left = deque(each for each in lease.waiting if each.agent != agent)
                self.waiting -= len(lease.waiting) - len(left)
                lease.waiting = left
            if lease.agent == agent:
                verdicts.extend(self._transfer(now, key, lease))
        return verdicts

    def left(self, key: bytes, waiter: int) -> None:
        """Remove a waiter."""
        lease = self._leases.get(key)
        if lease is not None:
            left = deque(each for each in lease.waiting if each.name != waiter)
            self.waiting -= len(lease.waiting) - len(left)
            lease.waiting = left

    def expire(self, now: float) -> list[Verdict]:
        """Pass on expired leases and end timed-out waits."""
        verdicts: list[Verdict] = []
        for key, lease in list(self._leases.items()):
            if any(each.until <= now for each in lease.waiting):
                over = [each for each in lease.waiting if each.until <= now]
                lease.waiting = deque(each for each in lease.waiting if each.until > now)
                self.waiting -= len(over)
                verdicts.extend(Verdict(each.name, OVER) for each in over)
            if lease.until <= now:
                verdicts.extend(self._transfer(now, key, lease))
        for key in [key for key, until in self._passes.items() if until <= now]:
            del self._passes[key]
        return verdicts

    def keep(self, is_owned: Callable[[bytes], bool]) -> list[Verdict]:
        """Drop the leases of keys that now have another owner, and return NOT_OWNER for their waiters."""
        verdicts: list[Verdict] = []
        for key in [key for key in self._leases if not is_owned(key)]:
            verdicts.extend(self._all(self._leases.pop(key), NOT_OWNER))
        return verdicts

    def _grant(self, now: float, key: bytes, agent: str) -> _Lease:
        lease = self._leases[key] = _Lease(self._tokens(), agent, now + self.lease_s)
        return lease

    def _transfer(self, now: float, key: bytes, lease: _Lease) -> list[Verdict]:
        del self._leases[key]
        if not lease.waiting:
            return []
        heir = lease.waiting.popleft()
        self.waiting -= 1
        fresh = self._grant(now, key, heir.agent)
        fresh.waiting = lease.waiting
        return [Verdict(heir.name, LEASED, fresh.token, lease.token)]

    def _all(self, lease: _Lease, outcome: int) -> list[Verdict]:
        self.waiting -= len(lease.waiting)
        return [Verdict(each.name, outcome) for each in lease.waiting]
